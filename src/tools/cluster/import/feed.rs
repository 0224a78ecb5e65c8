//! Receives a source's snapshot and replication stream into temporary files, so that a slow target never causes the source's
//! output buffer to fill up.

use crate::base::lock::lock;
use crate::node::simple_client::{SimpleClient, write_command};
use crate::tools::Result;
use crate::tools::archive::file::DataFile;
use crate::tools::archive::no_scratch_space;
use crate::tools::cluster::download::{Download, READ_TIMEOUT};
use crate::tools::cluster::member::{Member, request};
use crate::tools::progress::{print, size};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const MAX_BACKLOG: u64 = 64 << 30;
const READ_BYTES: usize = 256 << 10;
const ACK_INTERVAL: Duration = Duration::from_millis(200);
const RECONNECT_ATTEMPTS: usize = 30;

/// The replication stream of one source. Dropping it closes the connection.
pub struct Feed(Arc<Spool>);

struct Spool {
    file: File,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    written: u64,
    read: u64,
    error: Option<String>,
}

impl Feed {
    /// Downloads the snapshot, and starts spooling the replication stream on a background thread.
    pub fn start(node: &Member, download: Download) -> Result<(Feed, DataFile)> {
        let (mut snapshot, position) = (tempfile::tempfile().map_err(no_scratch_space)?, download.position.clone());
        let spool = Arc::new(Spool { file: tempfile::tempfile().map_err(no_scratch_space)?, state: Mutex::default() });
        let client = download.receive(|bytes| snapshot.write_all(bytes).map_err(no_scratch_space))?;
        let (shared, source) = (spool.clone(), node.clone());
        std::thread::spawn(move || {
            let result = shared.fill(client, &source, &position);
            lock(&shared.state).error = result.err();
        });
        Ok((Feed(spool), DataFile::new(format!("the snapshot of {node}"), snapshot)?))
    }

    /// Appends the next chunk of the received stream to `buffer`. Returns whether more is available.
    pub fn read(&self, buffer: &mut Vec<u8>) -> Result<bool> {
        let (mut state, start) = (lock(&self.0.state), buffer.len());
        state.error.clone().map_or(Ok(()), Err)?;
        // Let the read size grow with the buffered input, so that reparsing a long, incomplete command does
        // not take quadratic time.
        let count = (state.written - state.read).min(READ_BYTES.max(start) as u64);
        buffer.resize(start + count as usize, 0);
        self.0.file.read_exact_at(&mut buffer[start..], state.read).map_err(no_scratch_space)?;
        if state.read >> 24 != (state.read + count) >> 24 {
            // Free the consumed part of the file. If the file system cannot punch holes, the space is freed on exit instead.
            _ = fallocate(&self.0.file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, state.read + count);
        }
        state.read += count;
        Ok(state.read < state.written)
    }
}

impl Spool {
    fn fill(self: &Arc<Spool>, mut client: SimpleClient, node: &Member, (id, offset): &(String, u64)) -> Result {
        let (mut acked, mut received_at) = (Instant::now(), Instant::now());
        while Arc::strong_count(self) > 1 {
            let mut sent = Ok(());
            if acked.elapsed() >= ACK_INTERVAL {
                // Acknowledge regularly, because the source's slot migrations and shutdowns wait for its replicas' ACKs.
                let mut ack = Vec::new();
                write_command(&mut ack, &["REPLCONF", "ACK", &(offset + lock(&self.state).written).to_string()]);
                (sent, acked) = (client.send(&ack), Instant::now());
            }
            let is_alive =
                if received_at.elapsed() < READ_TIMEOUT { sent } else { Err(io::ErrorKind::TimedOut.into()) };
            match is_alive.and_then(|()| client.peek(ACK_INTERVAL)) {
                Ok([]) => continue,
                Ok(bytes) => {
                    let count = self.append(bytes).map(|()| bytes.len())?;
                    client.consume(count);
                }
                Err(error) => {
                    print(format!("  reconnecting to {node}: {error}"));
                    let next = offset + lock(&self.state).written + 1;
                    client = reconnect(node, &format!("PSYNC {id} {next}"))?;
                }
            }
            received_at = Instant::now();
        }
        Ok(())
    }

    fn append(&self, bytes: &[u8]) -> Result {
        (&self.file).write_all(bytes).map_err(no_scratch_space)?;
        let mut state = lock(&self.state);
        state.written += bytes.len() as u64;
        match state.written - state.read {
            ..MAX_BACKLOG => Ok(()),
            _ => Err(format!("the copy is {} behind: import when the source has fewer writes", size(MAX_BACKLOG))),
        }
    }
}

fn reconnect(node: &Member, psync: &str) -> Result<SimpleClient> {
    let attempt = |_| {
        std::thread::sleep(5 * ACK_INTERVAL);
        node.connect().ok()
    };
    let mut client =
        (0..RECONNECT_ATTEMPTS).find_map(attempt).ok_or_else(|| format!("{node} has become unreachable"))?;
    match client.pipeline(&[request(psync)]) {
        Ok(replies) if replies[0].bytes().starts_with(b"CONTINUE") => Ok(client),
        _ => Err(format!("{node} cannot resume its stream: it has restarted, or its repl-backlog-size is too small")),
    }
}
