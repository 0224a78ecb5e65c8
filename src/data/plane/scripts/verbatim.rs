//! Scripts that Redis 6.2 or earlier propagates verbatim (`lua-replicate-commands no`) instead of as their effects.

use coreslot_resp::parse::{Args, Limits, ParseState, Parsed, parse};
use coreslot_resp::{Proto, Reply};
use coreslot_script::Engine;

/// The commands whose replies Redis sorts for such a script, so that it has the same effect on every server.
const UNORDERED: [&[u8]; 7] = [b"hkeys", b"hvals", b"keys", b"sdiff", b"sinter", b"smembers", b"sunion"];

/// Sorts the reply to the script's current call, if its order is unspecified.
#[cold]
pub(super) fn sort_unordered(engine: &Engine, reply: &mut Vec<u8>) {
    let is_unordered = |name: &[u8]| UNORDERED.iter().any(|known| name.eq_ignore_ascii_case(known));
    let mut spans = Args::new();
    // An array of strings has the format of a command.
    if engine.arguments().iter().next().is_some_and(is_unordered)
        && let Parsed::Command { .. } = parse(reply, &mut ParseState::default(), &Limits::primary(), &mut spans)
    {
        let unsorted = std::mem::take(reply);
        spans.sort_unstable_by_key(|span| span.of(&unsorted));
        Reply::new(reply, Proto::Resp2).bulks(spans.iter().map(|span| span.of(&unsorted)));
    }
}
