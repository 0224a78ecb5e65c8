//! Delivers the reason for a failed import to its source.
//!
//! Closing a socket with unread input resets the connection, and the source might then never read the reason. The connection
//! therefore stays open for `LINGER_MS`. During that time it belongs to no import, and its input is discarded.

use coreslot_cores::bus::replica_links::StreamCommand;
use coreslot_replication::LinkId;
use std::collections::VecDeque;

/// How long a source has to read the reason, in ms.
const LINGER_MS: u64 = 2000;

/// The maximum length of a reason in characters. Even at four bytes per character, the reason fits the source's argument size
/// limit.
const MAX_REASON_CHARS: usize = 250;

const _: () = assert!(4 * MAX_REASON_CHARS + "-ERR ".len() <= super::MAX_ARG_BYTES as usize);

/// Connections of failed imports, with the time at which each is closed.
#[derive(Default)]
pub(super) struct Rejections(VecDeque<(LinkId, u64)>);

impl Rejections {
    /// Returns the stream commands that send `reason` as an error reply. Once the migration is established, the source expects
    /// only commands, so the error is wrapped in a one-element array.
    pub(super) fn reject(&mut self, link: LinkId, reason: &str, is_established: bool, now: u64) -> [StreamCommand; 2] {
        let reason: String = reason.chars().filter(|char| !char.is_control()).take(MAX_REASON_CHARS).collect();
        let error = format!("-ERR {reason}");
        let frame = if is_established { format!("*1\r\n${}\r\n{error}\r\n", error.len()) } else { error + "\r\n" };
        self.0.push_back((link, now + LINGER_MS));
        [StreamCommand::Send(link, frame.into()), StreamCommand::Pause(link, false)]
    }

    /// Closes the connections whose linger time has expired.
    pub(super) fn expire(&mut self, now: u64) -> impl Iterator<Item = StreamCommand> {
        let expired = self.0.partition_point(|(_, deadline)| *deadline <= now);
        self.0.drain(..expired).map(|(link, _)| StreamCommand::Close(link))
    }
}
