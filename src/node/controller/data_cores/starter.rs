//! Starts data core threads, at startup or on a resize.
//!
//! A core starts in two steps. `prepare` spawns its thread and acquires its resources, which can fail. The thread then waits
//! until `launch` connects it to the mesh, which cannot fail.

use crate::listeners::Share;
use crate::log::last_words;
use crate::pinning::{self, Pinning};
use crate::start_error::StartError;
use coreslot_base::ids::CoreId;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_cores::acceptor::Acceptor;
use coreslot_cores::clock;
use coreslot_cores::commit::GroupCommit;
use coreslot_cores::data_core::{DataCore, Parts};
use coreslot_cores::wake::{self, Waker};
use coreslot_mesh::{Endpoint, Mesh};
use coreslot_plane::memory_limit::usage::SharedState;
use coreslot_plane::message::Message;
use coreslot_plane::message::reassign::InitialState;
use coreslot_plane::registry::Registry;
use coreslot_plane::{Plane, PlaneOptions};
use coreslot_ring::{Backend, Ring, RingOptions, Unavailable};
use coreslot_slot::owner::OwnerMap;
use coreslot_tls::Identity;
use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

/// The join handle of a data core.
pub type CoreThread = JoinHandle<Result<(), String>>;

/// The settings and resources common to all data cores.
pub struct CoreTemplate {
    /// The options of core 0, from which the other cores' options are derived.
    pub options: PlaneOptions,
    /// The command table.
    pub registry: &'static Registry,
    /// The node's TLS identity.
    pub identity: Identity,
    /// The socket limit per core.
    pub sockets: u32,
    /// The preferred I/O backend. All data cores must use the same backend, because they wake each other through it.
    pub backend: Backend,
    /// Whether to use epoll if io_uring cannot be set up at startup.
    pub may_fall_back: bool,
    /// Whether queues and buffers are tiny (`debug-tiny-io`).
    pub tiny_io: bool,
    /// The shared handle to the commit log.
    pub group_commit: Arc<GroupCommit>,
    /// The CPU assignment of the data cores.
    pub pinning: Pinning,
    /// Wakes the bus core.
    pub bus_waker: Waker,
    /// Receives the join handles of launched threads.
    pub threads: mpsc::Sender<CoreThread>,
}

/// Spawns threads and attaches them to the mesh.
pub struct Starter {
    template: CoreTemplate,
    pub(super) mesh: Mesh,
    /// The file descriptor of each spawned thread's I/O ring, indexed by core.
    pub(super) rings: Vec<RawFd>,
    /// Threads that are spawned but not launched yet.
    waiting: VecDeque<(CoreThread, Waker, mpsc::Sender<Launch>)>,
}

/// What a waiting thread needs to become a data core.
struct Launch {
    options: PlaneOptions,
    initial_state: InitialState,
    port: Endpoint<Message>,
    rings: Vec<RawFd>,
    share: Share,
}

impl Starter {
    /// Starts one data core per set of listening sockets in `shares`. Returns the starter, the bus core's mesh endpoint and the
    /// data cores' wakers.
    ///
    /// # Errors
    /// Fails if a resource cannot be acquired. The error names the resource.
    pub fn begin(
        template: CoreTemplate,
        shares: Vec<Share>,
        initial_state: impl Fn() -> InitialState,
    ) -> Result<(Starter, Endpoint<Message>, Vec<Waker>), StartError> {
        let capacity = if template.tiny_io { 1 } else { Threshold::MeshCapacity.get() };
        let (owners, mesh) = (template.options.owners.clone(), Mesh::new(capacity, clock::monotonic_ns));
        let mut starter = Starter { template, mesh, rings: Vec::new(), waiting: VecDeque::new() };
        match starter.prepare(shares.len()) {
            Err(cause) if starter.template.may_fall_back && cause.is::<Unavailable>() => {
                log::warn!("Using epoll: {cause}.");
                starter.template.backend = Backend::Epoll;
                starter.prepare(shares.len())?;
            }
            result => result?,
        }
        let mut ports = starter.mesh.begin(1 + shares.len());
        let bus_port = ports.remove(0);
        let pairs = ports.into_iter().zip(shares);
        let wakers = pairs.filter_map(|(port, share)| starter.launch(&owners, initial_state(), port, share)).collect();
        Ok((starter, bus_port, wakers))
    }

