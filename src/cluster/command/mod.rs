//! Dispatch of the CLUSTER command. The data cores handle COUNTKEYSINSLOT and GETKEYSINSLOT.

mod admin;
mod help;
mod membership;
mod refusal;
mod setslot;
mod shards;
mod slots;
mod views;

use super::migration::Migration;
use super::nodes::NodeIx;
use super::now::Now;
use super::view::View;
use super::{Action, Cluster};
use coreslot_base::number::parse_i64;
use coreslot_contract::topology::{NodeId, Transport};
use coreslot_resp::{Error, Reply};
use coreslot_slot::Slot;
use refusal::Refusal;
pub use refusal::awaits_confirmation;
pub use setslot::confirmation_timeout_ms;
use slots::Change;
use std::borrow::Cow;

/// Inputs from the data plane. [`Query::of`] determines which key count the caller must collect for a command.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The local address of the client connection, or empty. It is reported as this node's address until the real one is known.
    pub reached: String,
    /// Whether the client uses TLS, which selects the ports to report.
    pub tls: bool,
    /// The number of keys on this node.
    pub keys: u64,
    /// The number of keys in the slot given by [`Query::KeysInSlot`].
    pub keys_in_slot: u64,
    /// This node's replication offset: bytes sent by a primary, or received by a replica.
    pub replication_offset: u64,
}

impl Facts {
    fn transport(&self) -> Transport {
        Transport { tls: self.tls, ipv6: self.reached.contains(':') }
    }
}

/// The [`Facts`] that a command requires in addition to the replication offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// No key count is needed.
    Nothing,
    /// The number of keys on the node.
    Keys,
    /// The number of keys in this slot.
    KeysInSlot(Slot),
}

impl Query {
    /// Returns which key count the caller must collect before it executes the CLUSTER command `args`.
    pub fn of(args: &[&[u8]]) -> Query {
        let is =
            |index: usize, name: &str| args.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
        if is(1, "flushslots") || is(1, "reset") || is(1, "replicate") {
            return Query::Keys;
        }
        match args.get(2).map(|arg| parse_slot(arg)) {
            Some(Ok(slot)) if is(1, "setslot") && is(3, "node") => Query::KeysInSlot(slot),
            _ => Query::Nothing,
        }
    }
}

struct Call<'a> {
    args: &'a [&'a [u8]],
    now: Now,
    facts: Facts,
}

impl<'a> Call<'a> {
    fn parameters(&self) -> &'a [&'a [u8]] {
        &self.args[2..]
    }

    /// Returns whether parameter `index` is `keyword`, ignoring case.
    fn is(&self, index: usize, keyword: &str) -> bool {
        self.parameters().get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(keyword.as_bytes()))
    }
}

