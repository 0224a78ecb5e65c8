//! Group commit on the data cores: a write reaches the replicas and the AOF without waking another thread.
//!
//! At the end of its turn a data core queues its log batch. If no other core is committing, it becomes the *leader*: it orders all
//! queued batches, sends them to the replicas, appends them to the AOF, and tells their cores. Other cores never wait for it.
//!
//! The bus core owns this state. It takes it back for each of its own events, so its logic stays sequential, and delegates it again
//! afterwards if the node is in a steady state. Otherwise the queue is closed, and batches travel to the bus core over the mesh.
//!
//! Invariants:
//! - A batch is ordered after its causes. A core queues it before publishing anything that follows from it, the queue accepts
//!   nothing while a batch is in the mesh, and the bus core empties the queue before it takes messages.
//! - The bus core never waits for the disk: a leader unlocks the state before it writes to the AOF.

use crate::base::ids::{CoreId, Db};
use crate::base::simulation::RarePath;
use crate::contract::log::{Audience, LogBatch, LogMark};
use crate::replication::commit::DetachedLog;
use socket2::Socket;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The end of the AOF.
pub trait AofAppender: Send + Sync {
    /// Appends `bytes`, and calls `ordered` once nothing can overtake them, before any I/O. Returns false if that is left to the
    /// AOF thread, which then reports `marks`.
    fn append(&self, bytes: Vec<u8>, marks: &[LogMark], ordered: &mut dyn FnMut()) -> bool;
}

/// What the bus core delegates.
pub struct WritePath {
    /// The order of the batches, and the replicas.
    pub log: DetachedLog<Arc<Socket>>,
    /// The AOF, if it is on.
    pub aof: Option<Arc<dyn AofAppender>>,
    /// The database that is selected at the end of the AOF.
    pub aof_db: Option<Db>,
    /// The last sequenced batch of each core.
    pub ordered: Vec<u64>,
}

/// What a leader has to pass on.
#[derive(Default)]
pub struct Committed {
    /// Replies that wait for these batches may leave.
    pub marks: Vec<LogMark>,
    /// Whether the bus core has to finish a send.
    pub wakes_bus: bool,
    /// A core that queued a batch meanwhile, and must be woken to lead next.
    pub next_leader: Option<CoreId>,
}

#[derive(Default)]
struct Queue {
    batches: VecDeque<Box<LogBatch>>,
    is_open: bool,
    is_delegated: bool,
    has_leader: bool,
    /// Batches that were turned away and have not reached the bus core yet.
    in_mesh: usize,
}

impl Queue {
    fn next_leader(&self) -> Option<CoreId> {
        self.batches.back().filter(|_| self.is_delegated && !self.has_leader).map(|batch| batch.core)
    }
}

/// Shared by all cores of a node. `path` is locked before `queue`.
#[derive(Default)]
pub struct GroupCommit {
    path: Mutex<Option<WritePath>>,
    queue: Mutex<Queue>,
}

/// Locks a mutex. A panic ends the process, so poisoning needs no handling.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl GroupCommit {
    /// Queues a batch, or returns it to be sent to the bus core.
    pub fn submit(&self, batch: Box<LogBatch>) -> Option<Box<LogBatch>> {
        let has_cut = batch.cuts() > 0;
        let mut queue = lock(&self.queue);
        if has_cut || !queue.is_open || queue.in_mesh > 0 {
            RarePath::BatchViaBusCore.reached();
            queue.in_mesh += 1;
            return Some(batch);
        }
        queue.batches.push_back(batch);
        None
    }

    /// Commits what is queued, unless another thread will.
    pub fn lead(&self) -> Committed {
        {
            let mut queue = lock(&self.queue);
            if queue.next_leader().is_none() {
                return Committed::default();
            }
            queue.has_leader = true;
        }
        let committed = self.commit();
        let mut queue = lock(&self.queue);
        queue.has_leader = false;
        Committed { next_leader: queue.next_leader(), ..committed }
    }

    fn commit(&self) -> Committed {
        let mut guard = lock(&self.path);
        let Some(WritePath { log, aof, aof_db, ordered }) = guard.as_mut() else { return Committed::default() };
        let batches = std::mem::take(&mut lock(&self.queue).batches);
        let size = if aof.is_some() { batches.iter().map(|batch| batch.bytes.len()).sum() } else { 0 };
        let (mut bytes, mut marks) = (Vec::with_capacity(size), Vec::new());
        for batch in batches {
            log.push(batch, |batch| {
                if aof.is_some() {
                    batch.encode(Audience::Disk, aof_db, |commands| bytes.extend_from_slice(commands));
                }
                if batch.number > 0 {
                    ordered[batch.core.index()] = batch.number;
                    marks.push(LogMark { core: batch.core, number: batch.number });
                }
            });
        }
        let wakes_bus = !log
            .feed(|socket, bytes| socket.send_with_flags(bytes, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL).unwrap_or(0));
        let aof = aof.clone().filter(|_| !bytes.is_empty() || !marks.is_empty());
        let mut guard = Some(guard);
        if aof.is_some_and(|aof| !aof.append(bytes, &marks, &mut || drop(guard.take()))) {
            marks.clear();
        }
        Committed { marks, wakes_bus, next_leader: None }
    }

    /// For the bus core: takes the state back, if it was delegated, and the batches that no leader has taken.
    pub fn reclaim(&self) -> (Option<WritePath>, VecDeque<Box<LogBatch>>) {
        // First stops new leaders, which could otherwise keep winning the lock.
        lock(&self.queue).is_delegated = false;
        let path = lock(&self.path).take();
        (path, std::mem::take(&mut lock(&self.queue).batches))
    }

    /// For the bus core: a batch has arrived over the mesh.
    pub fn received(&self) {
        lock(&self.queue).in_mesh -= 1;
    }

    /// For the bus core: delegates the state. Returns a core that must be woken to lead.
    pub fn delegate(&self, path: WritePath) -> Option<CoreId> {
        assert!(lock(&self.path).replace(path).is_none(), "it was reclaimed");
        let mut queue = lock(&self.queue);
        (queue.is_open, queue.is_delegated) = (true, true);
        queue.next_leader()
    }

    /// For the bus core: closes the queue. Returns whether batches are left for the next [`reclaim`](Self::reclaim).
    pub fn close(&self) -> bool {
        let mut queue = lock(&self.queue);
        queue.is_open = false;
        !queue.batches.is_empty()
    }
}
