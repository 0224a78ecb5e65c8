//! Delivers the reason for a failed import to its source.
//!
//! Closing a socket with unread input resets the connection, which can discard the reason. So the connection stays open for a
//! while. It no longer belongs to an import, and its input is dropped.

use crate::cores::bus::replica_links::StreamCommand;
use crate::replication::LinkId;
use std::collections::VecDeque;

/// How long a source has to read the reason, in ms.
const LINGER_MS: u64 = 2000;

/// The maximum length of a reason in characters. Even at four bytes each, it fits the source's argument size limit.
const MAX_REASON_CHARS: usize = 250;

const _: () = assert!(4 * MAX_REASON_CHARS + "-ERR ".len() <= super::MAX_ARG_BYTES as usize);

/// Connections of failed imports, with the time at which each is closed.
#[derive(Default)]
pub(super) struct Rejections(VecDeque<(LinkId, u64)>);

impl Rejections {
    /// Sends `reason` as an error reply or, once the migration is established and the source expects commands, as a command.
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
