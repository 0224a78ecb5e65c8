//! Tests of script results, yielding and sandbox restrictions.

mod conformance;

use super::super::native::SCRIPT_SOURCE;
use super::*;

fn engine() -> Engine {
    Engine::new(|| 0, false).unwrap()
}

fn answer(text: &str) -> String {
    let mut engine = engine();
    match evaluate(&mut engine, text, &[b"k1"], &[b"a1", b"a2"]) {
        Step::Done(Outcome::Reply(reply)) => String::from_utf8(reply).unwrap(),
        Step::Done(Outcome::Error { text, position, .. }) => {
            format!("{} {position:?}", String::from_utf8(text).unwrap())
        }
        Step::Call => {
            format!("called {:?}", engine.arguments().iter().map(|a| a.escape_ascii().to_string()).collect::<Vec<_>>())
        }
        Step::Check => "check".into(),
        Step::Slice => "slice".into(),
        Step::Stop => "stop".into(),
    }
}

#[test]
fn a_script_sees_keys_and_arguments_and_returns_a_value() {
    assert_eq!(answer("return {KEYS[1], ARGV[2], #ARGV}"), "*3\r\n$2\r\nk1\r\n$2\r\na2\r\n:2\r\n");
    assert_eq!(answer("return redis.sha1hex('')"), "$40\r\nda39a3ee5e6b4b0d3255bfef95601890afd80709\r\n");
    assert_eq!(answer("return redis.status_reply('FINE')"), "+FINE\r\n");
    assert_eq!(answer("return redis.error_reply('BAD luck')"), "-BAD luck\r\n");
}

#[test]
fn call_yields_and_resumes_with_reply() {
    let mut engine = engine();
    let step = evaluate(&mut engine, "local r = redis.call('incrby', KEYS[1], 5) return r + 1", &[b"k"], &[]);
    assert!(matches!(step, Step::Call));
    assert_eq!(engine.arguments().iter().collect::<Vec<_>>(), [&b"incrby"[..], b"k", b"5"]);
    let Step::Done(outcome) = engine.reply(b":7\r\n".to_vec()) else { panic!("expected the script to finish") };
    assert_eq!(outcome, Outcome::Reply(b":8\r\n".to_vec()));
    assert!(!engine.is_running());
}

#[test]
fn an_error_reply_ends_a_call_but_not_a_pcall() {
    let mut engine = engine();
    evaluate(&mut engine, "local a = 1\nreturn redis.call('nope')", &[], &[]);
    let Step::Done(outcome) = engine.reply(b"-ERR no such thing\r\n".to_vec()) else { panic!() };
    let position = Some(("@user_script".to_owned(), 2));
    assert_eq!(outcome, Outcome::Error { text: b"ERR no such thing".to_vec(), position, counted: true });
    evaluate(&mut engine, "return redis.pcall('nope')['err']", &[], &[]);
    let Step::Done(outcome) = engine.reply(b"-ERR no such thing\r\n".to_vec()) else { panic!() };
    assert_eq!(outcome, Outcome::Reply(b"$17\r\nERR no such thing\r\n".to_vec()));
}

#[test]
fn shared_tables_are_read_only() {
    for attempt in [
        "a = 10",
        "redis = 1",
        "redis.call = 1",
        "rawset(redis, 'call', 1)",
        "rawset(_G, 'a', 1)",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "table.insert(redis, 1)",
        "local _, t = pairs(redis) t.call = 1",
        "string.format = 1",
        "loadstring('b = 1')()",
        "KEYS = 1",
    ] {
        let answer = answer(&format!("{attempt} return 1"));
        assert!(answer.contains("Attempt to modify a readonly table"), "{attempt}: {answer}");
    }
    assert!(answer("return print").contains("nonexistent global variable 'print'"));
    assert!(answer("return loadstring('\\27Lua')").contains("$-1"));
}

#[test]
fn errors_include_source_position() {
    assert_eq!(answer("\nerror('no')"), "ERR user_script:2: no Some((\"@user_script\", 2))");
    assert_eq!(answer("error({err='My Err'})"), "My Err Some((\"@user_script\", 1))");
    let overflow = "ERR user_script:2: integral size overflow Some((\"@user_script\", 2))";
    assert_eq!(answer("\nstruct.size('c9999999999')"), overflow);
    assert!(answer("return {").contains("user_script:1: unexpected symbol"), "{}", answer("return {"));
}

#[test]
fn xpcall_calls_its_own_handler() {
    let setup =
        "local function fail() error('x', 0) end local function add(s) return function(e) return e .. s end end";
    for (call, expected) in [
        ("xpcall(function() return 1, 2 end, error)", "1 2"),
        ("xpcall(function() xpcall(fail, add('a')) pcall(fail) fail() end, add('b'))", "xb"),
        ("xpcall(fail, function(e) return e .. select(2, xpcall(fail, add('a'))), 'dropped' end)", "xxa"),
        ("xpcall(coroutine.wrap(function() error(select(2, xpcall(fail, add('a'))), 0) end), add('b'))", "xab"),
        ("xpcall(fail, setmetatable({}, {__call = function(_, e) return e .. 'c' end}))", "xc"),
        ("xpcall(function() redis.log(9, '') end, function(e) return e.err end)", "ERR Invalid log level."),
        ("xpcall(fail, fail)", "error in error handling"),
        ("xpcall(fail)", "error in error handling"),
    ] {
        let reply = answer(&format!("{setup} return table.concat({{{call}}}, ' ', 2)"));
        assert_eq!(reply, format!("${}\r\n{expected}\r\n", expected.len()), "{call}");
    }
}

