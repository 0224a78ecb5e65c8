//! All socket I/O of the HTTP endpoint, on one thread.
//!
//! Workers receive complete requests and return complete responses, so an idle or slow peer never occupies a worker. At the
//! connection limit, the oldest connection that is waiting for its peer is closed to admit a new one.

use super::findings::EarlierReports;
use super::refusal::Refusal;
use super::request::{self, Request};
use super::{Connector, TIMEOUT, answer};
use coreslot_cores::unpinned;
use coreslot_cores::wake::{self, WakeSocket};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const WORKERS: usize = 8;
/// The connection limit. It also bounds the job and response queues, because a connection has at most one request and stays
/// open until its worker is done.
const MAX_CONNECTIONS: usize = 128;
/// The maximum number of connections accepted per listener and loop iteration. The limit keeps a burst of new connections from
/// evicting a connection before its request is read.
const ACCEPT_BATCH: usize = 8;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long input is discarded after the response. Closing with unread input would reset the connection.
const LINGER: Duration = Duration::from_secs(1);
/// Backoff after a failed system call, such as `accept` without free descriptors.
const BACKOFF: Duration = Duration::from_millis(100);

struct Job {
    id: u64,
    request: Request,
    peer: SocketAddr,
    local: SocketAddr,
    deadline: Instant,
}

struct Connection {
    stream: TcpStream,
    state: State,
    deadline: Instant,
}

enum State {
    Reading(Vec<u8>),
    Processing,
    Writing { response: Vec<u8>, sent: usize },
    Lingering,
}

struct EventLoop {
    listeners: Vec<TcpListener>,
    /// Becomes readable when the loop must stop accepting.
    stop: UnixStream,
    /// Keyed by a sequence number, so the oldest comes first.
    connections: BTreeMap<u64, Connection>,
    next_id: u64,
    jobs: SyncSender<Job>,
    responses: Receiver<(u64, Vec<u8>)>,
    wake: WakeSocket,
    wake_stream: UnixStream,
}

/// Starts the threads. Once the returned socket is dropped, they finish the open connections and exit.
pub(super) fn start(listeners: &[TcpListener], connector: Connector) -> io::Result<UnixStream> {
    let listeners = listeners.iter().map(TcpListener::try_clone).collect::<io::Result<Vec<_>>>()?;
    listeners.iter().try_for_each(|listener| listener.set_nonblocking(true))?;
    let (handle, stop) = UnixStream::pair()?;
    let (waker, wake) = wake::waker()?;
    let (jobs, queue) = sync_channel::<Job>(MAX_CONNECTIONS);
    let (done, responses) = sync_channel(MAX_CONNECTIONS);
    let shared = Arc::new((Mutex::new(queue), connector, waker, done, EarlierReports::default()));
    for _ in 0..WORKERS {
        let shared = Arc::clone(&shared);
        unpinned::spawn_light("http", move || {
            let (queue, connector, waker, done, earlier) = &*shared;
            let next = || queue.lock().ok()?.recv().ok();
            while let Some(job) = next() {
                let _ = done.send((job.id, job.run(connector, earlier)));
                waker.ring();
            }
        })?;
    }
    let (wake_stream, connections) = (wake.to_stream()?, BTreeMap::new());
    let event_loop = EventLoop { listeners, stop, connections, next_id: 0, jobs, responses, wake, wake_stream };
    unpinned::spawn_light("http", move || event_loop.run())?;
    Ok(handle)
}

impl Job {
    fn run(&self, connector: &Connector, earlier: &EarlierReports) -> Vec<u8> {
        let page = if Instant::now() < self.deadline {
            answer::page(&self.request, connector, earlier, self.peer, self.local)
        } else {
            Err(answer::unavailable(ErrorKind::TimedOut.into()))
        };
        answer::response(page, self.request.head_only)
    }
}

impl EventLoop {
    fn run(mut self) {
        while !self.listeners.is_empty() || !self.connections.is_empty() {
            match self.turn() {
                Err(error) if error.kind() != ErrorKind::Interrupted => {
                    log::warn!("Accepting an HTTP connection: {error}");
                    std::thread::sleep(BACKOFF);
                }
                _ => {}
            }
        }
    }

    fn turn(&mut self) -> io::Result<()> {
        let ready = self.wait()?;
        let now = Instant::now();
        self.connections.retain(|id, connection| {
            let is_open = ready.binary_search(id).is_err()
                || connection.advance(*id, &self.jobs).err().is_none_or(|error| error.kind() == ErrorKind::WouldBlock);
            is_open && (connection.interest().is_none() || now < connection.deadline)
        });
        self.wake.drain();
        for (id, response) in self.responses.try_iter() {
            let connection = self.connections.get_mut(&id).expect("a connection stays open while it is processed");
            connection.enter(State::Writing { response, sent: 0 }, TIMEOUT);
        }
        (0..self.listeners.len()).try_for_each(|index| self.accept(index))
    }

