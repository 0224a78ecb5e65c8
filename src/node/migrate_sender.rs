//! The migrate sender: talks to other nodes for MIGRATE, beside the bus core's thread, which must not wait for them.
//!
//! Each connection has a thread: it connects, waits for what is to be sent, sends it and reads the replies. Both are kept for the
//! next request to the same node for some seconds.

mod connection;

use crate::cores::wake::Waker;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::migrate::{Address, MigratePayload, MigrateRequest, MigrateResult};
use crate::resp::Error;
use crate::tls::Identity;
use connection::Connection;
use std::collections::HashMap;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// How long an unused connection is kept. Source: Redis 7.0 `MIGRATE_SOCKET_CACHE_TTL`.
const KEPT_FOR: Duration = Duration::from_secs(10);
/// How many are kept. Source: Redis 7.0 `MIGRATE_SOCKET_CACHE_ITEMS`.
const KEPT: usize = 64;

/// A request: who wants it, and their number for it.
type Ticket = (ThreadId, u64);

/// The bus core's end.
pub struct MigrateSender {
    busy: HashMap<Ticket, Worker>,
    kept: HashMap<(String, u16), (Worker, Instant)>,
    outgoing: Sender<News>,
    news: Receiver<News>,
    waker: Waker,
    /// As whom the threads speak TLS, if they do.
    tls: Option<Identity>,
}

/// A thread with a connection, which ends when this is dropped.
struct Worker {
    address: Address,
    jobs: Sender<(Ticket, Duration, MigratePayload)>,
}

struct News {
    ticket: Ticket,
    result: MigrateResult,
    is_connected: bool,
}

impl MigrateSender {
    /// A migrate sender without work, who rings `waker` when there is news.
    pub fn new(waker: Waker, tls: Option<Identity>) -> MigrateSender {
        let (outgoing, news) = channel();
        MigrateSender { busy: HashMap::new(), kept: HashMap::new(), outgoing, news, waker, tls }
    }

    /// Speaks TLS over new connections as this one from now on, or not at all.
    pub fn configure(&mut self, tls: Option<Identity>) {
        self.tls = tls;
    }

    /// Does what core `from` wants under this number. There may be [`reports`](Self::reports) at once.
    pub fn take(&mut self, from: ThreadId, number: u64, request: MigrateRequest) {
        let ticket = (from, number);
        match request {
            MigrateRequest::Connect(address) => self.connect(ticket, address),
            MigrateRequest::Send(payload) => {
                if let Some(worker) = self.busy.get(&ticket) {
                    // A thread that is gone has said why.
                    let _ = worker.jobs.send((ticket, worker.address.timeout, payload));
                }
            }
            MigrateRequest::Forget => drop(self.busy.remove(&ticket)),
        }
    }

    fn connect(&mut self, ticket: Ticket, address: Address) {
        if let Some((worker, _)) = self.kept.remove(&(address.host.clone(), address.port)) {
            self.busy.insert(ticket, Worker { address, ..worker });
            let _ = self.outgoing.send(News::of_connecting(ticket, Ok(())));
        } else if let Err(error) = self.start_worker(ticket, address) {
            let error = Error::new(format!("IOERR no thread to be had: {error}"));
            let _ = self.outgoing.send(News::of_connecting(ticket, Err(error)));
        }
    }

    fn start_worker(&mut self, ticket: Ticket, address: Address) -> io::Result<()> {
        let (jobs, incoming) = channel();
        let (outgoing, waker, tls, to) =
            (self.outgoing.clone(), self.waker.try_clone()?, self.tls.clone(), address.clone());
        std::thread::Builder::new().name("migrate".into()).spawn(move || {
            run(ticket, to, tls.as_ref(), &incoming, |news| {
                // The node ends if nobody listens.
                let _ = outgoing.send(news);
                waker.ring();
            });
        })?;
        self.busy.insert(ticket, Worker { address, jobs });
        Ok(())
    }

    /// Returns what there is to tell, and whom.
    pub fn reports(&mut self) -> Vec<(ThreadId, u64, MigrateResult)> {
        let mut reports = Vec::new();
        while let Ok(News { ticket, result, is_connected }) = self.news.try_recv() {
            if !matches!(result, MigrateResult::Connected(Ok(())))
                && let Some(worker) = self.busy.remove(&ticket).filter(|_| is_connected && self.kept.len() < KEPT)
            {
                self.kept.insert((worker.address.host.clone(), worker.address.port), (worker, Instant::now()));
            }
            reports.push((ticket.0, ticket.1, result));
        }
        reports
    }

