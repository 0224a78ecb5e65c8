//! The interface between the bus core's event loop and its event handler, the *controller*.

use crate::bus::links::LinkCommand;
use crate::bus::replica_links::StreamCommand;
use crate::wake::Waker;
use bytes::Bytes;
use coreslot_cluster::stats::MessageKind;
use coreslot_cluster::wire::{Packet, codec};
use coreslot_cluster::{LinkEnd, LinkId};
use coreslot_mesh as mesh;
use coreslot_plane::message::{Message, Notice, ThreadId};
use coreslot_replication as replication;
use coreslot_replication::apply_queue::QueuedFrame;
use std::time::Duration;

/// The output of the controller, in order.
#[derive(Default)]
pub struct Outgoing {
    /// Messages to other threads.
    pub messages: Vec<(ThreadId, Message)>,
    /// Cluster bus commands, each with the number of entries of `messages` that must be sent before it.
    pub(super) links: Vec<(usize, LinkCommand)>,
    /// Commands for replication connections.
    pub streams: Vec<StreamCommand>,
    /// The mesh links and wakers of newly started data cores.
    pub new_cores: Vec<(mesh::Link<Message>, Waker)>,
    /// How long to block after sending, for DEBUG SLEEP.
    pub sleep: Option<Duration>,
}

impl Outgoing {
    /// Adds a message to another thread.
    pub fn push(&mut self, message: (ThreadId, Message)) {
        self.messages.push(message);
    }

    /// Queues a cluster bus command, to be executed after the messages that are already queued.
    pub fn push_link(&mut self, command: LinkCommand) {
        self.links.push((self.messages.len(), command));
    }

    /// Queues bytes for a replication connection.
    pub fn send_stream(&mut self, link: replication::LinkId, bytes: impl Into<Bytes>) {
        self.streams.push(StreamCommand::Send(link, bytes.into()));
    }

    /// Queues a one-way message for a data core.
    pub fn notify(&mut self, core: ThreadId, notice: Notice) {
        self.push((core, Message::Notice(notice)));
    }
}

/// A signal that the node handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM.
    Terminate,
    /// SIGINT.
    Interrupt,
    /// SIGUSR1: reload the certificates and the ACL file.
    Reload,
}

/// The event handler of the bus core.
pub trait ControlPlane {
    /// Handles a message from a data core.
    fn message(&mut self, from: ThreadId, message: Message, outgoing: &mut Outgoing);
    /// Runs periodic work at 10 Hz. `loads` has the queued output bytes of each link.
    fn tick(&mut self, loads: &[(LinkId, usize)], outgoing: &mut Outgoing);
    /// Records how many bytes the `loads` of the next tick count more than once.
    #[doc(hidden)]
    fn links_share(&mut self, _bytes: usize) {}
    /// Returns the next deadline that cannot wait for a tick, in monotonic ms.
    fn alarm_at(&self) -> Option<u64>;
    /// Handles the expiry of the deadline that `alarm_at` returned.
    fn alarm(&mut self, outgoing: &mut Outgoing);
    /// Polls the background threads after a wakeup.
    fn woken(&mut self, outgoing: &mut Outgoing);
    /// Runs after every event. Flushes the server log, so that a log line precedes the effect that it explains.
    fn before_sending(&mut self, outgoing: &mut Outgoing);
    /// Runs after every event, once short messages have been written to the replication connections and before cluster bus
    /// packets are sent.
    fn streams_flushed(&mut self, _outgoing: &mut Outgoing) {}
    /// Returns whether further work is waiting for the data cores to apply replicated or migrated commands. Returns false if
    /// the only remaining step is to advance the replication offset.
    fn awaits_applies(&self) -> bool;
    /// Handles a new cluster bus link between `ip` and our address `local`.
    fn opened(&mut self, link: LinkId, ip: &str, local: &str, outgoing: &mut Outgoing);
    /// Handles a link that closed or failed to connect.
    fn closed(&mut self, link: LinkId, end: LinkEnd, outgoing: &mut Outgoing);
    /// Handles a link that was closed for exceeding its output limit.
    fn overfull(&mut self, link: LinkId, outgoing: &mut Outgoing);
    /// Handles a packet from the node at `ip`.
    fn received(&mut self, link: LinkId, packet: Packet, ip: &str, outgoing: &mut Outgoing);
    /// Handles a packet that could not be decoded.
    fn malformed(&mut self, kind: Option<MessageKind>, ip: &str, error: codec::Malformed);
    /// Handles an established outgoing replication connection.
    fn stream_opened(&mut self, link: replication::LinkId, outgoing: &mut Outgoing);
    /// Handles input on a replication connection.
    fn stream_received(&mut self, link: replication::LinkId, bytes: Bytes, outgoing: &mut Outgoing);
    /// Handles a frame of commands from a replication connection.
    fn stream_frame(&mut self, link: replication::LinkId, frame: QueuedFrame, outgoing: &mut Outgoing);
    /// Handles the completed write of `count` bytes to a replication connection.
    fn stream_sent(&mut self, link: replication::LinkId, count: usize, outgoing: &mut Outgoing);
    /// Records that `bytes` of the unsent output of a replication connection are now on disk.
    fn stream_spooled(&mut self, _link: replication::LinkId, _bytes: usize, _outgoing: &mut Outgoing) {}
    /// Handles a closed replication connection.
    fn stream_ended(&mut self, link: replication::LinkId, reason: &str, outgoing: &mut Outgoing);
    /// Handles a signal.
    fn signalled(&mut self, signal: Signal, outgoing: &mut Outgoing);
    /// Returns whether other threads may call these methods, one at a time. That requires the handler to share nothing that is not
    /// `Sync`, and to use no thread-local storage.
    #[doc(hidden)]
    fn is_portable(&self) -> bool {
        false
    }
    /// Returns what authenticates the bus links of a group. It is read at startup, and with each [`LinkCommand::Configure`].
    #[doc(hidden)]
    fn bus_secret(&self) -> Option<Vec<u8>> {
        None
    }
    /// Returns whether the event loop should exit.
    fn is_over(&self) -> bool;
}
