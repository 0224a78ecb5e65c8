//! Runs a [load](coreslot_storage::load) with one thread per data core. The caller's thread splits the stream.

use super::Snapshot;
use super::microseconds;
use bytes::Bytes;
use coreslot_base::simulation::Threshold;
use coreslot_contract::settings::Settings;
use coreslot_cores::unpinned;
use coreslot_storage::load::{Batch, Plan, ShardLoader, Splitter};
use coreslot_storage::rdb::Error;
use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// While a worker is idle, the splitter may run ahead of the slowest worker by an extra `position / LOOKAHEAD_DIVISOR` bytes. A
/// file that is sorted by slot has long runs of keys for one core, which would otherwise starve the other workers.
const LOOKAHEAD_DIVISOR: u64 = 32;
const THREAD_DIED: &str = "a loader thread died";

struct Worker {
    batches: Sender<Batch>,
    /// The stream positions of the batches that the worker has not finished.
    pending: VecDeque<u64>,
    /// Receives the worker's finished shard once `batches` is closed.
    shard: Receiver<ShardLoader>,
}

/// A load in progress. When it is dropped, the threads free their partial stores and exit.
pub struct Pool {
    splitter: Splitter,
    workers: Vec<Worker>,
    results: Receiver<(usize, Result<(), Error>)>,
    /// `key-load-delay`.
    delay: i64,
}

impl Pool {
    pub fn start(plan: &Plan, settings: &Settings) -> Result<Pool, String> {
        let (report, results) = channel();
        let start = |core: usize| {
            let ((batches, incoming), (deliver, shard)) = (channel(), channel());
            let (mut loader, report) = (ShardLoader::new(core, plan.clone(), settings), report.clone());
            let work = move || {
                for batch in incoming {
                    let result = loader.push(&batch);
                    if result.is_err() | report.send((core, result)).is_err() {
                        return;
                    }
                }
                _ = deliver.send(loader);
            };
            unpinned::spawn_near(core, &format!("load-{core}"), work)
                .map_err(|error| format!("cannot start a loader thread: {error}"))?;
            Ok(Worker { batches, pending: VecDeque::new(), shard })
        };
        let workers = (0..plan.cores).map(start).collect::<Result<_, String>>()?;
        Ok(Pool { splitter: Splitter::new(plan, settings), workers, results, delay: settings.key_load_delay })
    }

    /// Loads the next block, and returns whether the stream has ended.
    pub fn push(&mut self, block: &Bytes) -> Result<bool, String> {
        let (position, records) = (self.position(), self.splitter.records());
        let (batches, result) = self.splitter.push(block);
        for (worker, batch) in self.workers.iter_mut().zip(batches).filter(|(_, batch)| !batch.is_empty()) {
            // Ignore a failed send: a worker that has exited has already reported its error.
            _ = worker.batches.send(batch);
            worker.pending.push_back(position);
        }
        if self.delay != 0 {
            let keys = (self.splitter.records() - records) as usize;
            std::thread::sleep(Duration::from_micros(microseconds(keys, self.delay)));
        }
        // If the splitter failed, wait for all workers first. A worker's error is earlier in the stream, so it takes precedence.
        self.wait_while(if result.is_ok() { Pool::is_ahead } else { Pool::is_busy })?;
        result.map_err(|error| error.to_string())
    }

    /// Returns the number of bytes that the splitter has processed.
    pub fn position(&self) -> u64 {
        self.splitter.position()
    }

    /// Waits for the workers to finish, and returns the loaded data.
    pub fn finish(mut self) -> Result<Snapshot, String> {
        self.wait_while(Pool::is_busy)?;
        let receivers = Vec::from_iter(self.workers.into_iter().map(|worker| worker.shard));
        let shards = receivers.iter().map(Receiver::recv).collect::<Result<Vec<_>, _>>().or(Err(THREAD_DIED))?;
        Snapshot::finish(self.splitter, shards)
    }

    fn is_busy(&self) -> bool {
        self.workers.iter().any(|worker| !worker.pending.is_empty())
    }

    fn is_ahead(&self) -> bool {
        let has_idle = self.workers.iter().any(|worker| worker.pending.is_empty());
        let window = ((self.workers.len() + 2) * Threshold::LoadPiece.get()) as u64;
        let window = window + if has_idle { self.position() / LOOKAHEAD_DIVISOR } else { 0 };
        self.workers.iter().filter_map(|worker| worker.pending.front()).any(|oldest| self.position() - oldest > window)
    }

    fn wait_while(&mut self, condition: fn(&Pool) -> bool) -> Result<(), String> {
        loop {
            let (core, result) = match self.results.try_recv() {
                Ok(report) => report,
                Err(_) if condition(self) => self.results.recv().or(Err(THREAD_DIED))?,
                Err(_) => return Ok(()),
            };
            result.map_err(|error| error.to_string())?;
            self.workers[core].pending.pop_front();
        }
    }
}
