//! Finds out whether a replica has won an election that its primary has not heard of.
//!
//! A winner can crash or stall between saving its promotion and announcing it. If the primary serves on, the late claim would
//! discard all those writes, so the primary takes a higher epoch first.
//!
//! **Invariant:** it does so only if the winner cannot be serving, because too many voters have not heard of it. Their
//! replies count only in a *final question*, which the winner can detect (`announcement.rs`).
//!
//! **Invariant:** a restarted primary serves only after its replicas or a quorum could have told it of a winner. Otherwise a
//! partition would have it accept writes for slots that it lost while it was down.
//!
//! **Invariant:** while enough voters are reachable to settle the question, a returning primary accepts and confirms no write until
//! it is settled. The fault sweep stops the winner at each step of an election.

use super::quiet::{QuietPeriod, RECENT_MS};
use crate::gossip::Bus;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::state::Hold;
use crate::view::View;
use coreslot_contract::topology::DownReason;

/// A replica that has not answered for this long is assumed to be stalled.
pub const STALLED_MS: u64 = 1000;
/// How long the replies to a final question are valid.
pub const FRESH_MS: u64 = RECENT_MS;
/// How long a returning primary waits for the outcome of an election that it cannot settle.
const MAX_HOLD_MS: u64 = 2500;
/// How long it tries to settle one. This covers the rejoin delay, and questions that further elections have invalidated.
const MAX_SETTLE_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
pub struct Doubt {
    /// The current epoch before the possible election.
    epoch: u64,
    asked: Option<Question>,
    quiet: Option<QuietPeriod>,
    /// Whether the question has outlasted an epoch, and so depends on the quiet period.
    is_carried_over: bool,
}

#[derive(Clone, Copy, Debug)]
struct Question {
    /// The current epoch in which it is valid.
    epoch: u64,
    /// The number of the last ping before it.
    after_ping: u64,
    at: Now,
    is_final: bool,
}

impl Question {
    fn new(view: &View, bus: &Bus, is_final: bool, now: Now) -> Question {
        Question { epoch: view.epochs().current(), after_ping: bus.links.last_ping(), at: now, is_final }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Unknown,
    NoWinner,
    /// A replica that does not answer may have won, but has not announced it.
    Unannounced,
}

impl Doubt {
    pub fn since(epoch: u64) -> Doubt {
        Doubt { epoch, asked: None, quiet: None, is_carried_over: false }
    }

    /// Returns whether this node has heard of any election since.
    pub fn has_cause(self, view: &View) -> bool {
        view.epochs().current() > self.epoch
    }

    /// Keeps the question valid through new epochs that cannot hide an election. Must be called on each tick, before `outcome`.
    pub fn carry_over(&mut self, view: &View, now: Now) {
        self.quiet = QuietPeriod::observe(self.quiet, view, now);
        let Some(asked) = &mut self.asked else { return };
        if self.quiet.is_some_and(|quiet| quiet.includes(asked.at)) {
            self.is_carried_over |= asked.epoch != view.epochs().current();
            asked.epoch = view.epochs().current();
        } else if std::mem::take(&mut self.is_carried_over) {
            // The epoch of an election can arrive before the reply that ends the period.
            self.asked = None;
        }
    }

    /// Asks the replicas and, if one is slow to answer, the voters.
    pub fn ask(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        let is_repeated = self.asked.is_some_and(|asked| asked.epoch == view.epochs().current());
        if !is_repeated {
            self.asked = Some(Question::new(view, bus, false, now));
        }
        let mut peers = Vec::from_iter(self.suspects(view));
        if is_repeated && !peers.is_empty() {
            // At first, a voter that has answered may soon hear of a winner.
            match self.asked.is_some_and(|asked| now.since(asked.at) <= MAX_HOLD_MS) {
                true => peers.extend(view.slots.owners()),
                false => peers.extend(self.silent_voters(view)),
            }
        }
        peers.into_iter().for_each(|peer| bus.ping_if_idle(view, peer, now));
    }

