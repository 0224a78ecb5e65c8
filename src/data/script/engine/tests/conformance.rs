//! Checks that scripts written for Redis 7.4 or later run unchanged: each case of `cases.lua` must have the outcome on which
//! Redis 8.8 and Valkey 9.1 agree. That is its results, or the type of error that `pcall` and `xpcall` see.
//!
//! `recorded.txt` has one line per group of cases: its name, a digest of the outcomes, and the numbers of the cases on which the
//! servers disagree. To list the differences, or after changing the cases, start both servers on loopback and run:
//!
//! ```text
//! LUA_PEER_PORTS=7001,7002 cargo test -p coreslot-script conformance::record -- --ignored --nocapture
//! ```

use crate::engine::{Engine, Outcome, Step, evaluate};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/engine/tests");

/// Returns whether coreslot differs on purpose.
fn is_exempt(group: &str, arguments: &str) -> bool {
    match group {
        _ if is_extension(group, &arguments.split(", ").collect::<Vec<_>>()) => true,
        // Redis's algorithm sometimes misses the shortest digits. Both texts are the same number.
        "redis.call" | "redis.pcall" => arguments == "1e23",
        // Undefined behavior in C: a shift by more than 64 bits, and a negative offset that wraps around.
        "struct.unpack" => match arguments.split(", ").collect::<Vec<_>>()[..] {
            ["'i9'", ..] => true,
            ["''", _, offset] => matches!(offset, "-1" | "-1.5" | "2^63" | "-2^63" | "1e300" | "1/0" | "-1/0" | "0/0"),
            _ => false,
        },
        _ => false,
    }
}

/// Returns whether the arguments are of a kind that the servers reject, but that scripts for earlier releases of coreslot may use.
fn is_extension(group: &str, arguments: &[&str]) -> bool {
    let is_wide = |bound: &&str| matches!(*bound, "2^31" | "2^32+2" | "2^53" | "2^63" | "-2^63" | "1e300");
    match (group, arguments) {
        ("struct.pack" | "struct.unpack" | "struct.size", ["'=h'", ..]) => true,
        ("cmsgpack.unpack" | "cmsgpack.unpack_one" | "cmsgpack.unpack_limit", [packed, ..]) => {
            [r"'\196", r"'\197", r"'\198"].iter().any(|bin| packed.starts_with(bin))
        }
        ("bit.tohex", [_, "nil", ..]) => true,
        // No handler follows the function, whose own text can contain commas.
        ("xpcall", [_, rest @ ..]) => {
            !rest.iter().any(|part| part.starts_with("function(") || matches!(*part, "nil" | "1" | "error"))
        }
        ("loadstring", [_, "false"]) | ("load", [_, _, "false"]) => true,
        ("loadstring", [text, ..]) => {
            matches!(*text, "" | "nil" | "true" | "false" | "type" | "cjson.null") || text.starts_with('{')
        }
        ("math.random", bounds) => bounds.iter().any(is_wide),
        ("cjson.encode_sparse_array", [_, limits @ ..]) => limits.iter().any(|limit| matches!(*limit, "-1" | "2^31")),
        _ => false,
    }
}

#[test]
fn inputs_of_earlier_releases_are_accepted() {
    for condition in [
        "struct.pack('>=h', 1) == struct.pack('h', 1) and struct.unpack('=b', 'a') == 97 and struct.size('=h') == 2",
        r"table.concat({cmsgpack.unpack('\196\1a\197\0\1b\198\0\0\0\1c')}) == 'abc'",
        "bit.tohex(1, nil) == '00000001'",
        "select(2, xpcall(function() return 5 end)) == 5",
        "loadstring(false) == nil and loadstring('return 1', false)() == 1",
        "load(setmetatable({}, {__call = function() end}), false)",
        "math.random(2^32) >= 1 and math.random(2^31 - 1, 2^31) >= 2^31 - 1",
        "select(2, cjson.new().encode_sparse_array(true, -1, 2^31)) == 0",
        "collectgarbage('generational') == 0",
    ] {
        let mut engine = Engine::new(|| 0, false).unwrap();
        let step = evaluate(&mut engine, &format!("return {condition} and 1"), &[], &[]);
        assert!(matches!(step, Step::Done(Outcome::Reply(reply)) if reply[..] == *b":1\r\n"), "{condition}");
    }
}

struct Case {
    arguments: String,
    outcome: String,
    message: String,
}

fn read(name: &str) -> String {
    std::fs::read_to_string(format!("{DIRECTORY}/{name}")).unwrap()
}

fn bulk(text: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()
}

