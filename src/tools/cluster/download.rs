//! Downloads a snapshot as a replica does.

use super::Result;
use super::member::{Member, request};
use crate::node::simple_client::{Reply, SimpleClient, write_command};
use crate::tools::progress::{POLL_INTERVAL, Progress, size};
use std::time::{Duration, Instant};

/// How long to wait for data from a server: the default of `repl-timeout`. A server sends newlines as keepalives while it
/// prepares a snapshot.
pub const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// A snapshot transfer whose header has been read, but not yet its data.
pub struct Download {
    client: SimpleClient,
    node: String,
    /// The snapshot's size, or `EOF:` followed by its end marker.
    preamble: String,
    /// The replication ID and offset at which the snapshot was taken.
    pub position: (String, u64),
}

/// The server's response to a snapshot request.
pub enum Offer {
    Snapshot(Download),
    /// The server forbids PSYNC, with this message.
    Forbidden(String),
}

/// Requests a snapshot and, if `follows` is set, the replication stream. Calls `poll` every 50 ms while waiting, and once more
/// after the snapshot has been taken.
pub fn request_snapshot(node: &Member, follows: bool, mut poll: impl FnMut() -> Result) -> Result<Offer> {
    let (mut client, explain) = (node.connect()?, |error| format!("{node}: {error}"));
    let mut handshake = vec![request("REPLCONF capa eof")];
    handshake.extend((!follows).then(|| request("REPLCONF rdb-only 1")));
    // Announce a version to Valkey, which otherwise uses an RDB format without hash field TTLs.
    handshake.extend(node.info()?.is_valkey().then(|| request("REPLCONF version 9.1.0")));
    if let Reply::Error(error) = client.pipeline(&handshake).map_err(explain)?.remove(0) {
        return Ok(Offer::Forbidden(error));
    }
    let (mut psync, mut progress) = (Vec::new(), Progress::start());
    write_command(&mut psync, &["PSYNC", "?", "-1"]);
    client.send(&psync).map_err(explain)?;
    let (mut received_at, mut position) = (Instant::now(), None);
    while received_at.elapsed() < READ_TIMEOUT {
        let is_silent = client.peek(POLL_INTERVAL).map_err(explain)?.is_empty();
        poll()?;
        progress.report(&format!("waiting for a snapshot of {node}"));
        if is_silent {
            continue;
        }
        received_at = Instant::now();
        let line = client.receive_line().map_err(explain)?;
        match (&Vec::from_iter(line.split(' '))[..], line.strip_prefix('$').zip(position.clone())) {
            ([""], _) => {}
            (["+FULLRESYNC", id, offset], _) => position = offset.parse().ok().map(|offset| (id.to_string(), offset)),
            (_, Some((preamble, position))) => {
                return Ok(Offer::Snapshot(Download {
                    client,
                    node: node.to_string(),
                    preamble: preamble.into(),
                    position,
                }));
            }
            (["-NOPERM" | "-ERR", ..], _) if !line.contains("BGSAVE") => return Ok(Offer::Forbidden(line[1..].into())),
            _ => return Err(format!("PSYNC failed on {node}: {line}")),
        }
    }
    Err(format!("{node} has sent nothing for {} s", READ_TIMEOUT.as_secs()))
}

impl Download {
    /// Passes the snapshot to `store` in chunks. Returns the connection, positioned at the start of the replication stream.
    pub fn receive(self, mut store: impl FnMut(&[u8]) -> Result) -> Result<SimpleClient> {
        let Download { mut client, node, preamble, .. } = self;
        let (mark, total) = match preamble.strip_prefix("EOF:") {
            Some(mark) if !mark.is_empty() => (mark.as_bytes(), usize::MAX),
            _ => (&[][..], preamble.parse().map_err(|_| format!("{node} sent an invalid snapshot header"))?),
        };
        // `window` retains the last bytes of each read, because the end marker may span two reads.
        let (mut window, mut stored, mut progress) = (Vec::new(), 0, Progress::start());
        loop {
            let input = client
                .peek(READ_TIMEOUT)
                .map_err(|error| format!("the snapshot of {node} was interrupted: {error}"))?;
            if input.is_empty() {
                return Err(format!("{node} has sent nothing for {} s", READ_TIMEOUT.as_secs()));
            }
            let held = window.len();
            window.extend_from_slice(input);
            let end = match mark {
                [] => Some(total - stored).filter(|end| *end <= window.len()),
                mark => memchr::memmem::find(&window, mark),
            };
            client.consume(end.map_or(window.len(), |end| end + mark.len()) - held);
            let count = end.unwrap_or(window.len().saturating_sub(mark.len()));
            store(window.drain(..count).as_slice())?;
            if end.is_some() {
                return Ok(client);
            }
            stored += count;
            progress.report(&format!("received {} from {node}", size(stored as u64)));
        }
    }
}
