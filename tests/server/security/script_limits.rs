//! No script can overflow the native stack or evade SCRIPT KILL, whichever entry point of the interpreter runs it.

use crate::common::{Node, eventually};

/// Lua that defines `f`, which calls itself through the C function `gsub`. At every level, `f` also matches a pattern that makes
/// the matcher recurse deeply.
const NESTED_CALLS: &str =
    "local p, s = ('a*'):rep(4000), 'a' local function f() s:find(p) return (('a'):gsub('a', f)) end";

/// A library that loads successfully and needs more than 2 MiB of stack to do so.
const DEEP_LIBRARY: &str = "#!lua name=deep
    local p, n = ('a*'):rep(4000), 0
    local function f() n = n + 1 if n == 188 then ('a'):find(p) return 'b' end return (('a'):gsub('a', f)) end
    f() redis.register_function{function_name = 'depth', callback = function() return n end, flags = {'no-writes'}}";

#[test]
fn unbounded_recursion_is_an_error_at_every_entry_point() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut client = node.connect();
    let script = "local p, n = ('a*'):rep(4000), 0 \
        local function f() n = n + 1 if n > 190 then ('a'):find(p) end return (('a'):gsub('a', f)) end f()";
    assert!(client.call(&["EVAL", script, "0"]).contains("C stack overflow"));
    assert!(client.call(&["FUNCTION", "LOAD", &format!("#!lua name=l\n{script}")]).contains("C stack overflow"));
    for opening in ["(", "{", "function() return ", "not ", "1 .. "] {
        let script = format!("return {}", opening.repeat(5000));
        assert!(client.call(&["SCRIPT", "LOAD", &script]).contains("too many syntax levels"), "{opening}");
    }
    client.run("SCRIPT DEBUG SYNC");
    client.call(&["EVAL", "return 1", "0"]);
    assert!(client.call(&["eval", script]).contains("C stack overflow"));
}

#[test]
fn a_deep_library_loads_from_dumps_files_and_replication() {
    let args = ["--data-cores", "2", "--repl-diskless-sync-delay", "0"];
    let with_aof = [&args[..], &["--appendonly", "yes"]].concat();
    let mut primary = Node::start(&with_aof);
    let has_library = |node: &Node| node.connect().run("FCALL_RO depth 0") == ":188\r\n";
    let mut client = primary.connect();
    assert_eq!(client.call(&["FUNCTION", "LOAD", DEEP_LIBRARY]), "$4\r\ndeep\r\n");
    let replica = Node::start(&args);
    replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    eventually("the full sync replicates the library", || has_library(&replica));

    let dump = client.run("FUNCTION DUMP");
    let payload = &dump[dump.iter().position(|byte| *byte == b'\n').unwrap() + 1..dump.len() - 2];
    client.run("FUNCTION FLUSH");
    eventually("the replica drops the library", || !has_library(&replica));
    assert_eq!(client.call(&[&b"FUNCTION"[..], b"RESTORE", payload]), "+OK\r\n");
    eventually("the stream replicates the library", || has_library(&replica));
    drop(replica);

    assert_eq!(client.run("SAVE"), "+OK\r\n");
    for args in [&with_aof[..], &args] {
        assert!(primary.terminate().success());
        primary.restart(args);
        assert!(has_library(&primary), "{args:?}");
    }
}

#[test]
fn error_handlers_cannot_stack_deep_matches() {
    let node = Node::start(&["--data-cores", "1"]);
    // The trailing % raises an error in the deepest frame of the matcher, where the handler then runs.
    let setup = "local p, s = ('a?'):rep(4000) .. '%', ('a'):rep(4000) local iterator = s:gmatch(p)";
    for call in ["s:find(p)", "s:match(p)", "s:gsub(p, '')", "iterator()"] {
        let script = format!("{setup} local function f() {call} end return tostring((xpcall(f, f)))");
        assert_eq!(node.connect().call(&["EVAL", &script, "0"]), "$5\r\nfalse\r\n", "{call}");
    }
}

#[test]
fn finalizers_cannot_overflow_the_stack() {
    let mut node = Node::start(&["--data-cores", "1", "--lua-enable-deprecated-api", "yes"]);
    let mut client = node.connect();
    for decode in ["cjson.decode, ('['):rep(999) .. (']'):rep(999)", "cmsgpack.unpack, ('\\145'):rep(199) .. '\\1'"] {
        let script = format!(
            "local levels = 0
             local function f()
                 levels = levels + 1
                 if levels > 60 then return end
                 local done
                 getmetatable(newproxy(true)).__gc = function() done = true f() end
                 for i = 1, 2000 do if done or not pcall({decode}) then break end end
             end
             f() local nested = levels > 2 levels = 60 return nested"
        );
        assert_eq!(client.call(&["EVAL", &script, "0"]), ":1\r\n", "{decode}");
    }
    // This finalizer runs outside any script, when the interpreter collects garbage or closes.
    let script = format!("{NESTED_CALLS} getmetatable(newproxy(true)).__gc = function() pcall(f) end return 1");
    assert_eq!(client.call(&["EVAL", &script, "0"]), ":1\r\n");
    assert_eq!(client.run("SCRIPT FLUSH"), "+OK\r\n");
    assert!(node.terminate().success());
}

#[test]
fn script_kill_stops_loops_in_coroutines_and_error_handlers() {
    let node = Node::start(&["--data-cores", "1", "--busy-reply-threshold", "10"]);
    let (mut client, mut admin) = (node.connect(), node.connect());
    for call in ["coroutine.wrap(f)()", "while true do coroutine.resume(coroutine.create(f)) end", "xpcall(f, f)"] {
        let script = format!("local function f() while true do end end {call}");
        client.send(&crate::common::client::encode(&["EVAL", &script, "0"]));
        eventually("the script is killed", || admin.run("SCRIPT KILL") == "+OK\r\n");
        assert!(client.reply().contains("Script killed"), "{call}");
    }
}
