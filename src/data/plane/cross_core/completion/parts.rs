//! Completes the parts of [split](crate::cross_core::split) commands and transactions.

use super::Completion;
use crate::client::transaction::aborted;
use crate::client::{Client, PendingReply};
use crate::completion::{Issuer, Measures};
use crate::message::hop::HopCommand;
use crate::message::part::{Extras, Part, Steps};
use coreslot_base::chain::Chain;
use coreslot_resp::Error;

impl Completion<'_> {
    /// Takes the result of a part, and delivers the reply if that was the last.
    #[inline]
    pub(super) fn complete_part<'a>(
        &mut self,
        entry: &HopCommand,
        args: impl FnOnce() -> &'a [&'a [u8]],
        reply: &[u8],
        part: &mut Part,
        steps: &Steps,
    ) {
        let mut long = part.extras.as_mut().and_then(|extras| extras.long_reply.take()).map(|long| *long);
        let size = long.as_ref().map_or(reply.len(), Chain::len);
        if part.is_transaction && size > 0 && (part.extras.is_some() || self.stats.is_notable(size)) {
            self.complete_steps(entry, part, steps, args());
        }
        let mut combined = Vec::new();
        let mut reply = reply;
        if !part.is_whole() {
            let client = self.clients.get_mut(entry.client);
            if !self.gathers.get(part.gather).add(part, steps, reply, long, client.is_some()) {
                return;
            }
            let is_next = |client: &&mut Client| {
                client.front == entry.number && matches!(client.queue.front(), Some(PendingReply::Waiting))
            };
            if let Some(client) = client.filter(is_next) {
                // Write the reply in place, and then deliver an empty one.
                self.out.open(client);
                let mut output = std::mem::take(&mut self.out.bytes);
                long = self.combine(entry, part, &mut output);
                self.out.bytes = output;
            } else {
                long = self.combine(entry, part, &mut combined);
            }
            self.gathers.release(part.gather);
            reply = &combined;
        } else if let Some(Extras { refusal: Some(error), watches, .. }) = part.extras.as_deref_mut() {
            self.unwatch(std::mem::take(watches).into_iter().map(|watch| (watch.db, watch.key)));
            combined = self.refusal(entry, error, true);
            reply = &combined;
        }
        match (self.clients.get_mut(entry.client), long) {
            (Some(client), Some(chain)) => self.out.deliver_chain(client, entry.number, chain),
            (Some(client), None) => self.out.deliver(client, entry.number, reply),
            (None, _) => {}
        }
    }

    /// Appends the final reply, or returns it if it is long. Counts a command. The owners have counted the steps of a transaction.
    fn combine(&mut self, entry: &HopCommand, part: &Part, reply: &mut Vec<u8>) -> Option<Chain> {
        let gather = self.gathers.get(part.gather);
        let nanoseconds = match gather.outcome() {
            Ok(nanoseconds) => nanoseconds,
            Err(error) => {
                reply.extend(self.refusal(entry, &error, part.is_transaction));
                return None;
            }
        };
        let start = reply.len();
        let long = gather.combine(reply, entry.proto);
        if !part.is_transaction {
            let (front, size) =
                long.as_ref().map_or((&reply[start..], reply.len() - start), |it| (it.front(), it.len()));
            let error = front.strip_prefix(b"-").inspect(|text| self.stats.errors.replied(text));
            self.stats.count(entry.command, 1, nanoseconds, error.is_some());
            let measures = Measures::new(Some(nanoseconds / 1000), size);
            if self.stats.is_logged(measures) {
                let line = (self.registry.by_id(entry.command), &gather.args()[..]);
                self.stats.complete(Issuer::Client(self.clients.get(entry.client)), line, measures, self.now);
            }
        }
        long
    }

    fn refusal(&mut self, entry: &HopCommand, error: &Error, is_transaction: bool) -> Vec<u8> {
        if is_transaction {
            self.stats.error_reply(&aborted(error))
        } else {
            self.stats.rejection(entry.command, error)
        }
    }

    /// Logs the commands of a transaction that were slow or have large replies.
    fn complete_steps(&mut self, entry: &HopCommand, part: &Part, steps: &Steps, args: &[&[u8]]) {
        let mut slow = part.extras.iter().flat_map(|extras| &extras.slow).peekable();
        for ((step, args), replied) in part.calls(&steps.list, args).zip(&steps.replied[part.range()]) {
            let microseconds = slow.next_if(|(index, _)| *index == step.index).map(|(_, microseconds)| *microseconds);
            let (issuer, line) =
                (Issuer::Client(self.clients.get(entry.client)), (self.registry.by_id(step.command), args));
            self.stats.complete(issuer, line, Measures::new(microseconds, *replied), self.now);
        }
    }
}
