//! Tests the bitmap commands against a recorded session with redis-server.
//!
//! The recording is amended in one respect: it expects a BITFIELD that only extends the string to be replicated. Redis does not
//! replicate that command.

use super::HANDLERS;
use crate::recorded::replay;
use crate::testing::{Bench, run};
use crate::{generic, list, string};

#[test]
fn matches_redis_recording() {
    let mut bench = Bench::new(&[HANDLERS, generic::HANDLERS, list::HANDLERS, string::HANDLERS]);
    replay(&mut bench, include_str!("recorded.txt"));
}

#[test]
fn bitop_combines_as_redis_8_2_does() {
    let mut bench = Bench::new(&[HANDLERS, string::HANDLERS]);
    // The bit patterns 1100, 1010 and 0110, and one longer string.
    run(&mut bench, r#"MSET x "\x0c" y "\x0a" z "\x06" long "\x01\xff""#);
    for (operation, expected) in [
        ("DIFF d x y z", "\x00"),
        ("DIFF d x y", "\x04"),
        ("DIFF d x none", "\x0c"),
        ("DIFF d x long", "\x0c\x00"),
        ("DIFF1 d x y z", "\x02"),
        ("DIFF1 d none y z", "\x0e"),
        ("DIFF1 d long x", "\x0c\x00"),
        ("ANDOR d x y z", "\x0c"),
        ("ANDOR d long x y", "\x00\x00"),
        ("ANDOR d none x y", "\x00"),
        ("ONE d x y z", "\x00"),
        ("ONE d x y", "\x06"),
        ("ONE d x", "\x0c"),
    ] {
        let reply = format!(":{}\r\n", expected.len());
        assert_eq!(run(&mut bench, &format!("BITOP {operation}")), reply.as_bytes(), "{operation}");
        assert_eq!(bench.replicated(), [format!("SET d {expected}")], "{operation}");
    }
    assert_eq!(run(&mut bench, "BITOP ONE d none"), b":0\r\n");
    assert_eq!(bench.replicated(), ["DEL d"]);
    let error = run(&mut bench, "BITOP DIFF d x");
    assert_eq!(error, b"-ERR BITOP DIFF must be called with at least two source keys.\r\n");
}