    /// Returns the backend in use.
    pub fn backend(&self) -> Backend {
        self.template.backend
    }

    pub(super) fn shared_state(&self) -> &SharedState {
        &self.template.options.common
    }

    /// Spawns threads until their total number is `cores`. On an error, discards the threads that this call spawned.
    pub(super) fn prepare(&mut self, cores: usize) -> Result<(), StartError> {
        let (threads, waiting) = (self.rings.len(), self.waiting.len());
        (threads..cores).try_for_each(|core| self.spawn(core, cores)).inspect_err(|_| {
            self.rings.truncate(threads);
            self.waiting.truncate(waiting);
        })
    }

    fn spawn(&mut self, core: usize, cores: usize) -> Result<(), StartError> {
        let CoreTemplate { registry, sockets, tiny_io, backend, .. } = self.template;
        let group_commit = self.template.group_commit.clone();
        let (cpu, identity) = (self.template.pinning.cpu_of(core), self.template.identity.clone());
        self.template.pinning.place_background_threads();
        let ((waker, wake_socket), bus_waker) = (wake::waker()?, self.template.bus_waker.try_clone()?);
        let (mut acceptor, own_waker) = (Acceptor::new()?, waker.try_clone()?);
        let ((ring_tx, ring_rx), (launch_tx, launch_rx)) = (mpsc::channel(), mpsc::channel());
        let builder = std::thread::Builder::new().name(format!("data-{core}")).stack_size(limits::SCRIPT_STACK);
        let thread = builder.spawn(move || {
            let _assignment = cpu.and_then(|cpu| pinning::pin(&format!("Data core {core}"), cpu.id));
            let sizes = if tiny_io { RingOptions::TINY } else { RingOptions::default() };
            let ring = match Ring::with_backend(backend, RingOptions { sockets, rings: cores, ..sizes }) {
                Ok(ring) => ring,
                Err(error) => return ring_tx.send(Err(error)).map_err(|error| error.to_string()),
            };
            let _ = ring_tx.send(Ok(ring.raw_fd()));
            let Ok(Launch { options, initial_state, port, rings, share }) = launch_rx.recv() else { return Ok(()) };
            acceptor.replace(share);
            let plane = Plane::with_state(options, registry, initial_state);
            let parts = Parts {
                plane,
                ring,
                group_commit,
                port,
                acceptor,
                rings,
                bus_waker,
                waker: own_waker,
                wake_socket,
                sockets,
                identity,
                tiny_io,
            };
            if let Err(error) = DataCore::new(parts).run() {
                // Exit the process. Otherwise the other threads would wait for this one forever, and no replica would take over,
                // because the bus core would keep answering gossip.
                last_words(&format!("Data core {core} stopped: {error}. Exiting."));
                std::process::exit(1);
            }
            Ok(())
        })?;
        self.rings.push(ring_rx.recv()??);
        self.waiting.push_back((thread, waker, launch_tx));
        Ok(())
    }

    /// Turns the next waiting thread into a data core, and returns its waker.
    pub(super) fn launch(
        &mut self,
        owners: &OwnerMap,
        initial_state: InitialState,
        port: Endpoint<Message>,
        share: Share,
    ) -> Option<Waker> {
        let (core, cores) = (CoreId((self.rings.len() - self.waiting.len()) as u8), owners.cores().count());
        let (thread, waker, launch_tx) = self.waiting.pop_front()?;
        let first = self.template.options.clone();
        let seed = first.seed.wrapping_mul(2 * u64::from(core.0) + 1);
        let options = PlaneOptions { core, cores, owners: owners.clone(), seed, ..first };
        launch_tx.send(Launch { options, initial_state, port, rings: self.rings[..cores].to_vec(), share }).ok()?;
        self.template.threads.send(thread).ok()?;
        Some(waker)
    }
}