    /// Sleeps until the next event or deadline. Returns the IDs of the ready connections in ascending order.
    fn wait(&mut self) -> io::Result<Vec<u64>> {
        let waiting = self.connections.iter().filter_map(|(id, each)| Some((*id, each, each.interest()?)));
        let mut fds: Vec<_> = waiting.clone().map(|(_, each, interest)| PollFd::new(&each.stream, interest)).collect();
        fds.push(PollFd::new(&self.wake_stream, PollFlags::IN));
        let stop_index = fds.len();
        if !self.listeners.is_empty() {
            fds.push(PollFd::new(&self.stop, PollFlags::IN));
            fds.extend(self.listeners.iter().map(|listener| PollFd::new(listener, PollFlags::IN)));
        }
        let deadline = waiting.clone().map(|(_, each, _)| each.deadline).min();
        let timeout = deadline.and_then(|end| Timespec::try_from(end.saturating_duration_since(Instant::now())).ok());
        poll(&mut fds, timeout.as_ref())?;
        let ready = waiting.zip(&fds).filter(|(_, fd)| !fd.revents().is_empty()).map(|((id, ..), _)| id).collect();
        if fds.get(stop_index).is_some_and(|fd| !fd.revents().is_empty()) {
            self.listeners.clear();
        }
        Ok(ready)
    }

    fn accept(&mut self, index: usize) -> io::Result<()> {
        for _ in 0..ACCEPT_BATCH {
            let stream = match self.listeners[index].accept() {
                Ok((stream, _)) => stream,
                // EINVAL: the listener was shut down, and the next iteration will see the stop request.
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::InvalidInput) => break,
                Err(error) => return Err(error),
            };
            if self.connections.len() == MAX_CONNECTIONS {
                let waiting = self.connections.iter().filter(|(_, each)| each.interest().is_some());
                // Connections that are sending a response are evicted last.
                let victim = waiting.min_by_key(|(_, each)| matches!(each.state, State::Writing { .. }));
                let Some((&id, _)) = victim else { continue };
                self.connections.remove(&id);
            }
            stream.set_nonblocking(true)?;
            let (state, deadline) = (State::Reading(Vec::new()), Instant::now() + REQUEST_TIMEOUT);
            self.connections.insert(self.next_id, Connection { stream, state, deadline });
            self.next_id += 1;
        }
        Ok(())
    }
}

impl Connection {
    /// Returns the poll event that the connection waits for, or `None` while a worker is processing its request.
    fn interest(&self) -> Option<PollFlags> {
        match self.state {
            State::Reading(_) | State::Lingering => Some(PollFlags::IN),
            State::Writing { .. } => Some(PollFlags::OUT),
            State::Processing => None,
        }
    }

    fn enter(&mut self, state: State, timeout: Duration) {
        (self.state, self.deadline) = (state, Instant::now() + timeout);
    }

    /// Does one read or write. Any error other than `WouldBlock` closes the connection.
    fn advance(&mut self, id: u64, jobs: &SyncSender<Job>) -> io::Result<()> {
        if let State::Writing { response, sent } = &mut self.state {
            *sent += self.stream.write(&response[*sent..])?;
            if *sent == response.len() {
                self.stream.shutdown(Shutdown::Write)?;
                self.enter(State::Lingering, LINGER);
            }
            return Ok(());
        }
        let mut buffer = [0; request::MAX_HEAD_BYTES];
        let count = self.stream.read(&mut buffer)?;
        if count == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let State::Reading(head) = &mut self.state else { return Ok(()) };
        head.extend_from_slice(&buffer[..count]);
        let refusal = match request::parse(head) {
            Ok(None) if head.len() < request::MAX_HEAD_BYTES => return Ok(()),
            Ok(None) => Refusal::TOO_LONG,
            Err(refusal) => refusal,
            Ok(Some(request)) => {
                let (peer, local) = (self.stream.peer_addr()?, self.stream.local_addr()?);
                self.enter(State::Processing, TIMEOUT);
                let job = Job { id, request, peer, local, deadline: self.deadline };
                return jobs.try_send(job).map_err(|_| ErrorKind::BrokenPipe.into());
            }
        };
        let response = answer::response(Err(refusal), head.starts_with(b"HEAD "));
        self.enter(State::Writing { response, sent: 0 }, TIMEOUT);
        Ok(())
    }
}