fn read_bulk(mut reply: impl BufRead) -> String {
    let mut header = String::new();
    reply.read_line(&mut header).unwrap();
    let length = header.strip_prefix('$').unwrap_or_else(|| panic!("{header}")).trim_end().parse().unwrap();
    std::io::read_to_string(reply.take(length)).unwrap()
}

/// Runs `cases.lua` in a new engine. The only known command is ECHO.
fn run_here(args: &[&[u8]]) -> String {
    let mut engine = Engine::new(|| 0, false).unwrap();
    let mut step = evaluate(&mut engine, &read("cases.lua"), &[], args);
    loop {
        step = match step {
            Step::Call => {
                let reply = match engine.arguments().iter().collect::<Vec<_>>()[..] {
                    [b"echo", text] => bulk(text),
                    _ => b"-ERR unknown command\r\n".to_vec(),
                };
                engine.reply(reply)
            }
            Step::Done(Outcome::Reply(reply)) => return read_bulk(&reply[..]),
            Step::Done(Outcome::Error { text, .. }) => panic!("{}", text.escape_ascii()),
            Step::Check | Step::Slice | Step::Stop => panic!("the script is suspended"),
        };
    }
}

fn run_on_peer(port: u16, group: &str) -> String {
    let mut peer = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let command = ["EVAL", &read("cases.lua"), "0", group].map(|word| bulk(word.as_bytes()));
    peer.write_all(&[b"*4\r\n", &command.concat()[..]].concat()).unwrap();
    read_bulk(BufReader::new(peer))
}

fn parse(lines: &str) -> Vec<Case> {
    let parse_line = |line: &str| {
        let mut fields = line.split('\t').map(str::to_owned);
        let mut field = || fields.next().expect("a line has three fields");
        Case { arguments: field(), outcome: field(), message: field() }
    };
    lines.lines().map(parse_line).collect()
}

fn digest(group: &str, cases: &[Case], disputed: &[usize]) -> String {
    let mut sha = sha1_smol::Sha1::new();
    for (number, case) in cases.iter().enumerate() {
        if !disputed.contains(&number) && !is_exempt(group, &case.arguments) {
            sha.update(format!("{}\t{}\n", case.arguments, case.outcome).as_bytes());
        }
    }
    sha.digest().to_string()[..12].to_owned()
}

#[test]
#[cfg_attr(
    not(target_arch = "x86_64"),
    ignore = "C converts huge numbers to integers differently on each architecture"
)]
fn libraries_behave_as_in_redis_and_valkey() {
    let recorded = read("recorded.txt");
    let mut groups = Vec::new();
    let mut different = Vec::new();
    for line in recorded.lines() {
        let mut words = line.split(' ');
        let group = words.next().unwrap();
        let expected = words.next().unwrap();
        let disputed: Vec<usize> = words.map(|number| number.parse().unwrap()).collect();
        if digest(group, &parse(&run_here(&[group.as_bytes()])), &disputed) != expected {
            different.push(group);
        }
        groups.push(group);
    }
    assert_eq!(groups.join("\n"), run_here(&[]), "each group must be recorded");
    assert!(different.is_empty(), "{different:?} differ: the test `record` lists the cases");
}

/// Records the servers' outcomes, and prints the cases in which the engine differs from both.
#[test]
#[ignore = "needs running servers"]
fn record() {
    let ports = std::env::var("LUA_PEER_PORTS").expect("LUA_PEER_PORTS has the ports of Redis and Valkey");
    let (redis, valkey) = ports.split_once(',').expect("two ports");
    let mut recorded = String::new();
    for group in run_here(&[]).lines() {
        let [redis, valkey] = [redis, valkey].map(|port| parse(&run_on_peer(port.parse().unwrap(), group)));
        let mut disputed = Vec::new();
        for (number, ours) in parse(&run_here(&[group.as_bytes()])).iter().enumerate() {
            let theirs = &redis[number];
            if theirs.outcome != valkey[number].outcome {
                disputed.push(number);
            } else if ours.outcome != theirs.outcome && !is_exempt(group, &ours.arguments) {
                let [here, there] = [ours, theirs].map(|case| format!("{} {}", case.outcome, case.message));
                println!("{group}({})\n    here:  {here}\n    there: {there}", ours.arguments);
            }
        }
        recorded += &format!("{group} {}", digest(group, &redis, &disputed));
        recorded.extend(disputed.iter().map(|number| format!(" {number}")));
        recorded.push('\n');
    }
    std::fs::write(format!("{DIRECTORY}/recorded.txt"), recorded).unwrap();
}
