//! Decision tables for the rules of failover, on hand-built views.
//!
//! A case is a list of *facts* that change a healthy, fully connected [`view_of`]:
//!
//! - `strict` or `offset=5` describes this node ([`set_own`]), which is node 0 unless there is a fact such as `me=3`.
//! - `34:failed` describes nodes 3 and 4 ([`set_node`]).
//! - `@epoch=2` is an input that the test reads.
//! - `>0:failed` takes effect between two steps of the test ([`Facts::advance`]).
//! - `-strict` removes one of the table's common facts.

mod candidate;
mod claims;
mod lease;
mod offsets;
mod orphans;
mod primary;
mod succession;
mod voter;

use super::Failover;
use crate::gossip::Bus;
use crate::lease::Lease;
use crate::nodes::{Link, NodeIx, ShardId};
use crate::now::Now;
use crate::position::{Report, Term};
use crate::slots::bits_of;
use crate::stats::MessageKind;
use crate::testing::{at, bus_of, view_of};
use crate::view::View;
use crate::view::dataset::DataStatus;
use crate::view::tenure::Files;
use crate::wire::{Body, Extras, Header, Terms};
use crate::{Action, LinkId};
use coreslot_contract::topology::{Direction, NodeFlags};
use coreslot_slot::Slot;
use std::fmt::Debug;

const NOW: Now = Now { unix_ms: 1_000_000, mono_ms: 1_000_000 };

fn after(ms: u64) -> Now {
    at(NOW.mono_ms + ms)
}

fn ago(ms: u64) -> Now {
    at(NOW.mono_ms - ms)
}

fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

fn digits(text: &str) -> impl Iterator<Item = u16> {
    text.bytes().map(|digit| (digit - b'0').into())
}

struct Facts(Vec<(&'static str, &'static str)>);

impl Facts {
    fn parse(common: &'static str, case: &'static str) -> Facts {
        let mut facts = Vec::new();
        for word in common.split_whitespace().chain(case.split_whitespace()) {
            match word.strip_prefix('-') {
                Some(removed) => _ = facts.remove(facts.iter().position(|(name, _)| *name == removed).unwrap()),
                None => facts.push(word.split_once('=').unwrap_or((word, "0"))),
            }
        }
        Facts(facts)
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|fact| fact.0 == name).map(|fact| fact.1)
    }

    fn has(&self, name: &str) -> bool {
        self.text(name).is_some()
    }

    fn get(&self, name: &str) -> u64 {
        self.text(name).map_or(0, |text| text.parse().unwrap())
    }

    fn node(&self, name: &str) -> NodeIx {
        NodeIx(self.get(name) as u16)
    }

    fn now(&self) -> Now {
        after(self.get("@after"))
    }

    /// Returns a header of node `@from`.
    fn header(&self, view: &View) -> Header {
        let sender = self.node("@from");
        let mut header = view_of(sender.0).packet(Body::AuthRequest).header;
        header.current_epoch = view.epochs().current() - u64::from(self.has("@delayed"));
        header.config_epoch = self.get("@epoch");
        header.offset = self.get("@offset");
        header.down = self.has("@down");
        header.message_flags.force_ack = self.has("@forced");
        header.extras =
            Some(Extras { terms: view.nodes[sender].terms(), stamp: self.get("@stamp"), ..Extras::default() });
        if let Some(slots) = self.text("@slots") {
            *header.slots = bits_of(digits(slots).map(slot));
        }
        if self.has("@follows") {
            header.replicaof = Some(view.nodes[self.node("@follows")].id);
        }
        header
    }

    fn view(&self) -> View {
        let mut view = view_of(self.node("me").0);
        view.options_mut().require_full_coverage = false;
        view.evaluate(at(0));
        view.evaluate(NOW);
        view.own.clock = Some(NOW);
        view.replication.primary_silent_ms = Some(0);
        for ix in view.peers() {
            let node = &mut view.nodes[ix];
            node.link = Some(Link { pongs: 1, ..Link::new(LinkId(ix.0.into()), NOW) });
            node.lease.terms = Some(Terms { lease_ms: 3000, ..Terms::default() });
        }
        self.apply(&mut view);
        view.pending = Default::default();
        view
    }

    fn apply(&self, view: &mut View) {
        for (name, value) in self.0.iter().filter(|(name, _)| !name.starts_with(['@', '>'])) {
            let value = value.parse().unwrap();
            match name.split_once(':') {
                Some((nodes, name)) => digits(nodes).for_each(|ix| set_node(view, NodeIx(ix), name, value)),
                None => set_own(view, name, value),
            }
        }
    }

    /// Applies the facts that start with `>`, and discards the side effects so far.
    fn advance(&self, view: &mut View) {
        Facts(self.0.iter().filter_map(|(name, value)| Some((name.strip_prefix('>')?, *value))).collect()).apply(view);
        view.pending = Default::default();
    }
}

