//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO. These update the session.
//! [`invalidation`](crate::push::invalidation) sends the messages.

use super::invalidation::{Invalidations, Recipients};
use crate::Plane;
use crate::client::session::Session;
use crate::client::tracking::{Caching, Mode, Redirect, TrackedCommands, Tracking};
use crate::message::Notice;
use crate::request::{Command, Done, Flow, Request, SessionHandler, StallReason};
use coreslot_base::ids::{ClientId, ClientSlot};
use coreslot_base::{limits, number};
use coreslot_resp::Error;
use coreslot_storage::origin::Origin;
use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

/// Handlers that run immediately on the client's core.
pub const HANDLERS: &[(&str, SessionHandler)] =
    &[("client|caching", caching), ("client|getredir", getredir), ("client|trackinginfo", tracking_info)];

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[("client|tracking", tracking)];

/// The arguments of CLIENT TRACKING.
#[derive(Default)]
struct TrackingArgs {
    redirect: Option<i64>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    prefixes: Vec<Box<[u8]>>,
}

impl TrackingArgs {
    fn parse(mut args: &[&[u8]]) -> Result<TrackingArgs, Error> {
        let mut wanted = TrackingArgs::default();
        while let [option, rest @ ..] = args {
            args = rest;
            match (option.to_ascii_lowercase().as_slice(), rest) {
                (b"redirect", [id, rest @ ..]) => {
                    if wanted.redirect.is_some() {
                        return Err(Error::new("ERR A client can only redirect to a single other client"));
                    }
                    wanted.redirect = Some(number::parse_i64(id).ok_or(Error::NotAnInteger)?).filter(|id| *id != 0);
                    args = rest;
                }
                (b"prefix", [prefix, rest @ ..]) => {
                    wanted.prefixes.push(Box::from(*prefix));
                    args = rest;
                }
                (b"bcast", _) => wanted.broadcast = true,
                (b"optin", _) => wanted.opt_in = true,
                (b"optout", _) => wanted.opt_out = true,
                (b"noloop", _) => wanted.no_loop = true,
                _ => return Err(Error::Syntax),
            }
        }
        Ok(wanted)
    }

