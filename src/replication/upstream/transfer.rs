//! An incoming snapshot: how it is loaded, and where it ends, according to its length or its end mark.

use crate::Action;
use bytes::Bytes;

const END_MARK_LEN: usize = 40;

/// How the snapshot replaces the old data. See [`Load`](crate::options::Load).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadMode {
    /// The old data is served while the snapshot is written to a file, and flushed before the file is loaded.
    Spooled,
    /// The old data is flushed at once.
    Direct,
    /// The old data remains until the load completes. It is served meanwhile (`serves`) if the replication ID is unchanged.
    Swap { serves: bool },
}

/// A snapshot that is being received.
pub(super) struct Transfer {
    end: End,
    received: u64,
}

enum End {
    /// The snapshot ends after this many more bytes.
    After(u64),
    /// The snapshot ends at `mark`. The most recent bytes are held back in `tail`, because they may be the mark.
    Mark { mark: Vec<u8>, tail: Vec<u8> },
}

impl Transfer {
    /// Parses the line before the snapshot: `$<length>` or `$EOF:<mark>`.
    pub fn from_preamble(line: &str) -> Result<Transfer, String> {
        if line.starts_with('-') {
            return Err(format!("MASTER aborted replication: {line}"));
        }
        let text = line.strip_prefix('$').ok_or("Bad protocol from MASTER: the first byte is not '$'")?;
        let end = match text.strip_prefix("EOF:") {
            Some(mark) if mark.len() == END_MARK_LEN => End::Mark { mark: mark.into(), tail: Vec::new() },
            Some(_) => return Err("Bad end mark from MASTER".to_owned()),
            None => End::After(text.parse().map_err(|_| "Bad protocol from MASTER: invalid snapshot length")?),
        };
        Ok(Transfer { end, received: 0 })
    }

    /// Returns the snapshot's length, if the primary announced it.
    pub fn length(&self) -> Option<u64> {
        match self.end {
            End::After(remaining) => Some(remaining + self.received),
            End::Mark { .. } => None,
        }
    }

    pub fn received(&self) -> u64 {
        self.received
    }

    /// Passes snapshot data to the loader, and appends any bytes that follow the snapshot to `stream`. Returns whether the
    /// snapshot is complete.
    pub fn receive(&mut self, mut bytes: Bytes, stream: &mut Vec<Bytes>, actions: &mut Vec<Action>) -> bool {
        let is_complete = match &mut self.end {
            End::After(remaining) => {
                stream.push(bytes.split_off((*remaining).min(bytes.len() as u64) as usize));
                self.received += bytes.len() as u64;
                *remaining -= bytes.len() as u64;
                *remaining == 0
            }
            End::Mark { mark, tail } => {
                self.received += bytes.len() as u64;
                let last = bytes.split_off(bytes.len().saturating_sub(END_MARK_LEN));
                tail.extend_from_slice(&last);
                let earlier = Bytes::from_iter(tail.drain(..tail.len().saturating_sub(END_MARK_LEN)));
                actions.extend((!earlier.is_empty()).then_some(Action::Load(earlier)));
                tail == mark
            }
        };
        if !bytes.is_empty() {
            actions.push(Action::Load(bytes));
        }
        is_complete
    }
}
