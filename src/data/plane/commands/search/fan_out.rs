//! Sends the subrequests of one task, and follows their redirects until every slot is finished.
//!
//! Invariant: each unfinished slot belongs to exactly one subrequest. A failed subrequest contributes nothing, and its slots are asked for
//! again. The fan-out ends with all slots finished, or with an error.

use super::coverage::{Destination, destinations};
use super::job::Job;
use super::subrequest::{Report, Subject, Subrequest, Task, needs_password};
use crate::Plane;
use crate::catalogue::indexes::definition;
use crate::catalogue::{gossip, needs_all_shards};
use crate::client::session::Session;
use crate::cross_core::query::Next;
use crate::proxy::subrequests::Replies;
use crate::request::{Done, Flow, owned};
use coreslot_base::ids::ClientSlot;
use coreslot_base::simulation::SearchPath;
use coreslot_contract::topology::{NodeId, Topology};
use coreslot_resp::{Error, Proto, Reply, frame};
use coreslot_search::command::Context;
use coreslot_search::schema::Schema;
use coreslot_search::wire::{Reader, corrupt};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::rc::Rc;

/// The batches in a row that may finish nothing, before each has to wait for a tick.
const IMMEDIATE_RETRIES: u32 = 4;
/// The time without progress after which a fan-out fails.
pub(super) const PATIENCE_MS: u64 = 2000;
/// The errors that may end soon.
const TEMPORARY: [&[u8]; 5] = [b"-TRYAGAIN ", b"-CLUSTERDOWN ", b"-LOADING ", b"-MASTERDOWN ", b"-READONLY "];

/// A client's command.
pub(super) struct Order {
    pub subject: Subject,
    pub args: Vec<Vec<u8>>,
}

impl Order {
    /// Describes a command that is no query.
    pub fn about(schema: Option<&Schema>, session: &Session, args: &[&[u8]]) -> Rc<Order> {
        let (index, definition) = schema.map(|schema| (schema.name[..].into(), definition(schema))).unwrap_or_default();
        let (user, context) = (session.login.user.name.clone(), Context { dialect: 1, proto: session.proto, seed: 0 });
        Rc::new(Order { subject: Subject { user, index, definition, context }, args: owned(args) })
    }
}

/// Bytes, and the offset in them at which a node's result starts.
pub(super) type Part = (Vec<u8>, usize);

pub(super) struct FanOut {
    order: Rc<Order>,
    task: Task,
    pub job: Job,
    open: Vec<(Destination, SlotSet)>,
    /// The keys of unfinished slots that `parts` cover.
    seen: Vec<Box<[u8]>>,
    pub parts: Vec<Part>,
    /// The batches since the last progress, and the time of the first.
    stalled: Option<(u32, u64)>,
}

fn owners(slots: &SlotSet, topology: &Topology) -> Result<Vec<(Destination, SlotSet)>, Error> {
    let groups = destinations(slots, &SlotSet::default(), topology);
    Ok(groups.ok_or(Error::new("CLUSTERDOWN Hash slot not served"))?.into_iter().collect())
}

impl FanOut {
    /// Plans a task for the owners of all slots.
    pub fn new(order: Rc<Order>, task: Task, job: Job, topology: &Topology) -> Result<FanOut, Error> {
        let open = if matches!(task, Task::Adopt(_)) {
            gossip::peers(topology).map(|node| ((node, false), SlotSet::default())).collect()
        } else {
            owners(&Slot::all().collect(), topology)?
        };
        let is_asked = |id: NodeId| open.iter().any(|((node, _), _)| *node == id);
        if let Some(node) = topology.nodes.iter().find(|node| node.is_foreign && is_asked(node.id)) {
            return Err(Error::new(format!(
                "ERR Search needs coreslot on every primary, but {} runs another server: finish moving the cluster",
                node.endpoint
            )));
        }
        Ok(FanOut { order, task, job, open, seen: Vec::new(), parts: Vec::new(), stalled: None })
    }

    fn commands(&self) -> Vec<(NodeId, Vec<u8>)> {
        let command = |((node, is_asking), slots): &(Destination, SlotSet)| {
            let excluded = self.seen.iter().filter(|key| slots.has(Slot::of_key(key))).cloned().collect();
            let (subject, task) = (self.order.subject.clone(), self.task.clone());
            let subrequest =
                Subrequest { subject, task, slots: slots.clone(), is_asking: *is_asking, excluded }.encode();
            let mut args = Vec::from_iter(self.order.args.iter().map(Vec::as_slice));
            args[1] = &subrequest;
            let mut bytes = Vec::new();
            Reply::new(&mut bytes, Proto::Resp2).bulks(args);
            (*node, bytes)
        };
        self.open.iter().map(command).collect()
    }

