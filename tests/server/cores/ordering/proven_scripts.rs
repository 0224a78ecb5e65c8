//! Runs generated scripts and functions, and checks that those with a proof use only the keys that it names.

use crate::common::Node;
use coreslot::data::script::reach::Footprint;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// `@` is a statement, `$` an expression, and `%` a variable.
const STATEMENTS: &str = "local % = $|% = $|local %, % = $, $|%, % = $, $|t[1], % = $, $|t.x = $|if $ then @ else @ end|\
    for _, % in ipairs(KEYS) do @ end|for %, % in pairs(ARGV) do @ end|for % in ipairs(KEYS) do @ end|for % = 1, 2 do @ end|\
    local function f(%) @ end f($)|t.g = function() @ end|pcall(t.g)|do @ ; @ end|repeat @ until true|--[[ @ ]] @|KEYS[1] = $|\
    ARGV[2] = $|table.remove(ARGV, 1)|redis.pcall(ARGV[1], $)|redis.pcall('incr', ARGV[2])|\
    redis.pcall('del', %, 'other')|redis.pcall('incr', 'other')|local KEYS = ARGV|rawset(KEYS, 1, $)|local unpack = tostring|local c = redis.pcall c('incr', $)|\
    redis.pcall('incr', $)|redis.pcall('incr', %)|redis.pcall('mset', $, $)|redis.pcall('del', $, $)|redis.pcall($, $)|\
    redis.pcall('zunionstore', $, $, $)|redis.pcall('sort', $, $, $)|redis.pcall('sintercard', $, $, $)|redis['pcall']('incr', $)";
const EXPRESSIONS: &str = "KEYS[1]|KEYS[2]|KEYS[#KEYS]|KEYS[1]|%|%|%|ARGV[1]|ARGV[2]|ARGV[4]|'other'|1|2|02|nil|t.x|($)|$ .. ''|$ and $|$ or $|\
    unpack(KEYS)|unpack(ARGV)|KEYS[1]:upper()|KEYS[2] + 1|#KEYS|_VERSION|[[other]]";

fn expand(random: &mut impl Rng, pattern: &str) -> String {
    let pick = |symbol: char| {
        let choices = match symbol {
            '@' => STATEMENTS,
            '$' => EXPRESSIONS,
            '%' => "a|b|a|b|outer",
            _ => return symbol.to_string(),
        };
        let choice = choices.split('|').nth(random.next_u32() as usize % choices.split('|').count()).unwrap();
        expand(random, choice)
    };
    pattern.chars().map(pick).collect()
}

#[test]
fn a_proven_script_uses_only_its_keys() {
    let node = Node::start(&["--data-cores", "1"]);
    let (mut admin, mut random, mut counts) = (node.connect(), Xoshiro256PlusPlus::seed_from_u64(1), [[0; 3]; 2]);
    // The ACL log records each access to an undeclared key. The names are also valid as a keyword or a count.
    let mut callers = [("store", "1"), ("key", "2")].map(|(first, second)| {
        let mut client = node.connect();
        client.run_all(&format!("ACL SETUSER {first} on nopass +@all ~{first} ~{second}"));
        client.run_all(&format!("AUTH {first} any"));
        (client, first, second)
    });
    for number in 0..8000 {
        let body = expand(&mut random, "local a, b = KEYS[1], KEYS[2] @ ; @ ; redis.pcall('incr', %)");
        let (footprint, command, callee) = if number % 2 == 0 {
            let code = format!("local t = {{}} local outer {body}");
            (Footprint::of_script(code.as_bytes()), "EVAL", code)
        } else {
            let function = format!("function(keys, ARGV) {} end", body.replace("KEYS", "keys"));
            let code = format!("#!lua name=l\nlocal t = {{}} local outer redis.register_function('f', {function})");
            let is_loaded = admin.call(&["FUNCTION", "LOAD", "REPLACE", &code]) == "$1\r\nl\r\n";
            (Footprint::of_library(code.as_bytes()).filter(|_| is_loaded), "FCALL", "f".to_owned())
        };
        for (client, first, second) in &mut callers {
            client.call(&[command, &callee, "2", first, second, "incr", "x", "y"]);
        }
        let log = admin.run("ACL LOG 128").text();
        let object = |entry: &str| entry.lines().nth(1).unwrap().to_owned();
        let strays = Vec::from_iter(log.split("\r\nobject\r\n").skip(1).map(object));
        let has_strayed = !strays.is_empty() && admin.run("ACL LOG RESET") == "+OK\r\n";
        let mut named = Vec::new();
        let add = |key: &[u8]| named.push(key.escape_ascii().to_string());
        let is_proven = footprint.is_some_and(|footprint| footprint.resolve(&[b"incr", b"x", b"y"], add));
        counts[number % 2][2] += usize::from(is_proven && has_strayed);
        assert!(!is_proven || strays.iter().all(|key| named.contains(key)), "{command} used {strays:?}: {body}");
        counts[number % 2][0] += usize::from(is_proven);
        counts[number % 2][1] += usize::from(has_strayed);
    }
    assert!(counts.as_flattened().iter().all(|count| *count > 100), "{counts:?}");
}

