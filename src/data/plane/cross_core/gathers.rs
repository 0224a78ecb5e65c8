//! Combines the replies of a command's parts on its client's core.

use crate::message::part::{Part, Steps};
use coreslot_base::chain::Chain;
use coreslot_base::long_arguments::LongArguments;
use coreslot_command::spec::Combine;
use coreslot_resp::frame::integer;
use coreslot_resp::parse::Span;
use coreslot_resp::{Error, Proto, Reply};

/// How the reply to a step of [`Combine::Values`] begins.
pub(super) const ONE_VALUE: &[u8] = b"*1\r\n";

/// The largest buffer that is kept for reuse, and the most that an idle core keeps.
const KEPT_BYTES: usize = 1024;
const KEPT_GATHERS: usize = 512;

/// A command or transaction that waits for parts.
#[derive(Default)]
pub(super) struct Gather {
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
pub(crate) struct Gathers {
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

    #[inline]
    pub(super) fn get(&mut self, number: u32) -> &mut Gather {
        &mut self.all[number as usize]
    }

    pub(super) fn release(&mut self, number: u32) {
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
    pub fn add(&mut self, part: &Part, steps: &Steps, replies: &[u8], long: Option<Chain>, is_wanted: bool) -> bool {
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

    /// Returns the total time of the parts, or why they have not run.
    #[inline]
    pub fn outcome(&mut self) -> Result<u64, Error> {
        // Only a change of role cancels parts without giving a reason.
        self.nanoseconds.ok_or_else(|| self.refusal.take().unwrap_or(Error::ReadOnly))
    }

    /// Appends the combined reply to `out`, or returns it if it is long.
    #[inline]
    pub fn combine(&mut self, out: &mut Vec<u8>, proto: Proto) -> Option<Chain> {
        if !self.chains.is_empty() {
            return Some(self.join());
        }
        out.reserve(if self.combine == Some(Combine::Ok) { 0 } else { self.bytes.len() });
        self.write(&mut Reply::new(out, proto));
        None
    }

    /// Returns the arguments of the whole command.
    pub fn args(&self) -> Vec<&[u8]> {
        self.spans[self.steps..]
            .iter()
            .map(|span| self.long_arguments.read(&self.bytes, span.start, span.len))
            .collect()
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
