//! Normalizes the parts of a reply that may differ between correct servers: element order, random choices, clock readings and the
//! precision of doubles.

use super::call::Call;
use super::differences::XINFO_FIELDS;
use super::value::Value;

/// How far the clock may advance between two servers running the same command.
const SKEW_MS: f64 = 100_000.0;

/// Returns whether two correct servers may hold different data after this call.
pub fn has_random_effect(call: &Call) -> bool {
    call.name() == "spop" || call.name() == "xadd" && call.has("*") || has_unspecified_order(call)
}

/// Returns whether the order of a SORT result may be unspecified: ALPHA with equal weights, or a BY pattern that disables
/// sorting.
fn has_unspecified_order(call: &Call) -> bool {
    let mut patterns = call.args.windows(2).filter(|pair| pair[0].eq_ignore_ascii_case("BY"));
    patterns.any(|pair| call.has("ALPHA") || !pair[1].contains('*'))
}

pub fn reply(call: &Call, mut reply: Value) -> Value {
    if reply.is_error() {
        return reply;
    }
    match call.name() {
        "smembers" | "sinter" | "sunion" | "sdiff" | "hkeys" | "hvals" | "keys" => reply.sort(1),
        "hgetall" => reply.sort(2),
        "scan" | "clusterscan" | "dump" | "memory|usage" | "randomkey" => keep_type(&mut reply),
        "hscan" | "sscan" | "zscan" if call.has("COUNT") || call.args[2] != "0" => keep_type(&mut reply),
        "hscan" | "sscan" | "zscan" => reply.walk(&|value| value.sort(1)),
        "spop" | "srandmember" | "hrandfield" | "zrandmember" => keep_shape(&mut reply),
        "sort" | "sort_ro" if has_unspecified_order(call) => reply.items_mut().fill(Value::note("element")),
        "xadd" if has_random_effect(call) => keep_shape(&mut reply),
        "ttl" | "expiretime" | "httl" | "hexpiretime" => times(&mut reply, SKEW_MS / 1000.0),
        "pttl" | "pexpiretime" | "hpttl" | "hpexpiretime" => milliseconds(&mut reply),
        "xpending" | "xreadgroup" => pending_entries(&mut reply),
        name if name.starts_with("xinfo") => xinfo(&mut reply),
        name if name.starts_with("object") => keep_type(&mut reply),
        _ => {}
    }
    if matches!(call.command.group.as_str(), "sorted-set" | "geo") || call.has("BYFLOAT") {
        doubles(&mut reply);
    }
    reply
}

/// Keeps only the code of every error. WRONGTYPE becomes ERR, because servers differ in whether they check the arguments or the
/// key's type first.
pub fn error_codes(value: &Value) -> Value {
    let mut value = value.clone();
    value.walk(&|value| {
        if let Value::Scalar('-', text) = value {
            text.truncate(text.find(' ').unwrap_or(text.len()));
            *text = text.replace("WRONGTYPE", "ERR");
        }
    });
    value
}

/// Normalizes a script's reply. Maps are sorted because Lua tables are unordered. Converting the double 2^63 to an integer is
/// undefined in C and gives `i64::MIN` or `i64::MAX` depending on the CPU, so those two integers are treated as equal.
pub fn from_lua(mut value: Value) -> Value {
    value.walk(&|value| {
        if value.kind() == '%' {
            value.sort(2);
        } else if *value == Value::Scalar(':', i64::MIN.to_string()) {
            *value = Value::Scalar(':', i64::MAX.to_string());
        }
    });
    value
}

pub fn keep_type(value: &mut Value) {
    *value = Value::Scalar(value.kind(), String::new());
}

fn keep_shape(value: &mut Value) {
    value.walk(&|value| {
        if let Value::Scalar('$' | ',', text) = value {
            text.clear();
        }
    });
}

pub fn milliseconds(value: &mut Value) {
    times(value, SKEW_MS);
}

/// Makes times compare equal within `tolerance`. Negative integers are status codes, and must match exactly.
fn times(value: &mut Value, tolerance: f64) {
    value.walk(&|value| {
        if let (':', Ok(time)) = (value.kind(), value.text().parse::<u64>()) {
            *value = Value::Near(':', time as f64, tolerance);
        }
    });
}

/// Makes doubles compare approximately. Redis 7.0 and coreslot print 17 digits, while later servers print the shortest form.
pub fn doubles(value: &mut Value) {
    value.walk(&|value| {
        if let (kind @ ('$' | ','), Ok(number)) = (value.kind(), value.text().parse::<f64>())
            && number.is_finite()
        {
            *value = Value::Near(kind, number, if number.fract() == 0.0 { 0.0 } else { number.abs() * 1e-11 });
        }
    });
}

/// Allows clock skew in pending stream entries, which start with an ID and end with a time and a delivery count.
fn pending_entries(value: &mut Value) {
    value.walk(&|value| {
        if let [Value::Scalar('$', id), .., time, Value::Scalar(':', _)] = value.items_mut()
            && id.starts_with(|first: char| first.is_ascii_digit())
        {
            milliseconds(time);
        }
    });
}

pub fn xinfo(value: &mut Value) {
    pending_entries(value);
    value.walk(&|value| {
        let Value::List(_, items) = value else { return };
        // Hide the consumer with an empty name, in which coreslot keeps the entries released by XNACK.
        items.retain(|item| item.field("name").is_none_or(|name| !name.text().is_empty()));
        let is_dropped =
            |name: &str| ["idle", "seen-time"].iter().chain(XINFO_FIELDS).any(|field| name.starts_with(field));
        *items = items.chunks(2).filter(|pair| !is_dropped(pair[0].text())).flatten().cloned().collect();
    });
}
