//! Combines the replies of a command's parts on its client's core.

use crate::Plane;
use crate::client::{Client, PendingReply};
use crate::cross_core::transaction::aborted;
use crate::message::hop::{HopBatch, HopCommand, take_chain};
use crate::message::part::{Extras, Part, Steps};
use bumpalo::Bump;
use coreslot_base::chain::Chain;
use coreslot_base::long_arguments::LongArguments;
use coreslot_command::spec::Combine;
use coreslot_resp::frame::integer;
use coreslot_resp::parse::Span;
use coreslot_resp::{Error, Reply};

/// How the reply to a step of [`Combine::Values`] begins.
pub(super) const ONE_VALUE: &[u8] = b"*1\r\n";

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
    long_arguments: LongArguments,
    /// The long replies of parts.
    chains: Vec<Chain>,
    /// For each step that is in one of them, its index and length. Empty without chains.
    chained: Vec<Option<(usize, usize)>>,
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
    pub fn start(&mut self, args: &[&[u8]], source: &LongArguments, combine: Option<Combine>, steps: usize) -> u32 {
        let number = self.free.pop().unwrap_or_else(|| {
            self.all.push(Gather::default());
            self.all.len() as u32 - 1
        });
        let gather = &mut self.all[number as usize];
        (gather.combine, gather.steps, gather.missing, gather.nanoseconds) = (combine, steps, steps, Some(0));
        gather.spans.resize(steps, Span { start: 0, len: 0 });
        let Gather { spans, bytes, long_arguments, .. } = gather;
        spans.extend(args.iter().map(|arg| Span { start: long_arguments.write(bytes, arg, source), len: arg.len() }));
        number
    }

    fn release(&mut self, number: u32) {
        let gather = &mut self.all[number as usize];
        if gather.bytes.capacity() > KEPT_BYTES || !gather.chained.is_empty() || !gather.long_arguments.is_empty() {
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
    fn add(&mut self, part: &Part, steps: &Steps, replies: &[u8], long: Option<Chain>, is_wanted: bool) -> bool {
        if replies.is_empty() && long.is_none() {
            (self.nanoseconds, self.refusal) = (None, self.refusal.take().or(part.refusal().cloned()));
        } else if !is_wanted {
            (self.combine, self.bytes) = (Some(Combine::Ok), Vec::new());
            self.spans.fill(Span { start: 0, len: 0 });
            self.chains.clear();
        } else {
            let lengths = steps.list[part.range()].iter().zip(&steps.replied[part.range()]);
            if let Some(chain) = long {
                self.chained.resize(self.steps, None);
                lengths.for_each(|(step, len)| self.chained[step.index as usize] = Some((self.chains.len(), *len)));
                self.chains.push(chain);
            } else {
                let mut start = self.bytes.len();
                self.bytes.extend_from_slice(replies);
                for (step, len) in lengths {
                    self.spans[step.index as usize] = Span { start, len: *len };
                    start += len;
                }
            }
            self.nanoseconds =
                self.nanoseconds.map(|sum| sum + if part.nanoseconds > 0 { part.nanoseconds } else { steps.mean_ns });
        }
        self.missing -= part.steps.len();
        self.missing == 0
    }

    /// Like `write`, if a part has a long reply.
    #[cold]
    fn join(&mut self) -> Chain {
        let mut reply = Chain::from(format!("*{}\r\n", self.steps).into_bytes());
        for (span, chained) in self.spans.iter().zip(&self.chained) {
            let mut short = Chain::from(span.of(&self.bytes).to_vec());
            let (source, mut len) =
                chained.map_or((&mut short, span.len), |(index, len)| (&mut self.chains[index], len));
            if self.combine.is_some() {
                let mut head = Chain::default();
                if source.front().starts_with(b"-") {
                    source.move_front(len, &mut head);
                    return head.into_vec().into();
                }
                source.move_front(ONE_VALUE.len(), &mut head);
                len -= ONE_VALUE.len();
            }
            source.move_front(len, &mut reply);
        }
        reply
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

/// Appends the final reply, or returns it if it is long. Records a command in the statistics. The owners have recorded the steps of a transaction.
fn finish(plane: &mut Plane, entry: &HopCommand, part: &Part, reply: &mut Vec<u8>) -> Option<Chain> {
    let (gather, stats) = (&mut plane.splits.gathers.all[part.gather as usize], &mut plane.stats);
    let Some(nanoseconds) = gather.nanoseconds else {
        // Only a change of role cancels parts without giving a reason.
        let error = gather.refusal.take().unwrap_or(Error::ReadOnly);
        reply.extend(refusal(plane, entry, &error, part.is_transaction));
        return None;
    };
    let start = reply.len();
    let long = (!gather.chains.is_empty()).then(|| gather.join());
    if long.is_none() {
        reply.reserve(if gather.combine == Some(Combine::Ok) { 0 } else { gather.bytes.len() });
        gather.write(&mut Reply::new(reply, entry.proto));
    }
    let (reply, size) = long.as_ref().map_or((&reply[start..], reply.len() - start), |long| (long.front(), long.len()));
    if !part.is_transaction {
        let error = reply.strip_prefix(b"-").inspect(|text| stats.errors.replied(text));
        stats.count(entry.command, 1, nanoseconds, error.is_some());
        if stats.is_slow(nanoseconds / 1000) || stats.is_notable(size) {
            let args = Vec::from_iter(
                gather.spans[gather.steps..]
                    .iter()
                    .map(|span| gather.long_arguments.read(&gather.bytes, span.start, span.len)),
            );
            let (client, call) = (plane.clients.get(entry.client), (plane.registry.by_id(entry.command), &args[..]));
            stats.log_if_slow(client, call, nanoseconds / 1000, plane.now);
            stats.log_if_large(client, call, size, plane.now);
        }
    }
    long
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
    for (index, (entry, end)) in batch.commands.iter().zip(&batch.ends).enumerate() {
        let own = spans.split_off(..entry.argc as usize).unwrap_or_default();
        let mut reply = &batch.replies[std::mem::replace(&mut start, *end)..*end];
        let Some(part) = batch.parts.get_mut(taken).filter(|_| entry.is_part()) else { continue };
        taken += 1;
        let mut long = take_chain(&mut batch.chains, index);
        let size = long.as_ref().map_or(reply.len(), Chain::len);
        if part.is_transaction && size > 0 && (part.extras.is_some() || plane.stats.is_notable(size)) {
            log_steps(
                plane,
                entry,
                part,
                &batch.steps,
                bump.alloc_slice_fill_iter(
                    own.iter().map(|span| batch.long_arguments.read(&batch.bytes, span.start, span.len)),
                ),
            );
        }
        if !part.is_whole() {
            let (gather, client) =
                (&mut plane.splits.gathers.all[part.gather as usize], plane.clients.get_mut(entry.client));
            if !gather.add(part, &batch.steps, reply, long, client.is_some()) {
                continue;
            }
            combined.clear();
            let is_next = |client: &&mut Client| {
                client.front == entry.number && matches!(client.queue.front(), Some(PendingReply::Waiting))
            };
            if let Some(client) = client.filter(is_next) {
                plane.output.replies.open(client);
                let mut output = std::mem::take(&mut plane.output.replies.bytes);
                long = finish(plane, entry, part, &mut output);
                plane.output.replies.bytes = output;
            } else {
                long = finish(plane, entry, part, &mut combined);
            }
            plane.splits.gathers.release(part.gather);
            reply = &combined;
        } else if let Some(Extras { refusal: Some(error), watches, .. }) = part.extras.as_deref_mut() {
            plane.unwatch(std::mem::take(watches).into_iter().map(|watch| (watch.db, watch.key)));
            combined = refusal(plane, entry, error, true);
            reply = &combined;
        }
        if let Some(client) = plane.clients.get_mut(entry.client) {
            match long {
                Some(chain) => plane.output.replies.deliver_chain(client, entry.number, chain),
                None => plane.output.replies.deliver(client, entry.number, reply),
            }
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
