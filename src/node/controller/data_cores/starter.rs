//! Starts the threads of data cores, with the node or later.
//!
//! A thread first gets all that the system can refuse, and waits. Then it is told its place among the others, which can't fail.

use crate::base::ids::CoreId;
use crate::base::limits;
use crate::cores::acceptor::Acceptor;
use crate::cores::clock;
use crate::cores::commit::GroupCommit;
use crate::cores::data_core::{DataCore, Parts};
use crate::cores::wake::{self, Waker};
use crate::data::plane::memory_limit::usage::SharedState;
use crate::data::plane::message::Message;
use crate::data::plane::message::reassign::Briefing;
use crate::data::plane::registry::Registry;
use crate::data::plane::{Plane, PlaneOptions};
use crate::mesh::{Endpoint, Mesh};
use crate::node::listeners::Share;
use crate::node::pinning::Pinning;
use crate::node::start_error::StartError;
use crate::ring::{Backend, Ring, RingOptions, Unavailable};
use crate::slot::owner::OwnerMap;
use crate::tls::Identity;
use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;

/// A data core's thread, and how it ended.
pub type CoreThread = JoinHandle<Result<(), String>>;

/// What all data cores are made of.
pub struct Blueprint {
    /// The options of the first.
    pub options: PlaneOptions,
    /// The commands there are.
    pub registry: &'static Registry,
    /// What the node shows over TLS.
    pub identity: Identity,
    /// How many sockets each can have.
    pub sockets: u32,
    /// The preferred I/O backend. All data cores use the same, because they wake each other through it.
    pub backend: Backend,
    /// Whether to use epoll if io_uring cannot be set up at startup.
    pub may_fall_back: bool,
    /// Whether queues and buffers are tiny (`debug-tiny-io`).
    pub tiny_io: bool,
    /// Where they commit their writes.
    pub group_commit: Arc<GroupCommit>,
    /// Their CPUs.
    pub pinning: Pinning,
    /// Wakes the bus core.
    pub bus_waker: Waker,
    /// Gets the threads that run, to wait for their end.
    pub threads: mpsc::Sender<CoreThread>,
}

/// See the module's header.
pub struct Starter {
    blueprint: Blueprint,
    pub(super) mesh: Mesh,
    /// The rings of all threads, in the order of their cores.
    pub(super) rings: Vec<RawFd>,
    /// The last of those threads, which wait.
    waiting: VecDeque<(CoreThread, Waker, mpsc::Sender<Place>)>,
}

/// A core's place among the others.
struct Place {
    options: PlaneOptions,
    briefing: Briefing,
    port: Endpoint<Message>,
    rings: Vec<RawFd>,
    share: Share,
}

impl Starter {
    /// Starts a data core for each share of the listeners. Returns the bus core's port, too, and what wakes each of them.
    ///
    /// # Errors
    /// Says what the system has refused.
    pub fn begin(
        blueprint: Blueprint,
        shares: Vec<Share>,
        briefing: impl Fn() -> Briefing,
    ) -> Result<(Starter, Endpoint<Message>, Vec<Waker>), StartError> {
        let capacity = if blueprint.tiny_io { 1 } else { limits::MESH_CAPACITY };
        let (owners, mesh) = (blueprint.options.owners.clone(), Mesh::new(capacity, clock::monotonic_ns));
        let mut starter = Starter { blueprint, mesh, rings: Vec::new(), waiting: VecDeque::new() };
        match starter.prepare(shares.len()) {
            Err(cause) if starter.blueprint.may_fall_back && cause.is::<Unavailable>() => {
                log::warn!("Using epoll: {cause}.");
                starter.blueprint.backend = Backend::Epoll;
                starter.prepare(shares.len())?;
            }
            result => result?,
        }
        let mut ports = starter.mesh.begin(1 + shares.len());
        let bus_port = ports.remove(0);
        let places = ports.into_iter().zip(shares);
        let wakers = places.filter_map(|(port, share)| starter.launch(&owners, briefing(), port, share)).collect();
        Ok((starter, bus_port, wakers))
    }