/// A subcommand's implementation. It validates its input before it changes any state.
#[derive(Clone, Copy)]
enum Handler {
    Read(fn(&View, &Call<'_>, &mut Reply<'_>) -> Result<(), Error>),
    /// Replies OK on success.
    Write(fn(&mut Cluster, &Call<'_>) -> Result<(), Error>),
    /// Assigns or unassigns slots, and replies OK on success.
    Slots(fn(&mut View, &Migration, &Call<'_>, Change) -> Result<(), Error>, Change),
    Info,
    BumpEpoch,
}

/// Name, arity and handler. The arity includes CLUSTER and the name; a negative arity is a minimum.
const SUBCOMMANDS: &[(&str, i32, Handler)] = &[
    ("addslots", -3, Handler::Slots(slots::list, Change::Add)),
    ("addslotsrange", -4, Handler::Slots(slots::ranges, Change::Add)),
    ("bumpepoch", 2, Handler::BumpEpoch),
    ("count-failure-reports", 3, Handler::Read(views::count_failure_reports)),
    ("delslots", -3, Handler::Slots(slots::list, Change::Delete)),
    ("delslotsrange", -4, Handler::Slots(slots::ranges, Change::Delete)),
    ("failover", -2, Handler::Write(membership::failover)),
    ("flushslots", 2, Handler::Write(|cluster, call| slots::flush(&mut cluster.view, &cluster.migration, call))),
    ("forget", 3, Handler::Write(membership::forget)),
    ("help", 2, Handler::Read(help::help)),
    ("info", 2, Handler::Info),
    ("keyslot", 3, Handler::Read(views::key_slot)),
    ("links", 2, Handler::Read(views::links)),
    ("meet", -4, Handler::Write(membership::meet)),
    ("myid", 2, Handler::Read(views::my_id)),
    ("myshardid", 2, Handler::Read(views::my_shard_id)),
    ("nodes", 2, Handler::Read(views::nodes)),
    ("replicas", 3, Handler::Read(views::replicas)),
    ("replicate", -3, Handler::Write(membership::replicate)),
    ("reset", -2, Handler::Write(admin::reset)),
    ("saveconfig", 2, Handler::Write(|cluster, call| admin::save_config(&mut cluster.view, call))),
    ("set-config-epoch", 3, Handler::Write(|cluster, call| admin::set_config_epoch(&mut cluster.view, call))),
    ("setslot", -4, Handler::Write(setslot::set_slot)),
    ("shards", 2, Handler::Read(shards::shards)),
    ("slaves", 3, Handler::Read(views::replicas)),
    ("slots", 2, Handler::Read(shards::slots)),
    ("voters", -3, Handler::Write(membership::voters)),
];

/// The subcommands that change slots or epochs. In a group, only elections do that.
const NOT_IN_GROUPS: [&str; 8] = [
    "addslots",
    "addslotsrange",
    "bumpepoch",
    "delslots",
    "delslotsrange",
    "flushslots",
    "set-config-epoch",
    "setslot",
];

impl Cluster {
    /// Executes a CLUSTER command. Send the reply only after the returned actions complete. Changes are rejected while nodes.conf
    /// is not writable.
    pub fn command(
        &mut self,
        args: &[&[u8]],
        now: Now,
        facts: Facts,
        reply: &mut Reply<'_>,
    ) -> Result<Vec<Action>, Error> {
        self.execute(&Call { args, now, facts }, reply)?;
        Ok(self.finish_command(now))
    }

    /// Atomically executes CLUSTER commands that need no [`Facts`], with one reply each.
    ///
    /// Before BUMPEPOCH can raise the epoch, this node's replicas must confirm that they know the current one. If that
    /// confirmation is missing and `may_wait` is set, executes no command and returns an error, so that the caller can retry.
    pub fn commands(
        &mut self,
        all: &[Vec<&[u8]>],
        now: Now,
        may_wait: bool,
        reply: &mut Reply<'_>,
    ) -> Result<Vec<Action>, Error> {
        let bumps = all.iter().any(|args| matches!(find(args), Ok(Handler::BumpEpoch)));
        if may_wait && bumps && !self.view.epochs().is_greatest(&self.view.nodes, self.view.me()) {
            self.view.check_next_epoch(now)?;
        }
        for args in all {
            if let Err(error) = self.execute(&Call { args, now, facts: Facts::default() }, reply) {
                reply.error(&error);
            }
        }
        Ok(self.finish_command(now))
    }

    fn execute(&mut self, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
        match find(call.args)? {
            _ if self.is_group()
                && NOT_IN_GROUPS.iter().any(|name| call.args[1].eq_ignore_ascii_case(name.as_bytes())) =>
            {
                Err(Refusal::InGroup.into())
            }
            Handler::Read(read) => read(&self.view, call, reply),
            Handler::Info => views::info(&self.view, &self.bus.stats, reply),
            _ if self.view.saves_fail() => Err(Refusal::NotSaved.into()),
            Handler::Write(write) => write(self, call).map(|()| reply.ok()),
            Handler::Slots(run, change) => run(&mut self.view, &self.migration, call, change).map(|()| reply.ok()),
            Handler::BumpEpoch => admin::bump_epoch(&mut self.view, call, reply),
        }
    }

    fn finish_command(&mut self, now: Now) -> Vec<Action> {
        // While nodes.conf cannot be saved, return no actions, so that read-only commands do not wait for another attempt to save
        // it. The next tick retries the save.
        if self.view.saves_fail() { Vec::new() } else { self.settle(now) }
    }
}

fn find(args: &[&[u8]]) -> Result<Handler, Error> {
    let name = args.get(1).ok_or(Error::Arity("cluster".into()))?;
    let found = SUBCOMMANDS.iter().find(|(known, ..)| name.eq_ignore_ascii_case(known.as_bytes()));
    let &(name, expected, handler) = found.ok_or_else(|| Refusal::UnknownSubcommand(format_arg_truncated(name)))?;
    let given = args.len() as i32;
    let fits = if expected >= 0 { given == expected } else { given >= -expected };
    if fits { Ok(handler) } else { Err(arity(name)) }
}

fn arity(subcommand: &str) -> Error {
    Error::Arity(Cow::Owned(format!("cluster|{subcommand}")))
}

fn find_node(view: &View, id: &[u8]) -> Result<NodeIx, Refusal> {
    NodeId::parse(id).and_then(|id| view.nodes.find(id)).ok_or_else(|| Refusal::UnknownNode(format_arg(id)))
}

fn parse_slot(arg: &[u8]) -> Result<Slot, Refusal> {
    let number = parse_i64(arg).and_then(|number| u16::try_from(number).ok());
    number.and_then(Slot::new).ok_or(Refusal::InvalidSlot)
}

/// Formats an argument for an error message, stopping at NUL as Redis does.
fn format_arg(arg: &[u8]) -> String {
    let end = arg.iter().position(|byte| *byte == 0).unwrap_or(arg.len());
    String::from_utf8_lossy(&arg[..end]).into_owned()
}

/// Formats at most 128 bytes of an argument for an error message.
fn format_arg_truncated(arg: &[u8]) -> String {
    format_arg(&arg[..arg.len().min(128)])
}

fn text_field(reply: &mut Reply<'_>, name: &str, value: &str) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn int_field(reply: &mut Reply<'_>, name: &str, value: u64) {
    reply.bulk(name.as_bytes());
    reply.int(value as i64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_as_in_redis() {
        let cases: [(&str, Option<i64>); 9] = [
            ("0", Some(0)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-0", None),
            ("01", None),
            ("+1", None),
            ("", None),
        ];
        for (text, number) in cases {
            assert_eq!(parse_i64(text.as_bytes()), number, "{text:?}");
        }
    }

    #[test]
    fn commands_query_only_required_key_counts() {
        let of = |line: &str| Query::of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        assert_eq!(of("CLUSTER RESET HARD"), Query::Keys);
        assert_eq!(of("cluster flushslots"), Query::Keys);
        assert_eq!(of("cluster setslot 7 NODE x"), Query::KeysInSlot(Slot::new(7).unwrap()));
        assert_eq!(of("cluster setslot 7 stable"), Query::Nothing);
        assert_eq!(of("cluster setslot x node x"), Query::Nothing);
        assert_eq!(of("cluster"), Query::Nothing);
    }

    #[test]
    fn subcommand_table_is_sorted() {
        assert!(SUBCOMMANDS.is_sorted_by_key(|(name, ..)| name));
    }
}