    pub fn outcome(self, view: &View, now: Now) -> Outcome {
        let silent = self.silent_voters(view).count();
        let has_quorum = view.slots.owners().count() - silent >= view.quorum();
        // A winner has raised the epoch of at least one node in each quorum.
        if self.suspects(view).next().is_none() || has_quorum && !self.has_cause(view) {
            return Outcome::NoWinner;
        }
        let cannot_serve = |replica: NodeIx| match silent + 1 < view.quorum() {
            // Only a reply shows that it runs: other packets may have waited out a partition.
            true => {
                let node = &view.nodes[replica];
                node.ping_sent.or(node.dialing.since).is_some_and(|since| now.since(since) > STALLED_MS)
            }
            false => silent == 0 && view.looks_crashed(replica),
        };
        if self.suspects(view).all(cannot_serve) { Outcome::Unannounced } else { Outcome::Unknown }
    }

    /// Handles [`Outcome::Unannounced`]. Asks the final question, and then takes an epoch above that of the winner. Returns
    /// whether it has done so.
    pub fn outbid(&mut self, view: &mut View, bus: &mut Bus, now: Now) -> bool {
        let Some(asked) = self.asked else { return false };
        if asked.is_final && now.since(asked.at) <= FRESH_MS {
            log::warn!("An unreachable replica may have won an election without announcing it: keeping the slots.");
            view.take_next_epoch();
            // The winner's data has a new term, and would otherwise outrank all later writes until it has resynchronized.
            view.begin_term_in_epoch();
            view.pending.config_changed();
            view.pending.announce = true;
            return true;
        }
        if now.since(asked.at) > STALLED_MS {
            view.raise_current_epoch(asked.epoch.saturating_add(u64::from(!asked.is_final)));
            view.pending.votes_requested();
            self.asked = Some(Question::new(view, bus, true, now));
        }
        self.ask(view, bus, now);
        false
    }

    /// Returns whether neither the replicas nor a quorum have replied since this node last heard of an election.
    fn is_unheard(self, view: &View) -> bool {
        let voters = view.slots.owners().count();
        if self.has_cause(view) {
            // The reply that reports an election can arrive without the UPDATE that names the winner.
            return self.suspects(view).next().is_some() && voters - self.silent_voters(view).count() < view.quorum();
        }
        let is_silent = |ix: NodeIx| ix != view.me() && view.nodes[ix].reply.ping == 0;
        view.nodes.replicas_of(view.me()).any(|(ix, _)| is_silent(ix))
            && voters - view.slots.owners().filter(|ix| is_silent(*ix)).count() < view.quorum()
    }

    fn has_replied(self, view: &View, node: &Node) -> bool {
        self.asked.is_some_and(|asked| asked.epoch == view.epochs().current() && node.reply.ping > asked.after_ping)
    }

    /// Returns the nodes of this shard that have not denied being elected.
    pub fn suspects(self, view: &View) -> impl Iterator<Item = NodeIx> {
        view.shard_members()
            .filter(move |ix| !self.has_replied(view, &view.nodes[*ix]) || view.nodes[*ix].reply.terms.is_candidate)
    }

    /// Returns the voters that may know of a winner. One that does sends UPDATE, on its own link.
    fn silent_voters(self, view: &View) -> impl Iterator<Item = NodeIx> {
        let is_silent = move |node: &Node| !self.has_replied(view, node) || node.inbound_link.is_none();
        view.slots.owners().filter(move |ix| *ix != view.me() && is_silent(&view.nodes[*ix]))
    }
}

/// The doubt of a primary that has restarted, was suspended or was cut off.
#[derive(Debug, Default)]
pub struct Absence {
    /// The current epoch at startup, or at the last tick without a doubt.
    epoch: u64,
    doubt: Option<Doubt>,
    /// Whether no node that would know of a successor has replied to this restarted primary.
    is_unheard: bool,
    /// Since when a quorum is reachable, and a replica may have won.
    contested_since: Option<Now>,
    /// Since when, during that time, nothing else has forbidden a higher epoch.
    settling_since: Option<Now>,
}

impl Absence {
    pub fn new(view: &View) -> Absence {
        // The voters may not have heard of the epoch that was taken for an import, and can elect a replica in it.
        let is_unannounced = view.slots.arrivals().next().is_some();
        Absence { epoch: view.epochs().current().saturating_sub(is_unannounced.into()), ..Absence::default() }
    }