#[test]
fn proven_and_confined_scripts_lock_nothing_on_a_standalone_node() {
    let node = Node::start(&["--data-cores", "4"]);
    let mut client = node.connect();
    let library = "#!lua name=l\nredis.register_function('f', function(keys) return redis.call('incr', keys[1]) end)";
    client.call(&["FUNCTION", "LOAD", library]);
    let computed = "return redis.call('incr', KEYS[1] .. ':id')";
    for (confines, command, callee, reply, locks) in [
        ("no", "FCALL", "f", ":1", false),
        ("no", "EVAL", "#!lua\nreturn redis.call('incr', KEYS[1])", ":2", false),
        ("no", "EVALSHA", &"0".repeat(40), "NOSCRIPT", false),
        ("no", "EVAL", computed, ":1", true),
        ("no", "EVAL", "#!lua\nreturn redis.call('exists', 'other')", ":0", true),
        ("yes", "EVAL", computed, ":2", false),
        ("yes", "EVAL", "return redis.call('exists', 'other')", "the same slot", false),
        ("yes", "EVAL", "return redis.call('sort', KEYS[1] .. 's', 'by', 'w*')", "the same slot", false),
    ] {
        client.run_all(&format!("CONFIG SET cluster-confine-scripts {confines}"));
        let before = node.info("shard_locks");
        for key in ["{a}", "{b}", "{c}", "{d}"] {
            assert!(client.call(&[command, callee, "1", key]).contains(reply), "{callee}");
        }
        assert_eq!(node.info("shard_locks") != before, locks, "{callee}");
    }
    assert_eq!(client.call(&["EVAL", computed, "2", "a", "b"]), ":1\r\n", "keys of several slots are not confined");
}

#[test]
fn literal_keys_and_command_names_in_arguments_are_resolved_for_each_call() {
    let node = Node::start(&["--data-cores", "8"]);
    let mut client = node.connect();
    let unlock = "redis.call('del', KEYS[1]) return redis.call(ARGV[1], KEYS[2], ARGV[2])";
    let literal = "redis.call('incr', '{a}1') return redis.call('incr', '{a}2')";
    let both = "redis.call('incr', '{d}1') return redis.call('incr', KEYS[1])";
    for (script, rest, reply, stores) in [
        (unlock, "2 {a}lock {a}channel PUBLISH 0", ":0", 0..=0),
        (unlock, "2 {d}lock {d}channel SPUBLISH 0", ":0", 0..=0),
        (unlock, "2 {d}lock {d}channel EXISTS a", ":0", 2..=3),
        (unlock, "2 {d}lock {d}channel NOTHING 0", "Unknown Redis command", 8..=8),
        (literal, "0", ":1", 0..=0),
        (both, "1 {a}2", ":2", 2..=3),
    ] {
        let sha = client.call(&["SCRIPT", "LOAD", script]).strings().remove(0);
        let before = super::multi_key::settled_locks(&node);
        assert!(client.run(&format!("EVALSHA {sha} {rest}")).contains(reply), "{rest}");
        let locks = super::multi_key::settled_locks(&node) - before;
        assert!(stores.contains(&locks), "{rest} has locked {locks} stores");
    }
    client.run("MULTI");
    client.call(&["EVAL", literal, "0"]);
    client.call(&["EVAL", both, "1", "c"]);
    assert_eq!(client.run("EXEC"), "*2\r\n:3\r\n:1\r\n");
    assert_eq!(client.run("MGET {a}1 {a}2 {d}1").strings(), ["2", "3", "2"]);
}