#[test]
fn long_script_yields_and_can_be_killed() {
    static TIME: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    let clock = || TIME.get_or_init(std::time::Instant::now).elapsed().as_nanos() as u64 + 1;
    let mut engine = Engine::new(clock, false).unwrap();
    let endless = "while true do pcall(function() while true do end end) end";
    let function = engine.compile_and_keep(endless.as_bytes(), SCRIPT_SOURCE).unwrap();
    let proto = Proto::Resp2;
    let step = engine.start(Invocation { function, is_function: false, keys: &[], args: &[], proto, slice_ends: 0 });
    assert!(matches!(step, Step::Slice));
    assert!(matches!(engine.go_on(0), Step::Slice));
    engine.kill();
    // Compile often enough for the instruction hook to fire during a compilation, which the pending kill must not abort.
    (0..limits::SCRIPT_INSTRUCTIONS).for_each(|_| _ = engine.compile(b"return 1", "other").unwrap());
    let Step::Done(Outcome::Error { text, .. }) = engine.go_on(0) else { panic!("expected the killed script to fail") };
    assert!(text.starts_with(b"ERR Script killed by user"), "{}", text.escape_ascii());
}

#[test]
fn memory_exhaustion_fails_only_the_script() {
    let greedy = answer("local t = {} while true do t[#t+1] = string.rep('x', 1e7) .. #t end");
    assert!(greedy.contains("not enough memory"), "{greedy}");
    let deep = answer("local function f() return f() + 1 end return f()");
    assert!(deep.contains("stack overflow"), "{deep}");
}

#[test]
fn bit_library_matches_luabitop() {
    assert_eq!(answer("return bit.tohex(65535, -4)"), "$4\r\nFFFF\r\n");
    assert_eq!(answer("return bit.tohex(2, -2147483648)"), "$8\r\n00000002\r\n");
    assert_eq!(
        answer("return {bit.bnot(0), bit.lshift(1, 31), bit.band(7, 6, 12), bit.tobit(4294967295)}"),
        "*4\r\n:-1\r\n:-2147483648\r\n:4\r\n:-1\r\n"
    );
}

#[test]
fn table_keys_select_array_or_map_encoding() {
    let json = "return {cjson.encode({1, 'b', {3}}), cjson.encode({[1] = 5, a = 1.5}), #cjson.decode('[7, 8]')}";
    let replies = ["$11\r\n[1,\"b\",[3]]", "$15\r\n{\"1\":5,\"a\":1.5}", ":2"];
    assert_eq!(answer(json), format!("*3\r\n{}\r\n", replies.join("\r\n")));
    assert_eq!(answer("return {string.byte(cmsgpack.pack({1, {}}), 1, -1)}"), "*3\r\n:146\r\n:1\r\n:144\r\n");
    let large = "local t = {} for i = 1, 20000 do t[tostring(i)] = 'v' .. i end
                 return cmsgpack.unpack(cmsgpack.pack(t))['19999']";
    assert_eq!(answer(large), "$6\r\nv19999\r\n");
}

#[test]
fn copies_of_cjson_keep_their_options_and_are_collected() {
    let script = "local json = cjson.new().new() json.decode_array_with_array_mt('on')
                  for i = 1, 2000 do cjson.new() end collectgarbage()
                  return json.encode(json.decode('[]')) .. cjson.encode(cjson.decode('[]')) .. json._NAME";
    for deprecated in [false, true] {
        let mut engine = Engine::new(|| 0, deprecated).unwrap();
        let Step::Done(outcome) = evaluate(&mut engine, script, &[], &[]) else { panic!("the script is suspended") };
        assert_eq!(outcome, Outcome::Reply(b"$9\r\n[]{}cjson\r\n".to_vec()));
        assert!(engine.memory() < 1 << 20, "{}", engine.memory());
    }
}

#[test]
fn libraries_take_and_return_as_many_values_as_lua_allows() {
    for call in [
        "#cmsgpack.pack(unpack({}, 1, 7997))",
        "select('#', cmsgpack.unpack(string.rep('\\1', 7997)))",
        "select('#', struct.unpack(string.rep('B', 7997), string.rep('a', 7997))) - 1",
    ] {
        assert_eq!(answer(&format!("return {call}")), ":7997\r\n", "{call}");
    }
    assert!(answer("return cmsgpack.unpack(string.rep('\\1', 9000))").contains("stack overflow"));
}

#[test]
fn unpack_counts_without_overflow() {
    for range in ["-2, 2147483647", "0, 2147483647", "-2147483648, -2", "0/0, 2147483647"] {
        let reply = answer(&format!("return {{unpack({{1}}, {range})}}"));
        assert!(reply.contains("too many results to unpack"), "{range}: {reply}");
    }
    assert_eq!(answer("return select('#', unpack({1, 2, 3}, -1, 5))"), ":7\r\n");
    assert_eq!(answer("return #{unpack({1, 2, 3}, '2')}"), ":2\r\n");
}

#[test]
fn same_seed_gives_same_random_numbers() {
    assert_eq!(
        answer("math.randomseed(10) return tostring(math.random(100)) .. ' ' .. math.random(100)"),
        answer("math.randomseed(10) return tostring(math.random(100)) .. ' ' .. math.random(100)")
    );
}
