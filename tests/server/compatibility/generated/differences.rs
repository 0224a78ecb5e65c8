//! The intended differences from the reference servers. `docs/compatibility.md` describes them for users.

use super::call::Call;
use super::grammar::Command;
use super::rig::Topology;
use super::samples::MAX_ID;
use super::server::Data;
use super::trim;
use super::value::Value;

/// Command groups, commands, and options (`command TOKEN`) that coreslot does not implement.
const NOT_IMPLEMENTED: &[&str] = &[
    "array",
    "module",
    "lolwut VERSION",
    "module|load",
    "module|loadex",
    "module|unload",
    "shutdown SAFE",
    "shutdown FAILOVER",
];

/// Fields of XINFO that not all servers have, or that depend on the clock or the memory layout.
pub const XINFO_FIELDS: &[&str] =
    &["radix-tree-", "inactive", "active-time", "idmp-", "pids-", "iids-", "nacked-count"];

pub fn is_implemented(command: &Command, token: Option<&str>) -> bool {
    let option = format!("{} {}", command.name, token.unwrap_or_default());
    !NOT_IMPLEMENTED.iter().any(|entry| [&command.group, &command.name, &option].iter().any(|name| name == entry))
}

/// Returns whether the generator must skip a call, because coreslot lacks one of its options or is known to treat it differently
/// from the reference servers.
pub fn is_excluded(call: &Call) -> bool {
    call.tokens().any(|token| !is_implemented(&call.command, Some(token)))
        || match call.name() {
            // coreslot checks the syntax before it looks up the REDIRECT client.
            "client|tracking" => call.is_mutated() && call.has("REDIRECT"),
            // coreslot accepts a repeated option.
            "xgroup|create" | "xgroup|setid" if call.command.has_conflict(&call.args) => true,
            // coreslot accepts Valkey's NX and XX options of HSETEX in Redis's option order.
            "hsetex" => call.is_mutated() && (call.has("NX") || call.has("XX")),
            // coreslot accepts a CLIENT LIST filter that selects nothing.
            "client|list" => call.is_mutated() && (call.has("ID") || call.has("NOT-ID")),
            // Valkey accepts NOT-ID without an ID. coreslot rejects it.
            "client|kill" => call.is_mutated() && call.has("NOT-ID"),
            // Valkey ignores arguments after the timeout. coreslot rejects them.
            "cluster|setslot" => call.args.iter().rev().skip(2).any(|arg| arg.eq_ignore_ascii_case("TIMEOUT")),
            // coreslot accepts a negative cursor, like Redis 7.0. But Redis 7.0 lacks NOVALUES and NOSCORES, so no reference
            // server gives the same reply.
            "hscan" | "zscan" if call.has("NOVALUES") || call.has("NOSCORES") => {
                call.args.get(2).is_some_and(|cursor| cursor.starts_with('-'))
            }
            // If the digest has the wrong length, Redis replies twice: with the value, then with an error.
            "set" if call.has("GET") => call
                .args
                .windows(2)
                .any(|pair| ["IFDEQ", "IFDNE"].contains(&pair[0].to_uppercase().as_str()) && pair[1].len() != 16),
            // coreslot accepts CLUSTER MIGRATION STATUS without an argument that selects a task.
            "cluster|migration" => call.args.len() == 3,
            // Redis merges ranges before it checks them, and so accepts some that end before they start.
            "trimslots" => {
                call.args.len() > 5
                    && (3..call.args.len() - 1).step_by(2).any(|at| call.number(at) > call.number(at + 1))
            }
            // The reference servers let the expiry time overflow.
            "restore" | "restore-asking" => call.has("9223372036854775807"),
            // Once Redis reads one stream's history (a numeric ID instead of `>`), it ignores CLAIM for the following streams.
            "xreadgroup"
                if call.has("CLAIM")
                    && call.args.windows(2).any(|ids| ids[1] == ">" && ids[0].starts_with(char::is_numeric)) =>
            {
                true
            }
            // The reference servers interpret the maximum ID as `>`.
            "xreadgroup" if call.has(MAX_ID) => true,
            // The reference servers accept a sign in a stream ID.
            _ => call.command.group == "stream" && (call.has("+1") || call.has("-0")),
        }
}

/// Returns whether COMMAND GETKEYS may report the wrong keys on the reference servers, which stop at the first argument that
/// looks like a keyword such as STORE.
pub fn has_ambiguous_keys(call: &Call) -> bool {
    let is_keyword = |arg: &&String| ["STORE", "STOREDIST", "STREAMS"].contains(&arg.to_uppercase().as_str());
    call.args.iter().filter(is_keyword).count() > 1
        || call.args.last().is_some_and(|last| last.eq_ignore_ascii_case("KEYS"))
}