fn set_own(view: &mut View, name: &str, value: u64) {
    match name {
        "me" => {}
        "ack_replicas" => view.options_mut().ack_replicas = 1,
        "any_age" => view.options_mut().replica_validity_factor = 0,
        "barrier" => view.options_mut().migration_barrier = value as usize,
        "lease" => view.options_mut().lease_time_ms = value,
        "no_failover" => view.options_mut().replica_no_failover = true,
        "no_migration" => view.options_mut().allow_replica_migration = false,
        "slow_detection" => view.options_mut().fast_failure_detection = false,
        "slow_failover" => view.options_mut().fast_failover = false,
        "current" => _ = view.raise_current_epoch(value),
        "running" => view.track_dataset(),
        "wait" => view.dataset.startup_wait_ms = Some(value),
        "may_lead" => view.own.may_lead = true,
        "followed" => view.own.followed_at = Some(ago(value)),
        "forced" => view.own.force_ack = true,
        "manual" => view.own.in_manual_failover = true,
        "strict" => view.own.is_strict = true,
        "lapses" => view.own.lapses = true,
        "lapsed" => view.state.has_lapsed = true,
        "rejoining" => _ = view.state.rejoin(NOW),
        "mixed" => _ = view.set_foreign_nodes(1),
        "link_up" => view.replication.link_up = true,
        "no_data" => view.replication.data_missing = true,
        "no_stream" => view.replication.primary_silent_ms = None,
        "offset" => view.replication.offset = value,
        "paused" => view.replication.writes_paused = true,
        "released" => view.slots.set_claimed(slot(value as u16), false),
        "saved" => view.record_files(Files::Saved),
        "stale" => view.record_files(Files::Stale),
        "stopping" => view.set_data_status(DataStatus { is_stopping: true, ..DataStatus::default() }),
        _ => panic!("unknown fact {name}"),
    }
}

fn set_node(view: &mut View, ix: NodeIx, name: &str, value: u64) {
    let node = &mut view.nodes[ix];
    match name {
        "announced" => node.sync.announced = Some(value),
        "replied" => node.sync.replied = Some(value),
        "missed_restart" => node.sync.missed_restart = true,
        "answered" => node.reply.ping = 1,
        "crashed" => {
            node.link = None;
            node.crash.has_closed = true;
            node.dialing.refused = Some((3, NOW));
            node.dialing.failures = 3;
        }
        "down_for" => node.sync.down_ms = value,
        "polls" => node.report.get_or_insert_default().takes_polls = true,
        "timed_out" => node.sync.has_timed_out = true,
        "down" => node.reports_down = true,
        "demoted" => node.demoted_in = value,
        "disjoint" => node.disjoint_in = Some(value),
        "epoch" => _ = node.learn_epoch(value),
        "failed" => node.mark_failed(ago(value)),
        "recovered" => node.clear_failure(),
        "suspected" => node.mark_suspected(),
        "foreign" => (node.lease.terms, node.data_received) = (None, Some(NOW)),
        "heard" => node.data_received = Some(ago(value)),
        "silent" => node.ping_sent = Some(ago(value)),
        "inbound" => node.inbound_link = node.link,
        "unlinked" => node.link = None,
        "had_replicas" => _ = node.set_flag(NodeFlags::MIGRATE_TO, true),
        "no_address" => _ = node.set_flag(NodeFlags::NO_ADDRESS, true),
        "no_failover" => _ = node.set_flag(NodeFlags::NO_FAILOVER, true),
        "offset" => node.replication_offset = value,
        "promised" => node.lease.promised_until = after(value).mono_ms,
        "loading" => node.report.get_or_insert_default().is_loading = true,
        "term" => node.report.get_or_insert_default().term = Some(Term::elected(value)),
        "zone" => node.zone = value as u32,
        "voted" => view.open_ballot(ix, ago(value)),
        "successor" => view.successor = Some(node.id),
        "predecessor" => view.succeed(ix),
        "shard" => view.nodes[ix].shard = ShardId::Known(view.nodes[NodeIx(value as u16)].id),
        "follows" => view.set_replica_of(ix, NodeIx(value as u16)),
        "primary" => view.set_primary(ix),
        "detached" => _ = view.leave_primary(ix),
        "listed_under" => _ = view.nodes.set_replicaof(ix, Some(NodeIx(value as u16))),
        "empty" => view.slots.unassign_all_of(ix),
        "owns" => view.slots.assign(slot(value as u16), ix),
        "gave" => view.slots.arrive(slot(value as u16), ix),
        "source" => view.slots.open(slot(value as u16), Direction::Importing, ix),
        "target" => view.slots.open(slot(value as u16), Direction::Migrating, ix),
        _ => *flag(node.lease.terms.get_or_insert_default(), name) = true,
    }
}

fn flag<'a>(terms: &'a mut Terms, name: &str) -> &'a mut bool {
    match name {
        "arrivals" => &mut terms.has_arrivals,
        "candidate" => &mut terms.is_candidate,
        "confirms" => &mut terms.confirms,
        "eligible" => &mut terms.is_eligible,
        "fenced" => &mut terms.is_fenced,
        "lapses" => &mut terms.lapses,
        "spreads" => &mut terms.spreads_replicas,
        "stream" => &mut terms.has_stream,
        "strict" => &mut terms.is_strict,
        _ => panic!("unknown fact {name}"),
    }
}

/// Returns the numbers of the nodes that were sent a packet of this kind.
fn sent(view: &View, kind: MessageKind) -> String {
    let receiver = |action: &Action| match action {
        Action::Send(link, packet) if packet.body.kind() == kind => Some(link.0.to_string()),
        _ => None,
    };
    view.pending.outgoing.iter().filter_map(receiver).collect()
}

/// Checks a table. Each row has a result, and the comma-separated cases that must produce it. The common facts alone must
/// produce the first result.
#[track_caller]
fn check<E: Debug, T: Debug + PartialEq<E>>(
    common: &'static str,
    rows: &[(E, &'static str)],
    run: impl Fn(&mut View, &mut Bus, &Facts) -> T,
) {
    let cases = rows.iter().flat_map(|(expected, cases)| cases.split_terminator(',').map(move |case| (expected, case)));
    let mut failures = Vec::new();
    for (expected, case) in cases.chain([(&rows[0].0, "")]) {
        let facts = Facts::parse(common, case);
        let mut view = facts.view();
        let mut bus = bus_of(&view);
        let actual = run(&mut view, &mut bus, &facts);
        if actual != *expected {
            failures.push(format!("`{case}` gives {actual:?} instead of {expected:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
