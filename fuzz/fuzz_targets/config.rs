//! Fuzzes the redis.conf parser. It must not panic, and CONFIG REWRITE must produce a file with the same settings. If a line
//! starts with a byte of 0x80 or above, its first two bytes select a directive, and each later byte of 0x80 or above selects a
//! valid value.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run config`.
#![no_main]

use coreslot::node::config::directive::Directive;
use coreslot::node::config::value::Kind;
use coreslot::node::config::{Config, table};
use libfuzzer_sys::fuzz_target;
use std::slice;

/// Directives that access the file system as soon as they are parsed. Inputs that contain them are skipped.
const FILE_DIRECTIVES: &[&str] = &["include", "logfile", "dir", "loadmodule", "aclfile"];

fuzz_target!(|bytes: &[u8]| {
    let rows: Vec<&Directive> = table::all().collect();
    let mut text = Vec::new();
    for line in bytes.split(|byte| *byte == b'\n') {
        match line {
            [high @ 0x80..=0xFF, low, rest @ ..] => {
                let row = rows[(usize::from(*high & 0x7F) << 8 | usize::from(*low)) % rows.len()];
                text.extend_from_slice(row.name.as_bytes());
                text.push(b' ');
                for byte in rest {
                    match byte {
                        0x80.. => text.extend_from_slice(value(row, usize::from(byte & 0x7F)).as_bytes()),
                        byte => text.push(*byte),
                    }
                }
            }
            line => text.extend_from_slice(line),
        }
        text.push(b'\n');
    }
    let lower = text.to_ascii_lowercase();
    if FILE_DIRECTIVES.iter().any(|name| lower.windows(name.len()).any(|window| window == name.as_bytes())) {
        return;
    }
    let mut config = Config::default();
    if config.load_text(&text).is_err() {
        return;
    }
    let rewritten = without_dir(&config.rewritten(&text, false, Vec::new()));
    let mut again = Config::default();
    let read = again.load_text(&rewritten);
    assert!(read.is_ok(), "{read:?}: {}", String::from_utf8_lossy(&rewritten));
    assert_eq!(config.get(&[b"*"]), again.get(&[b"*"]), "{}", String::from_utf8_lossy(&rewritten));
});

/// Returns a valid value for the directive `row`.
fn value(row: &Directive, which: usize) -> &'static str {
    let values: &[&'static str] = match row.kind {
        Kind::Bool => &["yes", "no"],
        Kind::Choice(choices) | Kind::Choices(choices) => choices,
        _ => slice::from_ref(&row.default),
    };
    values[which % values.len()]
}

fn without_dir(text: &[u8]) -> Vec<u8> {
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines.filter(|line| !line.starts_with(b"dir ")).flatten().copied().collect()
}