    /// Returns how many connections are kept.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Closes connections that were not used for a while.
    pub fn tick(&mut self) {
        self.kept.retain(|_, (_, used)| used.elapsed() < KEPT_FOR);
    }
}

impl News {
    fn of_connecting(ticket: Ticket, result: Result<(), Error>) -> News {
        News { ticket, is_connected: result.is_ok(), result: MigrateResult::Connected(result) }
    }
}

/// Connects for the `first` request, and sends what that and later ones have.
fn run(
    first: Ticket,
    mut address: Address,
    tls: Option<&Identity>,
    jobs: &Receiver<(Ticket, Duration, MigratePayload)>,
    tell: impl Fn(News),
) {
    let Ok(mut connection) = Connection::open(&address, tls) else {
        return tell(News::of_connecting(first, Err(Error::new("IOERR error or timeout connecting to the client"))));
    };
    tell(News::of_connecting(first, Ok(())));
    for (ticket, timeout, payload) in jobs {
        (address.timeout, connection.timeout) = (timeout, timeout);
        let mut delivery = deliver(&mut connection, &payload);
        // The target has closed the connection since it was last used, most probably.
        if ticket != first
            && delivery.may_retry()
            && let Ok(fresh) = Connection::open(&address, tls)
        {
            connection = fresh;
            delivery = deliver(&mut connection, &payload);
        }
        tell(News { ticket, is_connected: delivery.failure.is_none(), result: delivery.result() });
    }
}

/// What came of sending.
#[derive(Default)]
struct Delivery {
    /// For each key that was answered, why the target refuses it, if it does.
    refusals: Vec<Option<String>>,
    /// What happened to the connection, and whether it was merely too slow.
    failure: Option<(Error, bool)>,
}

impl Delivery {
    /// Returns whether the target has surely done nothing, and may do better if it is asked again.
    fn may_retry(&self) -> bool {
        self.refusals.is_empty() && self.failure.as_ref().is_some_and(|(_, slow)| !slow)
    }

    fn fail(mut self, doing: &str, error: &io::Error) -> Delivery {
        let slow = matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut);
        self.failure = Some((Error::new(format!("IOERR error or timeout {doing} to target instance")), slow));
        self
    }

    /// Returns which keys the target has, and the first error.
    fn result(self) -> MigrateResult {
        let arrived = self.refusals.iter().map(Option::is_none).collect();
        let refusal = self.refusals.into_iter().flatten().next();
        let refusal = refusal.map(|reply| Error::new(format!("ERR Target instance replied with error: {reply}")));
        MigrateResult::Delivered(arrived, refusal.or(self.failure.map(|it| it.0)))
    }
}

fn deliver(connection: &mut Connection, payload: &MigratePayload) -> Delivery {
    let mut delivery = Delivery::default();
    let (db, select) = &payload.db;
    let select = (connection.db != Some(*db)).then_some(select);
    connection.db = None;
    let before: Vec<&Vec<u8>> = payload.auth.iter().chain(select).collect();
    for bytes in before.iter().copied().chain([&payload.commands]) {
        if let Err(error) = connection.write(bytes) {
            return delivery.fail("writing", &error);
        }
    }
    let mut prelude = None;
    for _ in before {
        match connection.read_line() {
            Ok(reply) => prelude = prelude.or(refusal_of(&reply)),
            Err(error) => return delivery.fail("reading", &error),
        }
    }
    for _ in 0..payload.count {
        match connection.read_line() {
            // A key is not where it should be when the database could not be selected.
            Ok(reply) => delivery.refusals.push(prelude.clone().or(refusal_of(&reply))),
            Err(error) => return delivery.fail("reading", &error),
        }
    }
    for (place, command) in &payload.in_other_format {
        let refusal = delivery.refusals.get_mut(*place);
        let Some(refusal) = refusal.filter(|refusal| refusal.as_deref().is_some_and(is_of_format)) else { continue };
        if let Err(error) = connection.write(command) {
            return delivery.fail("writing", &error);
        }
        match connection.read_line() {
            Ok(reply) => *refusal = refusal_of(&reply),
            Err(error) => return delivery.fail("reading", &error),
        }
    }
    if delivery.refusals.iter().all(Option::is_none) {
        connection.db = Some(*db);
    }
    delivery
}

/// Returns whether a RESTORE was refused because of its payload's format.
fn is_of_format(refusal: &str) -> bool {
    refusal.contains("DUMP payload version") || refusal.contains("Bad data format")
}

/// The text of an error reply.
fn refusal_of(reply: &str) -> Option<String> {
    reply.strip_prefix('-').map(str::to_owned)
}
