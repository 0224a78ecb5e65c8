//! Combines the replies of a command's parts on its client's core.

use crate::Plane;
use crate::client::{Client, PendingReply};
use crate::cross_core::transaction::aborted;
use crate::message::hop::{HopBatch, HopCommand};
use crate::message::part::{Extras, Part, Steps};
use bumpalo::Bump;
use coreslot_command::spec::Combine;
use coreslot_resp::frame::integer;
use coreslot_resp::parse::Span;
use coreslot_resp::{Error, Reply};

/// How the reply to a step of [`Combine::Values`] begins.
const ONE_VALUE: &[u8] = b"*1\r\n";

/// The largest buffer that is kept for reuse, and the most that an idle core keeps.
const KEPT_BYTES: usize = 1024;
const KEPT_GATHERS: usize = 512;

/// A command or transaction that waits for parts.
#[derive(Default)]
struct Gather {
    combine: Option<Combine>,
    bytes: Vec<u8>,
    /// The reply of each step, and then the arguments for the command logs.
    spans: Vec<Span>,
    steps: usize,
    missing: usize,
    /// The total time of the parts, or `None` if one has not run.
    nanoseconds: Option<u64>,
    refusal: Option<Error>,
}

/// The commands that wait for parts. Their buffers are reused.
#[derive(Default)]
pub(super) struct Gathers {
    all: Vec<Gather>,
    free: Vec<u32>,
}

impl Gathers {
    /// Returns the number that the command's parts must carry.
    pub fn start(&mut self, args: &[&[u8]], combine: Option<Combine>, steps: usize) -> u32 {
        let number = self.free.pop().unwrap_or_else(|| {
            self.all.push(Gather::default());
            self.all.len() as u32 - 1
        });
        let gather = &mut self.all[number as usize];
        (gather.combine, gather.steps, gather.missing, gather.nanoseconds) = (combine, steps, steps, Some(0));
        gather.spans.resize(steps, Span { start: 0, len: 0 });
        for arg in args {
            gather.spans.push(Span { start: gather.bytes.len(), len: arg.len() });
            gather.bytes.extend_from_slice(arg);
        }
        number
    }

    fn release(&mut self, number: u32) {
        let gather = &mut self.all[number as usize];
        if gather.bytes.capacity() > KEPT_BYTES {
            *gather = Gather::default();
        }
        gather.bytes.clear();
        gather.spans.clear();
        self.free.push(number);
        if self.all.len() > KEPT_GATHERS && self.is_empty() {
            *self = Gathers::default();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.free.len() == self.all.len()
    }
}

impl Gather {
    /// Returns whether this was the last part. Keeps no reply for a client that is gone.
    #[inline]
    fn add(&mut self, part: &Part, steps: &Steps, replies: &[u8], is_wanted: bool) -> bool {
        if replies.is_empty() {
            (self.nanoseconds, self.refusal) = (None, self.refusal.take().or(part.refusal().cloned()));
        } else if !is_wanted {
            (self.combine, self.bytes) = (Some(Combine::Ok), Vec::new());
            self.spans.fill(Span { start: 0, len: 0 });
        } else {
            let mut start = self.bytes.len();
            self.bytes.extend_from_slice(replies);
            for (step, len) in steps.list[part.range()].iter().zip(&steps.replied[part.range()]) {
                self.spans[step.index as usize] = Span { start, len: *len };
                start += len;
            }
            self.nanoseconds =
                self.nanoseconds.map(|sum| sum + if part.nanoseconds > 0 { part.nanoseconds } else { steps.mean_ns });
        }
        self.missing -= part.steps.len();
        self.missing == 0
    }

