//! Generates commands from the argument grammars in the command table, then mutates some of the arguments.
//!
//! Input bytes drive every choice, so that a property test can shrink them and a fuzzer can mutate them.

use super::spec::{self, Arg, Spec, doc};

/// The input bytes that drive the generator. Once they run out, every choice selects its first alternative.
pub struct Choices<'a>(&'a [u8]);

impl<'a> Choices<'a> {
    /// Creates a source of choices from `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Choices(bytes)
    }

    /// Returns a number less than `bound`.
    pub fn draw(&mut self, bound: usize) -> usize {
        match self.0 {
            [high, low, rest @ ..] => {
                self.0 = rest;
                (usize::from(*high) << 8 | usize::from(*low)) % bound
            }
            _ => 0,
        }
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.draw(from.len())]
    }
}

/// The keys that [`FILL`] creates, a missing key and the empty key.
const KEYS: &[&str] = &[
    "string", "number", "list", "hash", "set", "ints", "zset", "stream", "bits", "hll", "json", "bloom", "missing", "",
];

/// Commands that create a key of each type.
pub const FILL: &[&str] = &[
    "SET string abc",
    "SET number 10",
    "RPUSH list a b 1 2 3",
    "HSET hash a 1 b 2 f 1.5",
    "SADD set a b 1.5",
    "SADD ints 1 2 3",
    "GEOADD zset 13.36 38.11 a 15.08 37.5 b",
    "XADD stream 1-1 a 1",
    "XGROUP CREATE stream group 0",
    "XREADGROUP GROUP group a STREAMS stream >",
    "SET bits 12345678",
    "PFADD hll a b c",
    r#"JSON.SET json $ {"a":[1,2.5,{"a":"x"}],"b":true,"c":7}"#,
    "BF.MADD bloom a b",
];

/// Valid and invalid JSON paths.
const PATHS: &[&str] =
    &["$", ".", "$.a", ".a", "$.c", "$..*", "$..a", "$.a[-1]", "$.a[::2]", "$.a[0,0]", "$.a[?(@>1)]", "$.d", "$["];

/// Valid and invalid JSON values.
const DOCUMENTS: &[&str] = &["1", "1e308", "null", "true", r#""x""#, "[]", "[1.5,2.5]", r#"{"a":{"a":null}}"#, "[1,"];

/// Integer arguments, mostly boundary values. The values are chosen so that no reply takes long to produce.
const INTEGERS: &[&str] = &[
    "1",
    "0",
    "-1",
    "2",
    "3",
    "10",
    "-10",
    "63",
    "64",
    "255",
    "65536",
    "2147483647",
    "2147483648",
    "-2147483648",
    "4294967295",
    "4294967296",
    "9223372036854775807",
    "9223372036854775808",
    "-9223372036854775808",
    "-9223372036854775809",
    "18446744073709551615",
    "18446744073709551616",
    "01",
    "+1",
    " 1",
    "0x10",
    "1.5",
    "",
    "a",
];

/// Valid and invalid floating-point arguments.
const DOUBLES: &[&str] = &[
    "1",
    "0",
    "-1",
    "1.5",
    "-0",
    "0.001",
    "3.0e3",
    "inf",
    "-inf",
    "+inf",
    "nan",
    "1e308",
    "-1e308",
    "1e-320",
    "1e999",
    "(1",
    "(inf",
    "9007199254740993",
    "0x1p3",
    ".5",
    "5.",
    "",
    "a",
    "1 ",
    "180",
    "90.1",
];

/// String arguments: names, patterns, stream IDs, scripts and binary data.
const STRINGS: &[&str] = &[
    "a",
    "b",
    "1",
    "group",
    "",
    "*",
    "[a",
    "(a",
    "-",
    "+",
    "$",
    ">",
    "0",
    "1-1",
    "0-0",
    "18446744073709551615-1",
    "18446744073709551616-0",
    "-1-1",
    "return redis.call('get', KEYS[1])",
    "return {1, {2, {}}, 'x'}",
    "error('no')",
    "#!lua name=lib\nredis.register_function('f', function() return 1 end)",
    "f",
    "lib",
    "u8",
    "i64",
    "u64",
    "i65",
    "#1",
    "*->a",
    "#",
    "weight_*",
    "\0\x7f\n",
    "127.0.0.1",
    "string",
    "{string}1",
    "[a-",
    "\\",
    "[^]",
    "\u{0}\u{1}a\u{a}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}\u{0}",
];

/// Generates a call of the command `spec`.
pub fn call(spec: &Spec, choices: &mut Choices<'_>) -> Vec<Vec<u8>> {
    let mut argv: Vec<Vec<u8>> = spec.full_name().split('|').map(|part| part.as_bytes().to_vec()).collect();
    let name_len = argv.len();
    arguments(spec.doc().args, choices, &mut argv);
    // Half of the calls are not mutated.
    for _ in 0..choices.pick(&[0, 0, 0, 1, 2, 5]) {
        mutate(&mut argv, name_len, choices);
    }
    argv
}

/// Picks one of the commands for which `is_available` returns true.
pub fn command(is_available: impl Fn(&Spec) -> bool, choices: &mut Choices<'_>) -> &'static Spec {
    let available: Vec<&Spec> = spec::all().iter().filter(|spec| is_available(spec)).collect();
    choices.pick(&available)
}

fn arguments(args: &[Arg], choices: &mut Choices<'_>, argv: &mut Vec<Vec<u8>>) {
    for arg in args {
        if arg.flags & doc::OPTIONAL != 0 && choices.draw(2) == 0 {
            continue;
        }
        let times = if arg.flags & doc::MULTIPLE != 0 { choices.pick(&[1, 1, 2, 3, 20]) } else { 1 };
        for time in 0..times {
            let token = arg.token.filter(|_| time == 0 || arg.flags & doc::MULTIPLE_TOKEN != 0);
            argv.extend(token.map(|token| token.as_bytes().to_vec()));
            match arg.kind {
                "pure-token" => {}
                "oneof" => {
                    arguments(std::slice::from_ref(&arg.members[choices.draw(arg.members.len())]), choices, argv)
                }
                "block" => arguments(arg.members, choices, argv),
                "string" if matches!(arg.name, "path" | "json") => argv.push(value(arg.name, choices).into()),
                kind => argv.push(value(kind, choices).into()),
            }
        }
    }
}

/// Picks an argument of type `kind`, or occasionally of a random type.
fn value(kind: &str, choices: &mut Choices<'_>) -> &'static str {
    let kind = if choices.draw(8) == 7 { choices.pick(&["key", "integer", "double", "string"]) } else { kind };
    choices.pick(match kind {
        "key" => KEYS,
        "integer" | "unix-time" => INTEGERS,
        "double" => DOUBLES,
        "path" => PATHS,
        "json" => DOCUMENTS,
        _ => STRINGS,
    })
}

/// Removes, duplicates, replaces or inserts one argument.
fn mutate(argv: &mut Vec<Vec<u8>>, name_len: usize, choices: &mut Choices<'_>) {
    let at = name_len + choices.draw(argv.len() - name_len + 1);
    let kind = choices.pick(&["string", "integer", "double", "key"]);
    let new = value(kind, choices).into();
    match choices.draw(4) {
        0 if at < argv.len() => drop(argv.remove(at)),
        1 if at < argv.len() => argv.insert(at, argv[at].clone()),
        2 if at < argv.len() => argv[at] = new,
        _ => argv.insert(at, new),
    }
}