    /// Returns the backend in use.
    pub fn backend(&self) -> Backend {
        self.blueprint.backend
    }

    /// Returns what all cores share.
    pub(super) fn shared_state(&self) -> &SharedState {
        &self.blueprint.options.common
    }

    /// Sees to it that there are threads for so many cores. After an error there are those that were there before.
    pub(super) fn prepare(&mut self, cores: usize) -> Result<(), StartError> {
        let (threads, waiting) = (self.rings.len(), self.waiting.len());
        (threads..cores).try_for_each(|core| self.spawn(core, cores)).inspect_err(|_| {
            self.rings.truncate(threads);
            self.waiting.truncate(waiting);
        })
    }

    fn spawn(&mut self, core: usize, cores: usize) -> Result<(), StartError> {
        let Blueprint { registry, sockets, tiny_io, backend, .. } = self.blueprint;
        let group_commit = self.blueprint.group_commit.clone();
        let (cpu, identity) = (self.blueprint.pinning.cpu_of(core), self.blueprint.identity.clone());
        let ((waker, wake_socket), bus_waker) = (wake::waker()?, self.blueprint.bus_waker.try_clone()?);
        let mut doors = Acceptor::new()?;
        let ((tell_ring, told_ring), (tell_place, told_place)) = (mpsc::channel(), mpsc::channel());
        let builder = std::thread::Builder::new().name(format!("data-{core}")).stack_size(limits::SCRIPT_STACK);
        let thread = builder.spawn(move || {
            if let Some(cpu) = cpu.filter(|cpu| !core_affinity::set_for_current(*cpu)) {
                log::warn!(
                    "Data core {core} can't be pinned to CPU {}: this process may not do that. It runs unpinned.",
                    cpu.id
                );
            }
            let sizes = if tiny_io { RingOptions::TINY } else { RingOptions::default() };
            let ring = match Ring::with_backend(backend, RingOptions { sockets, rings: cores, ..sizes }) {
                Ok(ring) => ring,
                Err(error) => return tell_ring.send(Err(error)).map_err(|error| error.to_string()),
            };
            let _ = tell_ring.send(Ok(ring.raw_fd()));
            let Ok(Place { options, briefing, port, rings, share }) = told_place.recv() else { return Ok(()) };
            if let Err(error) = doors.replace(share) {
                log::warn!("Accepting client connections: {error}");
            }
            let plane = Plane::briefed(options, registry, briefing);
            let parts = Parts {
                plane,
                ring,
                group_commit,
                port,
                doors,
                rings,
                bus_waker,
                wake_socket,
                sockets,
                identity,
                tiny_io,
            };
            DataCore::new(parts).run().map_err(|error| format!("data core {core} stopped: {error}"))
        })?;
        self.rings.push(told_ring.recv()??);
        self.waiting.push_back((thread, waker, tell_place));
        Ok(())
    }

    /// Makes a data core of the next thread that waits. Returns what wakes it.
    pub(super) fn launch(
        &mut self,
        owners: &OwnerMap,
        briefing: Briefing,
        port: Endpoint<Message>,
        share: Share,
    ) -> Option<Waker> {
        let (core, cores) = (CoreId((self.rings.len() - self.waiting.len()) as u8), owners.cores().count());
        let (thread, waker, tell_place) = self.waiting.pop_front()?;
        let first = self.blueprint.options.clone();
        let options = PlaneOptions {
            core,
            cores,
            owners: owners.clone(),
            seed: first.seed.wrapping_mul(2 * u64::from(core.0) + 1),
            ..first
        };
        tell_place.send(Place { options, briefing, port, rings: self.rings[..cores].to_vec(), share }).ok()?;
        self.blueprint.threads.send(thread).ok()?;
        Some(waker)
    }
}
