//! The proxy queues a transaction's commands locally. On EXEC, it sends them all at once to the node that owns their slot.
//!
//! WATCH is sent on a *link* (a connection from the proxy to that node) that no other client shares. If that link is lost or the
//! slot moves, the watched keys are treated as modified, so EXEC aborts.

use super::Relay;
use super::dispatch::{Plan, common_slot, plan};
use super::forwarder::{Forwarder, Kind, Sink, Target};
use super::links::{Expected, encode};
use crate::client::transaction::Transaction;
use crate::request::Flow;
use coreslot_base::ids::ClientSlot;
use coreslot_command::spec::flag;
use coreslot_resp::Error;
use coreslot_slot::Slot;

impl Relay<'_> {
    /// Forwards a transaction. Returns `None` if it is handled locally because it has no keys or was aborted.
    pub(super) fn forward_transaction(&mut self, forwarder: &mut Forwarder) -> Result<Option<Flow>, Error> {
        let at = forwarder.client.index;
        let Some(transaction) = self.clients[at].session.multi.as_deref().filter(|transaction| !transaction.broken)
        else {
            return Ok(None);
        };
        let Some(slot) = self.slot_of_transaction(transaction, forwarder.watch.map(|(slot, _)| slot))? else {
            return Ok(None);
        };
        let commands = self.clients[at].take_transaction().map(|transaction| transaction.commands);
        let (target, kind) = match forwarder.watch.take() {
            None => (Target::Slot(slot), Kind::Write),
            Some((_, Some(link))) => (Target::Link(link), Kind::WatchedExec),
            Some((_, None)) => {
                self.unwatch_links(forwarder);
                let number = self.clients[at].reserve_reply();
                self.deliver(forwarder.client, number, self.clients[at].session.proto.null_array());
                return Ok(Some(Flow::Done));
            }
        };
        let (commands, text) = (commands.unwrap_or_default(), &mut forwarder.wave.text);
        let start = text.len();
        encode(text, &["MULTI"]);
        for (command, args) in commands.iter() {
            let args: Vec<&[u8]> = args.collect();
            match self.body_of_script(command, &args) {
                Some((name, body)) => encode(text, &[&[name, &body], &args[2..]].concat()),
                None => encode(text, &args),
            }
        }
        encode(text, &["EXEC"]);
        let number = self.clients[at].reserve_reply();
        self.call(forwarder, (start, 1 + commands.len() as u32), target, kind, Sink::Client(number));
        Ok(Some(Flow::Done))
    }

    fn slot_of_transaction(&self, transaction: &Transaction, watched: Option<Slot>) -> Result<Option<Slot>, Error> {
        let (mut slots, mut local_command) = (Vec::from_iter(watched), None);
        for (command, args) in transaction.commands.iter() {
            let args: Vec<&[u8]> = args.collect();
            let name = command.spec.full_name();
            match plan(command, &args)? {
                Plan::One(slot, _) => slots.push(slot),
                Plan::Split(_) => slots.extend(command.spec.keys_in(&args).into_iter().map(Slot::of_key)),
                Plan::Primaries(_, Kind::Read | Kind::Write) | Plan::Nodes(_, Kind::Write) | Plan::Scan => {
                    return Err(Error::new(format!("ERR '{name}' is for all nodes, and a transaction runs on one")));
                }
                _ if matches!(name, "ping" | "echo") => {}
                // This command must run locally: forwarding it would alter a shared link, or affect an unintended node.
                _ if matches!(command.spec.group(), "connection" | "cluster")
                    || command.spec.is(flag::ADMIN)
                    || name.ends_with("subscribe") =>
                {
                    local_command = Some(name);
                }
                _ => {}
            }
        }
        match (common_slot("exec", slots)?, local_command) {
            (Some(_), Some(name)) => {
                Err(Error::new(format!("ERR '{name}' can't be in a transaction with keys, which runs on their node")))
            }
            (slot, _) => Ok(slot),
        }
    }

    /// Removes a client's watches from the nodes to which its WATCH commands were forwarded.
    pub(crate) fn unwatch(&mut self, at: ClientSlot) {
        self.with_forwarder(at, Relay::unwatch_links);
    }

    fn unwatch_links(&mut self, forwarder: &mut Forwarder) {
        let (client, now) = (forwarder.client, self.now);
        let known = forwarder.watch.take().and_then(|(_, link)| link);
        for id in
            known.map_or_else(|| self.proxy.links.select(|link| link.identity.owner == Some(client)), |link| vec![link])
        {
            if let Some(link) = self.proxy.links.for_sending(id, now) {
                encode(&mut link.output, &["UNWATCH"]);
                link.expected.push_back(Expected { client, call: u64::MAX, skip: 0 });
            }
        }
    }
}
