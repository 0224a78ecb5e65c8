//! Resolves host names for MIGRATE. Each lookup has its own thread, because DNS could block the bus core for seconds.

use coreslot_base::limits;
use coreslot_cores::wake::Waker;
use coreslot_plane::message::{Message, ThreadId};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::mpsc::{Receiver, Sender, channel};

/// The bus core's handle for lookups.
pub struct Resolver {
    in_flight: usize,
    outgoing: Sender<(ThreadId, Message)>,
    answers: Receiver<(ThreadId, Message)>,
    waker: Waker,
}

impl Resolver {
    /// Creates a resolver that signals `waker` when a result is ready.
    pub fn new(waker: Waker) -> Resolver {
        let (outgoing, answers) = channel();
        Resolver { in_flight: 0, outgoing, answers, waker }
    }

    /// Starts resolving `target` for the core `from`. `number` identifies the lookup in its result. If too many lookups are in
    /// flight or no thread can be spawned, the result has no addresses.
    pub fn resolve(&mut self, from: ThreadId, number: u64, target: (String, u16)) {
        self.in_flight += 1;
        if self.in_flight > limits::MIGRATIONS || self.start(from, number, target).is_err() {
            let _ = self.outgoing.send((from, Message::Resolved(number, Vec::new())));
        }
    }

    fn start(&self, from: ThreadId, number: u64, target: (String, u16)) -> io::Result<()> {
        let (outgoing, waker) = (self.outgoing.clone(), self.waker.try_clone()?);
        std::thread::Builder::new().name("resolver".into()).spawn(move || {
            let found: Vec<SocketAddr> = target.to_socket_addrs().into_iter().flatten().collect();
            // This only fails during shutdown.
            let _ = outgoing.send((from, Message::Resolved(number, found)));
            waker.ring();
        })?;
        Ok(())
    }

    /// Returns the next result and the thread that requested it.
    pub fn next_answer(&mut self) -> Option<(ThreadId, Message)> {
        self.answers.try_recv().ok().inspect(|_| self.in_flight -= 1)
    }
}
