//! Fuzzes the request parser. It must not panic, and its result must not depend on how the input is fragmented.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run parser`.
#![no_main]

use coreslot::resp::parse::{Args, Limits, ParseState, Parsed, ProtocolError, parse};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (u8, bool, &[u8])| {
    let (chunk_size, authenticated, bytes) = input;
    let limits = Limits::new(1 << 20, authenticated);
    assert_eq!(commands(bytes, usize::from(chunk_size) + 1, &limits), commands(bytes, bytes.len().max(1), &limits));
});

/// Parses `bytes` in chunks of `chunk_size` bytes. Returns the commands and any protocol error.
fn commands(bytes: &[u8], chunk_size: usize, limits: &Limits) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
    let (mut state, mut out, mut commands) = (ParseState::default(), Args::new(), Vec::new());
    let (mut start, mut end) = (0, 0);
    loop {
        out.clear();
        let input = &bytes[start..end];
        start += match parse(input, &mut state, limits, &mut out) {
            Parsed::Command { consumed } => {
                commands.push(out.iter().map(|span| span.of(input).to_vec()).collect());
                consumed
            }
            Parsed::Inline { consumed, args } => {
                commands.push(args);
                consumed
            }
            Parsed::Empty { consumed } => consumed,
            Parsed::Error(error) => return (commands, Some(error)),
            Parsed::Incomplete { .. } if end == bytes.len() => return (commands, None),
            Parsed::Incomplete { .. } => {
                end = bytes.len().min(end + chunk_size);
                0
            }
        };
    }
}