    fn write(&self, reply: &mut Reply<'_>) {
        let replies = self.spans[..self.steps].iter().map(|span| span.of(&self.bytes));
        if let Some(error) = self.combine.and_then(|_| replies.clone().find(|reply| reply.starts_with(b"-"))) {
            return reply.raw(error);
        }
        match self.combine {
            Some(Combine::Ok) => reply.ok(),
            Some(Combine::Sum) => reply.int(replies.filter_map(integer).sum::<i64>()),
            Some(Combine::Values) | None => {
                reply.array(self.steps);
                replies.for_each(|step| reply.raw(&step[self.combine.map_or(0, |_| ONE_VALUE.len())..]));
            }
        }
    }
}

/// Appends the final reply, and records a command in the statistics. The owners have recorded the steps of a transaction.
fn finish(plane: &mut Plane, entry: &HopCommand, part: &Part, reply: &mut Vec<u8>) {
    let (gather, stats) = (&mut plane.splits.gathers.all[part.gather as usize], &mut plane.stats);
    let Some(nanoseconds) = gather.nanoseconds else {
        // Only a change of role cancels parts without giving a reason.
        let error = gather.refusal.take().unwrap_or(Error::ReadOnly);
        return reply.extend(refusal(plane, entry, &error, part.is_transaction));
    };
    let start = reply.len();
    reply.reserve(if gather.combine == Some(Combine::Ok) { 0 } else { gather.bytes.len() });
    gather.write(&mut Reply::new(reply, entry.proto));
    let reply = &reply[start..];
    if !part.is_transaction {
        let error = reply.strip_prefix(b"-").inspect(|text| stats.errors.replied(text));
        stats.count(entry.command, 1, nanoseconds, error.is_some());
        if stats.is_slow(nanoseconds / 1000) || stats.is_notable(reply.len()) {
            let args = Vec::from_iter(gather.spans[gather.steps..].iter().map(|span| span.of(&gather.bytes)));
            let (client, call) = (plane.clients.get(entry.client), (plane.registry.by_id(entry.command), &args[..]));
            stats.log_if_slow(client, call, nanoseconds / 1000, plane.now);
            stats.log_if_large(client, call, reply.len(), plane.now);
        }
    }
}

fn refusal(plane: &mut Plane, entry: &HopCommand, error: &Error, is_transaction: bool) -> Vec<u8> {
    // As in Redis, the errors of cluster routing are not wrapped.
    let is_routing = || ["TRYAGAIN", "CLUSTERDOWN"].iter().any(|code| error.to_string().starts_with(code));
    match is_transaction && !is_routing() {
        true => plane.stats.error_reply(&aborted(error)),
        false => plane.stats.rejection(entry.command, error),
    }
}

/// Takes the answered parts from a returned batch, and delivers the replies that they complete.
#[inline(never)]
pub(crate) fn collect(plane: &mut Plane, batch: &mut HopBatch, bump: &Bump) {
    let (mut spans, mut start, mut taken, mut combined) = (batch.spans.as_slice(), 0, 0, Vec::new());
    for (entry, end) in batch.commands.iter().zip(&batch.ends) {
        let own = spans.split_off(..entry.argc as usize).unwrap_or_default();
        let mut reply = &batch.replies[std::mem::replace(&mut start, *end)..*end];
        let Some(part) = batch.parts.get_mut(taken).filter(|_| entry.is_part()) else { continue };
        taken += 1;
        if part.is_transaction && !reply.is_empty() && (part.extras.is_some() || plane.stats.is_notable(reply.len())) {
            log_steps(
                plane,
                entry,
                part,
                &batch.steps,
                bump.alloc_slice_fill_iter(own.iter().map(|span| span.of(&batch.bytes))),
            );
        }
        if !part.is_whole() {
            let (gather, client) =
                (&mut plane.splits.gathers.all[part.gather as usize], plane.clients.get_mut(entry.client));
            if !gather.add(part, &batch.steps, reply, client.is_some()) {
                continue;
            }
            combined.clear();
            let is_next = |client: &&mut Client| {
                client.front == entry.number && matches!(client.queue.front(), Some(PendingReply::Waiting))
            };
            if let Some(client) = client.filter(is_next) {
                plane.output.replies.open(client);
                let mut output = std::mem::take(&mut plane.output.replies.bytes);
                finish(plane, entry, part, &mut output);
                plane.output.replies.bytes = output;
            } else {
                finish(plane, entry, part, &mut combined);
            }
            plane.splits.gathers.release(part.gather);
            reply = &combined;
        } else if let Some(Extras { refusal: Some(error), watches, .. }) = part.extras.as_deref_mut() {
            plane.unwatch(std::mem::take(watches).into_iter().map(|watch| (watch.db, watch.key)));
            combined = refusal(plane, entry, error, true);
            reply = &combined;
        }
        if let Some(client) = plane.clients.get_mut(entry.client) {
            plane.output.replies.deliver(client, entry.number, reply);
        }
    }
    batch.parts.drain(..taken);
}

/// Logs the commands of a transaction that were slow or have large replies.
fn log_steps(plane: &mut Plane, entry: &HopCommand, part: &Part, steps: &Steps, args: &[&[u8]]) {
    let mut slow = part.extras.iter().flat_map(|extras| &extras.slow).peekable();
    for ((step, args), replied) in part.calls(&steps.list, args).zip(&steps.replied[part.range()]) {
        let (client, call) = (plane.clients.get(entry.client), (plane.registry.by_id(step.command), args));
        if let Some((_, took)) = slow.next_if(|(index, _)| *index == step.index) {
            plane.stats.log_if_slow(client, call, *took, plane.now);
        }
        plane.stats.log_if_large(client.filter(|_| *replied > 0), call, *replied, plane.now);
    }
}
