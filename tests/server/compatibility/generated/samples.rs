//! Fixtures that create the initial keys of a scenario, and sample values for the arguments of generated commands.

use super::grammar::{Args, Command};
use coreslot::base::random::Random;

/// Placeholders, replaced when a command is sent: a DUMP payload, and a port that the test listens on.
pub const PAYLOAD: &str = "<payload>";
pub const PORT: &str = "<port>";

pub const MAX_ID: &str = "18446744073709551615-18446744073709551615";

pub const LIBRARY: &str = "#!lua name=lib\n\
    redis.register_function{function_name='echo', callback=function(k, a) return {k, a} end, flags={'no-writes'}} \
    redis.register_function('put', function(k) return redis.call('set', k[1] or error('no key'), 1) end)";
pub const SCRIPT: &str = "return {KEYS,ARGV}";

/// Pairs of a command group and the commands that create a key for that group. `@` is replaced by the key name, and `LONG` by a
/// value that is too long for the compact encodings.
const FIXTURES: &[(&str, &str)] = &[
    ("string", "SET @ a"),
    ("string", "SET @ 10 PXAT 9000000000000"),
    ("string", "SET @ 1.5"),
    ("string", "SET @ 9223372036854775806"),
    ("bitmap", "SET @ foobar"),
    ("bitmap", "SET @ LONG; SETBIT @ 3 0"),
    ("list", "RPUSH @ a b 1 a c LONG"),
    ("list", "RPUSH @ 3 1 2; PEXPIREAT @ 9000000000000"),
    ("list", "RPUSH @ a"),
    ("set", "SADD @ 1 2 3"),
    ("set", "SADD @ a b 1 LONG"),
    ("set", "SADD @ a"),
    ("hash", "HSET @ a 1 b 1.5 c x"),
    ("hash", "HSET @ a 1 1 LONG"),
    ("hash", "HSET @ a 1 b 2 c 3; HPEXPIREAT @ 8000000000000 FIELDS 2 a b"),
    ("sorted-set", "ZADD @ -1 1 1 a 1.5 b 3 c"),
    ("sorted-set", "ZADD @ 0 a 0 b 0 c 0 LONG"),
    ("sorted-set", "ZADD @ inf a"),
    ("geo", "GEOADD @ 13.361 38.115 a 15.087 37.502 b 13.583 37.316 c 2.35 48.85 1"),
    ("hyperloglog", "PFADD @ a b"),
    ("hyperloglog", "PFADD @ c 1; PFDEBUG TODENSE @"),
    ("stream", "XGROUP CREATE @ g 0 MKSTREAM"),
    ("stream", "XADD @ 1 a 1; XADD @ 2 b 2; XADD @ 3 a 3; XGROUP CREATE @ g 0; XGROUP CREATE @ h $"),
    ("stream", "XADD @ 1 a 1; XADD @ 2 b 2; XADD @ 3 a 3; XGROUP CREATE @ g $"),
    ("stream", "XADD @ 1 a 1; XGROUP CREATE @ g 0; XREADGROUP GROUP g a STREAMS @ >"),
    (
        "stream",
        "XADD @ 1 a 1; XADD @ 2 b 2; XADD @ 3 a 3; XADD @ 4 a 4; XGROUP CREATE @ g 0; XREADGROUP GROUP g a COUNT 3 STREAMS @ >; \
         XCLAIM @ g b 0 3 TIME 1000; XCLAIM @ g a 0 2 TIME 900000; XDEL @ 2",
    ),
];

