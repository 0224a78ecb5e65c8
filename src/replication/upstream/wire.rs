//! The wire format of a link to the primary, apart from the snapshot and the stream.

use crate::{Action, LinkId};

/// The maximum number of bytes that are buffered for an incomplete line of the handshake.
const MAX_LINE: usize = 1024;

/// Takes the next complete line. Empty lines are keepalives, and are skipped.
pub(super) fn take_line(input: &mut Vec<u8>) -> Result<Option<String>, &'static str> {
    while let Some(end) = memchr::memchr(b'\n', input) {
        let line = String::from_utf8_lossy(&input[..end]).trim_end().to_owned();
        input.drain(..=end);
        if !line.is_empty() {
            return Ok(Some(line));
        }
    }
    if input.len() > MAX_LINE { Err("the primary's reply is too long") } else { Ok(None) }
}

/// Sends a command to the primary, if it is connected.
pub(super) fn send_command(link: Option<LinkId>, args: &[&[u8]], actions: &mut Vec<Action>) {
    let Some(link) = link else { return };
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    actions.push(Action::Send(link, bytes.into()));
}