    /// Validates the options against each other and the current mode. The errors and the order of the checks match Redis.
    fn check(&self, current: Option<&Tracking>) -> Result<(), Error> {
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err(Error::new("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        let mode = current.map(|tracking| &tracking.mode);
        if mode.is_some_and(|mode| matches!(mode, Mode::Broadcast(_)) != self.broadcast) {
            return Err(Error::new(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.",
            ));
        }
        if self.broadcast && (self.opt_in || self.opt_out) {
            return Err(Error::new("ERR OPTIN and OPTOUT are not compatible with BCAST"));
        }
        if self.opt_in && self.opt_out {
            return Err(Error::new("ERR You can't specify both OPTIN mode and OPTOUT mode"));
        }
        let switches = match mode {
            Some(Mode::Reads(TrackedCommands::OptIn(_))) => self.opt_out,
            Some(Mode::Reads(TrackedCommands::OptOut(_))) => self.opt_in,
            _ => false,
        };
        if switches {
            return Err(Error::new(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.",
            ));
        }
        self.check_prefixes(match mode {
            Some(Mode::Broadcast(prefixes)) => Some(prefixes),
            _ => None,
        })
    }

    /// Rejects overlapping prefixes.
    fn check_prefixes(&self, current: Option<&BTreeSet<Box<[u8]>>>) -> Result<(), Error> {
        let text = |prefix: &[u8]| String::from_utf8_lossy(prefix).into_owned();
        let refuse = |prefix: &[u8], what: &str, other: &[u8]| {
            let (prefix, other) = (text(prefix), text(other));
            Err(Error::new(format!(
                "ERR Prefix '{prefix}' overlaps with {what} prefix '{other}'. Prefixes for a single client must not overlap."
            )))
        };
        if current.map_or(0, BTreeSet::len) + self.prefixes.len() > limits::MAX_PREFIXES {
            return Err(Error::new("ERR too many prefixes"));
        }
        let conflict = first_overlap(&self.prefixes);
        for (index, prefix) in self.prefixes.iter().enumerate() {
            if let Some(other) = current.and_then(|current| overlapping(current, prefix)) {
                return refuse(prefix, "an existing", other);
            }
            if let Some((_, other)) = conflict.filter(|(first, _)| *first == index) {
                return refuse(prefix, "another provided", other);
            }
        }
        Ok(())
    }

    /// Returns the new mode. New broadcast prefixes are added to the prefixes in `current`.
    fn into_mode(self, current: Option<Mode>) -> Mode {
        let prefixes = self.prefixes.is_empty().then(Box::default).into_iter().chain(self.prefixes);
        match current {
            Some(Mode::Broadcast(current)) => Mode::Broadcast(prefixes.chain(current).collect()),
            _ if self.broadcast => Mode::Broadcast(prefixes.collect()),
            _ if self.opt_in => Mode::Reads(TrackedCommands::OptIn(Caching::Unset)),
            _ if self.opt_out => Mode::Reads(TrackedCommands::OptOut(Caching::Unset)),
            _ => Mode::Reads(TrackedCommands::Every),
        }
    }
}

/// Finds two prefixes that *overlap*, which means that one starts with the other. Returns the pair that Redis names in its error:
/// the index of the earliest prefix that has an overlap, and the first prefix that overlaps it.
fn first_overlap(prefixes: &[impl AsRef<[u8]>]) -> Option<(usize, &[u8])> {
    let mut sorted: Vec<(&[u8], usize)> = prefixes.iter().map(AsRef::as_ref).zip(0..).collect();
    sorted.sort_unstable();
    let (mut shortest, mut first) = (*sorted.first()?, usize::MAX);
    for &(prefix, index) in &sorted[1..] {
        match prefix.starts_with(shortest.0) {
            true => first = first.min(index).min(shortest.1),
            false => shortest = (prefix, index),
        }
    }
    let prefix = prefixes.get(first)?.as_ref();
    let mut later = prefixes[first + 1..].iter().map(AsRef::as_ref);
    Some((first, later.find(|other| other.starts_with(prefix) || prefix.starts_with(other))?))
}

/// Finds a member of `set` that overlaps with `prefix`. Apart from the empty prefix, which a bare BCAST adds unchecked, the
/// members do not overlap each other. It is therefore enough to check the two that are adjacent to `prefix` in sort order.
fn overlapping<'a>(set: &'a BTreeSet<Box<[u8]>>, prefix: &[u8]) -> Option<&'a [u8]> {
    let shorter =
        set.range::<[u8], _>((Unbounded, Included(prefix))).next_back().filter(|other| prefix.starts_with(other));
    let longer = set.range::<[u8], _>((Included(prefix), Unbounded)).next().filter(|other| other.starts_with(prefix));
    set.first().filter(|first| first.is_empty()).or(shorter).or(longer).map(|other| &**other)
}

fn tracking(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let wanted = TrackingArgs::parse(&request.args[3..])?;
    let on = request.args[2].eq_ignore_ascii_case(b"on");
    if !on && !request.args[2].eq_ignore_ascii_case(b"off") {
        return Err(Error::Syntax);
    }
    if on && plane.relocations.return_home(&mut plane.clients[at], plane.now.mono_ns) {
        return Ok(Flow::Retry(StallReason::Relocation));
    }
    let Some(id) = wanted.redirect else {
        return plane.with_listeners(at, |plane| plane.track(at, on.then_some(wanted), None));
    };
    redirect_to(plane, at, on.then_some(wanted), ClientId(id as u64))
}

/// Finds the redirect target and enables tracking. Retries if the target is moving between cores.
fn redirect_to(plane: &mut Plane, at: ClientSlot, wanted: Option<TrackingArgs>, id: ClientId) -> Done {
    // Unless the target is already moving to another core, pin it to its current core, so that the reference to it stays valid.
    let locate = move |plane: &mut Plane| {
        let client = plane.clients.find(id)?;
        let stays = !plane.is_relocating(client);
        plane.clients[client.index].affinity.is_pinned |= stays;
        Some(stays.then_some(Origin { core: plane.core(), client }))
    };
    plane.on_cores(at, plane.data_cores(), locate, move |plane, found| {
        match found.into_iter().flatten().reduce(Option::or) {
            Some(Some(to)) => {
                plane.with_listeners(at, |plane| plane.track(at, wanted, Some(Redirect { id, to, broken: false })))
            }
            Some(None) => redirect_to(plane, at, wanted, id),
            None => Err(Error::new("ERR The client ID you want redirect to does not exist")),
        }
    })
}