    /// Like `new`, but resumes the doubt that nodes.conf records.
    pub fn at_startup(view: &View) -> Absence {
        Absence { doubt: view.tenure.open_election().map(Doubt::since), ..Absence::new(view) }
    }

    /// Returns the current epoch from before the absence, while its outcome is open.
    pub fn since(&self) -> Option<u64> {
        self.doubt.map(|doubt| doubt.epoch)
    }

    /// Keeps a returning primary from serving while a late claim could discard its writes.
    pub fn hold(&mut self, view: &mut View, now: Now) {
        // Only a reply clears a replica: its other packets may have waited out a partition.
        let is_contested =
            self.doubt.is_some_and(|doubt| doubt.has_cause(view) && doubt.suspects(view).next().is_some());
        let earlier = self.contested_since.filter(|_| view.state.down() != Some(DownReason::Minority));
        self.contested_since = is_contested.then(|| earlier.unwrap_or(now));
        self.settling_since = earlier.and(self.contested_since).and(self.settling_since);
        let is_open =
            self.contested_since.is_some_and(|since| now.since(since) <= MAX_HOLD_MS) || self.is_settling(view, now);
        let hold = if self.is_unheard { Some(Hold::NoReplies) } else { is_open.then_some(Hold::OpenElection) };
        view.pending.evaluate |= view.state.hold(hold);
    }

    /// Returns whether this primary is working towards a higher epoch.
    pub fn is_settling(&self, view: &View, now: Now) -> bool {
        self.settling_since.is_some() && self.can_settle(view, now)
    }

    /// Returns whether a replica may have won, and the reachable voters can still rule out its claim in time.
    pub fn can_settle(&self, view: &View, now: Now) -> bool {
        let is_unreachable = |voter: &NodeIx| view.nodes[*voter].silence_ms(now) > STALLED_MS;
        self.contested_since.is_some()
            && self.settling_since.is_none_or(|since| now.since(since) <= MAX_SETTLE_MS)
            && view.slots.owners().filter(is_unreachable).count() + 1 < view.quorum()
    }

    pub fn tick(&mut self, view: &mut View, bus: &mut Bus, may_outbid: bool, now: Now) {
        self.is_unheard = view.state.down() == Some(DownReason::Starting)
            && self.doubt.unwrap_or(Doubt::since(self.epoch)).is_unheard(view);
        let is_back = view.state.may_bump_epoch(view.options(), now) && !self.is_unheard;
        if !view.is_voter(view.me()) || is_back && self.doubt.is_none_or(|doubt| !doubt.has_cause(view)) {
            *self = Absence::new(view);
            return;
        }
        self.settling_since = may_outbid.then(|| self.settling_since.unwrap_or(now));
        let doubt = self.doubt.get_or_insert(Doubt::since(self.epoch));
        doubt.carry_over(view, now);
        // A lease ends the rejoin delay early. No newer claim is outstanding once every voter has answered.
        let is_confirmed = view.state.is_role_confirmed(view.options(), now) && doubt.silent_voters(view).count() == 0;
        match doubt.outcome(view, now) {
            Outcome::NoWinner if is_back => {}
            Outcome::Unannounced if (is_back || is_confirmed) && may_outbid => {
                if !doubt.outbid(view, bus, now) {
                    return;
                }
            }
            _ if doubt.has_cause(view) => return doubt.ask(view, bus, now),
            _ => return,
        }
        *self = Absence { epoch: view.epochs().current(), ..Absence::default() };
    }
}