/// Fixtures for JSON and Bloom filters. Commands of other groups never use them, because the reference servers lack these types.
const MODULE_FIXTURES: &[(&str, &str)] = &[
    ("json", r#"JSON.SET @ $ {"a":[1,2.5,{"a":"x"}],"b":true,"c":7,"d":"LONG"}"#),
    ("json", "JSON.SET @ $ [1,2,3]; PEXPIREAT @ 9000000000000"),
    ("bloom", "BF.ADD @ a"),
    ("bloom", "BF.RESERVE @ 0.01 1; BF.MADD @ a LONG"),
];

/// The keys of one scenario.
pub struct Keys {
    prefix: String,
    is_single: bool,
}

impl Keys {
    /// Creates key names that no other scenario uses. With `one_slot`, they share a hash tag.
    pub fn new(random: &mut Random, one_slot: bool) -> Keys {
        let number = random.below(1 << 30);
        Keys::with_prefix(if one_slot { format!("{{k{number}}}:") } else { format!("k{number}:") })
    }

    /// Creates key names that start with `prefix`. The prefix must contain exactly one colon, at its end, because `named_by`
    /// splits a name at the first colon.
    pub fn with_prefix(prefix: String) -> Keys {
        Keys { prefix, is_single: false }
    }

    /// Creates the key name for a single-key scenario. In such a scenario, each argument usually gets its first sample value, so
    /// that the commands tend to affect the same members, fields and groups.
    pub fn single(random: &mut Random) -> Keys {
        Keys { is_single: true, ..Keys::new(random, true) }
    }

    pub fn is_single(&self) -> bool {
        self.is_single
    }

    pub fn pick(&self, random: &mut Random) -> String {
        format!("{}{}", self.prefix, if self.is_single { 1 } else { [1, 1, 1, 2, 2, 3][random.index(6)] })
    }

    /// Returns the scenario keys that an argument names, directly or as a pattern of SORT.
    pub fn named_by(arg: &str) -> Args {
        match arg.split_once(':') {
            Some((prefix, "*" | "*->a")) => (1..=3).map(|number| format!("{prefix}:{number}")).collect(),
            Some((_, "1" | "2" | "3")) => vec![arg.to_owned()],
            _ => Args::new(),
        }
    }

    /// Returns commands that create some of the keys, mostly with the type that `command` works on.
    pub fn fixture(&self, command: &Command, random: &mut Random) -> Vec<Args> {
        let mut commands = Vec::new();
        // Blocking commands need missing keys in order to block, but consumer groups need their stream.
        let count = if command.blocks && command.group != "stream" { random.index(3) } else { 2 };
        for number in 1..=if self.is_single { count / 2 } else { count } {
            let mut choices: Vec<_> =
                FIXTURES.iter().chain(MODULE_FIXTURES).filter(|(group, _)| *group == command.group).collect();
            if choices.is_empty() || random.index(10) == 0 {
                choices = FIXTURES.iter().collect();
            }
            let lines = choices[random.index(choices.len())].1;
            let lines = lines.replace('@', &format!("{}{number}", self.prefix)).replace("LONG", &"x".repeat(70));
            commands.extend(lines.split("; ").map(|line| line.split(' ').map(str::to_owned).collect()));
        }
        commands
    }
}

/// Returns whether an argument holds the number of elements in a later list of arguments.
pub fn is_count(name: &str) -> bool {
    matches!(name, "numkeys" | "numfields" | "numids" | "numranges" | "num-vertices")
}

/// Returns a plausible value for the argument `name` of type `kind`.
pub fn pick(command: &Command, name: &str, kind: &str, keys: &Keys, random: &mut Random) -> String {
    // TTLs are long and distinct, so that no result depends on how fast the test runs.
    let seconds = 1000 * (1000 + random.below(1_000_000));
    let choices = match (name, command.group.as_str()) {
        ("timeout", _) if command.name == "migrate" => "30000",
        ("timeout", "list" | "sorted-set") => "0|1000000|0.01",
        ("milliseconds", "stream") => "0|1000000|10",
        ("seconds" | "milliseconds" | "ttl", _) if random.index(6) == 0 => "0|-1",
        ("seconds", _) => &seconds.to_string(),
        ("milliseconds" | "ttl", _) => &(seconds * 1000).to_string(),
        ("unix-time-seconds", _) => "7000000000|8000000000|9500000000|1",
        ("unix-time-milliseconds", _) => "7000000000000|8000000000000|9500000000000|1",
        ("min-idle-time", _) => "10000000|10000000|0",
        ("ms", _) => "0|20000000",
        ("group", _) => "g|g|g|g|g|h",
        ("id", _) if command.name == "xreadgroup" => ">|>|>|>|0|1",
        ("id", _) if command.name == "xread" => "$|$|+|0|2|4",
        ("id", _) if command.name == "xadd" => "5|6-1|4-*|9-*|1",
        ("id" | "lastid" | "stream-id" | "last-id" | "max-deleted-id" | "threshold", _) => "1|1|2|3|4-0|0|9",
        ("start", "stream") => "-|0|2|(1",
        ("end", "stream") => "+|+|3|(3",
        ("min" | "max", _) if command.name.contains("lex") => "-|+|[a|(b|[c",
        ("min" | "max" | "start" | "stop", "sorted-set") if kind == "string" => "0|-1|1|2|(1|(3|-|+|[b",
        ("min" | "max", _) => "-inf|+inf|0|(1|1.5|3",
        ("longitude", _) => "13|15.2|12.1|16",
        ("latitude", _) => "38|37.1|36|39.5",
        ("radius" | "width" | "height", _) => "0|100|300|200000",
        ("encoding", _) => "u8|i5|i64|u1|u63",
        ("bit", _) | ("db" | "destination-db" | "index1" | "index2", _) => "0|1",
        ("value", _) if command.name == "setbit" => "0|1",
        ("ifdeq-digest" | "ifdne-digest", _) => &format!("{:016x}|0123456789abcdef", xxhash_rust::xxh3::xxh3_64(b"a")),
        ("lowerbound" | "upperbound", _) => "0|5|11|-3|2.5",
        ("by-pattern" | "get-pattern", _) => &"@*|@*->a|#|nosort".replace('@', &keys.prefix),
        ("path", "json") => "$|$|.|$.a|.a|$.b|$.c|$.e|$.*|$..a|$.a[-1]|$.a[?(@>1)]",
        ("json", "json") => r#"1|0.1|null|true|"x"|[]|[0.1,2.5]|{"a":[1],"b":null}"#,
        ("cursor", _) => "0",
        ("type", _) => "string|list|zset",
        ("subcommand", _) => "ENCODING|TODENSE",
        ("serialized-value", _) => PAYLOAD,
        ("host" | "ip", _) => "127.0.0.1",
        ("port" | "cluster-bus-port", _) => PORT,
        ("script", _) => &format!("{SCRIPT}|return KEYS[1] and redis.call('append',KEYS[1],#ARGV)"),
        ("sha1", _) => &sha1_smol::Sha1::from(SCRIPT).digest().to_string(),
        ("function", _) => "echo|put",
        ("function-code", _) => LIBRARY,
        ("library-name", _) => "lib",
        ("protover", _) => "2|3",
        ("command" | "command-name", _) => "get|mset|ping",
        ("category", _) => "string|admin",
        ("rule", _) => "on|nopass|~*|+get|-@all|(%R~a +set)",
        ("parameter", _) => "slowlog-max-len|list-max-listpack-size",
        ("section", _) => "server|keyspace|all",
        ("old-format" | "addr" | "laddr", _) => "127.0.0.1:1",
        (_, "connection") if name.ends_with("id") => "999999",
        _ => match kind {
            "integer" => "0|1|1|2|2|3|10|-1|-2",
            "double" => "0|1|1.5|-2|0.1|3e3|inf",
            "pattern" => "*|a*|[ab]|*1",
            _ => "a|a|b|c|1|10",
        },
    };
    match choices.split_once('|') {
        Some((first, _)) if keys.is_single && random.index(4) > 0 => first.to_owned(),
        _ => choose(choices, random),
    }
}

/// Returns a value that is wrong or extreme for most arguments.
pub fn odd(random: &mut Random) -> String {
    let choices = "|x|0|-1|1|2|1.5|01|+1|-0|nan|-inf|1e400|(|-|+|*|$|4294967296|9223372036854775807|-9223372036854775808|\
        9223372036854775808";
    choose(&format!("{choices}|{MAX_ID}"), random)
}

fn choose(choices: &str, random: &mut Random) -> String {
    let choices: Vec<&str> = choices.split('|').collect();
    choices[random.index(choices.len())].to_owned()
}