/// Returns whether the call can be compared inside a script. Like Redis 7.0, coreslot rejects BLOCK in scripts. But Redis 7.0
/// lacks CLAIM, so no reference server matches coreslot on a call that has both BLOCK and CLAIM.
pub fn runs_in_script(call: &Call) -> bool {
    !(call.has("BLOCK") && call.has("CLAIM"))
}

/// Returns whether later replies about the call's keys can no longer be compared. In coreslot, entries released by XNACK belong
/// to a consumer with an empty name, which XPENDING and XINFO show.
pub fn changes_later_replies(call: &Call) -> bool {
    call.name() == "xnack"
}

/// Returns whether the result depends on when a blocked CLAIM is retried. Redis retries on a timer, coreslot after each change.
pub fn depends_on_wake_time(call: &Call, waker: &Call) -> bool {
    call.has("CLAIM")
        && matches!(waker.name(), "xclaim" | "xautoclaim" | "xsetid" | "xgroup|setid" | "xgroup|delconsumer")
}

/// Returns whether the call uses a lexicographic range on a sorted set that is not in lexicographic order. The result of such a
/// call is unspecified.
pub fn has_unspecified_range(call: &Call, data_before: impl FnOnce() -> Data) -> bool {
    let is_unordered = |key: &Value| !key.items()[0].pairs().map(|(member, _)| member).is_sorted();
    call.command.group == "sorted-set"
        && (call.name().contains("lex") || call.has("BYLEX"))
        && data_before().values().filter(|key| key.texts().any(|kind| kind == "zset")).any(is_unordered)
}

/// The reply to a call and the resulting data, on coreslot (ours) and on one reference server (theirs).
pub struct Outcome<'a> {
    pub topology: Topology,
    /// Whether Redis 7.0 has the command and its options.
    pub is_in_redis_7_0: bool,
    pub ours: &'a Value,
    pub theirs: &'a Value,
    pub our_data: &'a Data,
    pub their_data: &'a Data,
}

/// Returns whether a difference between coreslot and the reference server is intended for this call.
pub fn is_intended(call: &Call, outcome: &Outcome<'_>) -> bool {
    let is_new_and_malformed = !outcome.is_in_redis_7_0 && call.is_mutated();
    // The proxy splits some cross-slot commands, and rejects the others with its own error.
    let is_for_several_nodes = outcome.theirs.text().starts_with("CROSSSLOT") || call.name() == "clusterscan";
    outcome.topology == Topology::Proxy && is_for_several_nodes
        // For commands newer than Redis 7.0, even the reference servers disagree on rejecting repeated or contradictory options.
        || is_new_and_malformed && outcome.ours.is_error() != outcome.theirs.is_error() && call.command.has_conflict(&call.args)
        // coreslot checks the arguments even if the key is missing.
        || is_new_and_malformed && outcome.ours.is_error() && outcome.their_data.is_empty()
        // In coreslot, a trim with ACKED updates `max-deleted-entry-id` as XDEL does. An approximate trim with ACKED or DELREF
        // can also stop at a different entry than in Redis.
        || trim::is_equivalent(call, [outcome.ours, outcome.theirs], [outcome.our_data, outcome.their_data])
        // Valkey ignores an invalid TTL if the condition of HSETEX fails. coreslot rejects it, as Redis does.
        || call.name() == "hsetex" && outcome.ours.text().starts_with("ERR invalid expire") && outcome.theirs.text() == "0"
        // Valkey sometimes checks the keys of a script against the wrong slot.
        || outcome.theirs.text().starts_with("ERR Attempted to access a non local key") && is_in_one_slot(call)
        // coreslot's XNACK drops a pending entry that is no longer in the stream, whereas Redis keeps it.
        || call.name() == "xnack" && outcome.their_data.values().any(|key| has_released_deleted_entry(&key.items()[0]))
}

fn is_in_one_slot(call: &Call) -> bool {
    let keys = call.possible_keys();
    keys.len() == 1 || keys.iter().all(|key| key.starts_with('{'))
}

fn has_released_deleted_entry(stream: &Value) -> bool {
    fn list<'a>(value: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        value.field(name).into_iter().flat_map(Value::items)
    }
    let mut pending = list(stream, "groups").flat_map(|group| list(group, "pending")).map(Value::items);
    pending.any(|pending| {
        pending[1].text().is_empty() && list(stream, "entries").all(|entry| entry.items()[0] != pending[0])
    })
}