    fn slots_left(&self) -> usize {
        self.open.iter().map(|(_, slots)| slots.len().max(1)).sum()
    }

    fn bytes(&self) -> usize {
        self.parts.iter().map(|(bytes, _)| bytes.len()).chain(self.seen.iter().map(|key| key.len())).sum()
    }

    /// Takes the replies to `commands`.
    fn absorb(&mut self, replies: Replies, topology: &Topology, now_ms: u64) -> Result<(), Error> {
        let before = self.slots_left();
        let mut failure = None;
        for ((destination, slots), reply) in std::mem::take(&mut self.open).into_iter().zip(replies) {
            if !reply.starts_with(b"-") {
                self.take_report(&slots, reply)?;
                continue;
            }
            let error = Error::new(String::from_utf8_lossy(reply[1..].trim_ascii_end()).into_owned());
            if reply.starts_with(b"-NOAUTH") {
                return Err(needs_password());
            }
            if !TEMPORARY.iter().any(|start| reply.starts_with(start)) {
                return Err(error);
            }
            failure = Some(error);
            // Only a task that covers slots can go to their new owners without asking one of them twice.
            match self.task {
                Task::Part(..) | Task::Delete => self.open.extend(owners(&slots, topology)?),
                _ => self.open.push((destination, slots)),
            }
        }
        let (batches, since) = self.stalled.filter(|_| self.slots_left() >= before).unwrap_or((0, now_ms));
        self.stalled = Some((batches + 1, since));
        if !self.open.is_empty() && batches >= IMMEDIATE_RETRIES && now_ms > since + PATIENCE_MS {
            return Err(failure.unwrap_or(Error::new("TRYAGAIN The nodes do not agree on the owner of a slot")));
        }
        Ok(())
    }

    fn take_report(&mut self, asked: &SlotSet, mut reply: Vec<u8>) -> Result<(), Error> {
        let reader = &mut Reader(frame::content(&reply).ok_or_else(corrupt)?);
        let Report { redirects, seen } = Report::read(reader)?;
        let mut left = asked.clone();
        for (destination, slots) in redirects {
            if !slots.without(&left).is_empty() {
                return Err(corrupt());
            }
            SearchPath::Redirected.reached();
            left = left.without(&slots);
            self.open.push((destination, slots));
        }
        self.seen.extend(seen);
        let (length, end) = (reader.0.len(), reply.len() - b"\r\n".len());
        reply.truncate(end);
        if length > 0 {
            self.parts.push((reply, end - length));
        }
        Ok(())
    }
}

/// Runs a fan-out, and then `next`, even if it has failed.
pub(super) fn run_fan_out(
    plane: &mut Plane,
    at: ClientSlot,
    mut fan_out: FanOut,
    next: Next<Result<FanOut, Error>>,
) -> Done {
    if fan_out.open.is_empty() {
        return next(plane, Ok(fan_out));
    }
    if plane.transacting(at) {
        return next(plane, Err(needs_all_shards()));
    }
    let Subject { index, definition: wanted, .. } = &fan_out.order.subject;
    let is_current = || plane.catalogue.indexes.find(index).is_some_and(|schema| definition(schema) == *wanted);
    if fan_out.stalled.is_some() && !matches!(fan_out.task, Task::Adopt(_)) && !is_current() {
        return next(plane, Err(Error::new("TRYAGAIN The index was dropped or altered during the search")));
    }
    let bytes = fan_out.bytes();
    if let Err(error) = fan_out.job.check_time(plane.options.clock) {
        return next(plane, Err(error));
    }
    fan_out.job.hold(bytes, &mut plane.clients[at], &mut plane.memory.clients);
    // Every other batch of a stalled fan-out is empty, and thus a pause.
    let is_pause = fan_out.stalled.is_some_and(|(batches, _)| batches > IMMEDIATE_RETRIES && batches % 2 == 1);
    let (commands, deadline_ms) = (if is_pause { Vec::new() } else { fan_out.commands() }, fan_out.job.deadline_ms());
    let resume: Next<Replies> = Box::new(move |plane, replies| {
        if is_pause {
            fan_out.stalled = fan_out.stalled.map(|(batches, since)| (batches + 1, since));
        } else if let Err(error) = fan_out.absorb(replies, &plane.topology, plane.now.mono_ns / 1_000_000) {
            return next(plane, Err(error));
        }
        run_fan_out(plane, at, fan_out, next)
    });
    let query = plane.cross_core.queries.expect(plane.clients[at].reference, resume);
    plane.with_relay(|relay| relay.send_subrequests((at, query), commands, deadline_ms));
    Ok(Flow::Wait)
}