fn caching(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let Some(tracking) = plane.clients[at].session.tracking.as_deref_mut() else {
        return Err(Error::new(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let (caching, mode) = match (request.args[2].to_ascii_lowercase().as_slice(), &mut tracking.mode) {
        (b"yes", Mode::Reads(TrackedCommands::OptIn(caching))) => (Some(caching), ""),
        (b"no", Mode::Reads(TrackedCommands::OptOut(caching))) => (Some(caching), ""),
        (b"yes", _) => (None, "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."),
        (b"no", _) => (None, "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
        _ => return Err(Error::Syntax),
    };
    *caching.ok_or_else(|| Error::new(format!("ERR {mode}")))? = Caching::Next;
    plane.ok(at)
}

fn getredir(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let redirect = plane.clients[at].session.redirection();
    plane.respond(at, |reply| reply.int(redirect))
}

fn tracking_info(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let session = &plane.clients[at].session;
    let (flags, redirect) = (session.tracking_flags(), session.redirection());
    let prefixes: Vec<Box<[u8]>> = match session.tracking.as_deref() {
        Some(Tracking { mode: Mode::Broadcast(prefixes), .. }) => prefixes.iter().cloned().collect(),
        _ => Vec::new(),
    };
    let mut reply = plane.reply(at);
    reply.map(3);
    reply.field("flags").set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.field("redirect").int(redirect);
    reply.field("prefixes").bulks(prefixes);
    Ok(Flow::Done)
}

impl Session {
    /// Returns the redirect target's ID, 0 if there is no redirect, or -1 if tracking is off.
    pub fn redirection(&self) -> i64 {
        let redirect = |tracking: &Tracking| tracking.redirect.as_ref().map_or(0, |redirect| redirect.id.0 as i64);
        self.tracking.as_deref().map_or(-1, redirect)
    }

    fn tracking_flags(&self) -> Vec<&'static str> {
        let Some(tracking) = self.tracking.as_deref() else { return vec!["off"] };
        let mut flags = vec!["on"];
        match tracking.mode {
            Mode::Broadcast(_) => flags.push("bcast"),
            Mode::Reads(TrackedCommands::Every) => {}
            Mode::Reads(TrackedCommands::OptIn(caching)) => {
                flags.push("optin");
                flags.extend((caching != Caching::Unset).then_some("caching-yes"));
            }
            Mode::Reads(TrackedCommands::OptOut(caching)) => {
                flags.push("optout");
                flags.extend((caching != Caching::Unset).then_some("caching-no"));
            }
        }
        flags.extend(tracking.no_loop.then_some("noloop"));
        let broken = tracking.redirect.as_ref().is_some_and(|redirect| redirect.broken);
        flags.extend(broken.then_some("broken_redirect"));
        flags
    }

    /// Returns whether the current command's reads are tracked.
    pub(crate) fn tracks_reads(&self) -> bool {
        matches!(self.tracking.as_deref(), Some(Tracking { mode: Mode::Reads(choice), .. }) if choice.counts())
    }

    /// Returns the state of CLIENT CACHING, or `None` unless tracking is in OPTIN or OPTOUT mode.
    pub(crate) fn caching(&mut self) -> Option<&mut Caching> {
        if let Mode::Reads(choice) = &mut self.tracking.as_mut()?.mode { choice.caching() } else { None }
    }

    /// Updates the CLIENT CACHING state for a new command, because the setting applies to only one command or transaction.
    /// Returns the previous state, which the caller restores if the command must be retried.
    pub(crate) fn advance_caching(&mut self, command: Option<&Command>) -> Option<Caching> {
        let before = *self.caching()?;
        if self.multi.is_none() && !command.is_some_and(|command| command.spec.full_name().starts_with("client|")) {
            *self.caching()? = if before == Caching::Next { Caching::This } else { Caching::Unset };
        }
        Some(before)
    }
}

impl Plane {
    /// Disables tracking. The client's entries in the tracking tables remain until their keys change or the client disconnects.
    pub(crate) fn stop_tracking(&mut self, at: ClientSlot) {
        let Some(tracking) = self.push.invalidations.set_tracking(&mut self.clients[at], None) else { return };
        self.memory.trackers.stopped(self.clients[at].reference);
        if let Mode::Broadcast(_) = tracking.mode {
            let prefixes = self.push.invalidations.own_prefixes(&self.clients);
            self.outbox.broadcast(|| Notice::TrackPrefixes(prefixes.clone()));
            self.push.invalidations.set_prefixes(&mut self.stores, self.options.core, prefixes);
        }
    }

    /// Runs `work` on the tracking state, and sends the resulting messages.
    #[inline(never)]
    pub(crate) fn with_tracking(&mut self, work: impl FnOnce(&mut Invalidations, &mut Recipients<'_>)) {
        self.push.invalidations.set_script_caller(self.scripts.unanswered_client());
        let mut to = Recipients { clients: &mut self.clients, out: &mut self.output.replies, notices: Vec::new() };
        work(&mut self.push.invalidations, &mut to);
        for (core, notice) in to.notices {
            self.outbox.notify_first(core, notice);
        }
    }

    /// Collects the keys that a command of `origin` has changed. Tracking clients on this core that have read those keys are
    /// notified immediately, before they can observe a later write.
    #[cold]
    pub(crate) fn collect_invalidations(&mut self, origin: Option<Origin>) {
        if self.stores.has_changes() {
            self.push.invalidations.collect(&mut self.stores, origin);
            self.with_tracking(Invalidations::notify_local_readers);
        }
    }

    /// Sends the invalidations of this turn.
    #[inline(always)]
    pub(crate) fn flush_invalidations(&mut self) {
        if self.stores.has_changes() {
            self.push.invalidations.collect(&mut self.stores, None);
        }
        if self.push.invalidations.has_pending() {
            self.with_tracking(Invalidations::flush);
        }
    }

    /// Enables tracking, or disables it if `wanted` is `None`. When BCAST mode is enabled, the reply waits until every core has
    /// the new prefixes.
    fn track(&mut self, at: ClientSlot, wanted: Option<TrackingArgs>, redirect: Option<Redirect>) -> Done {
        let Some(wanted) = wanted else {
            self.stop_tracking(at);
            return self.ok(at);
        };
        let session = &mut self.clients[at].session;
        wanted.check(session.tracking.as_deref())?;
        let (no_loop, mode) = (wanted.no_loop, wanted.into_mode(session.tracking.take().map(|it| it.mode)));
        let broadcasts = matches!(mode, Mode::Broadcast(_));
        let tracking = Box::new(Tracking { mode, redirect, no_loop });
        self.push.invalidations.set_tracking(&mut self.clients[at], Some(tracking));
        self.replication.confirmations.mark_used();
        self.clients[at].hops.flags.may_have_partial_reply |= self.transacting(at);
        self.memory.trackers.started(self.clients[at].reference);
        if !broadcasts {
            self.reply(at).ok();
            let client = &mut self.clients[at];
            // The client expects no invalidation before this reply.
            let written = self.output.replies.bytes_of(client);
            if self.options.cores > 1 && (written > 0 || client.withheld.is_some()) {
                client.withheld.get_or_insert_default().pin(written);
            }
            return Ok(Flow::Done);
        }
        let prefixes = self.push.invalidations.own_prefixes(&self.clients);
        let core = self.core();
        self.update_cores(at, move |plane| {
            plane.push.invalidations.set_prefixes(&mut plane.stores, core, prefixes.clone())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::first_overlap;

    #[test]
    fn the_earliest_overlapping_pair_is_reported() {
        assert_eq!(first_overlap(&["a", "c", "b", "b", "a"]), Some((0, &b"a"[..])));
        assert_eq!(first_overlap(&["x", "ac", "ab", "acd", "a"]), Some((1, &b"acd"[..])));
        assert_eq!(first_overlap(&["ab", "ac", "b"]), None);
    }
}
