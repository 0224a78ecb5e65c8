//! Per-command profiling for COMMANDLOG, CLUSTER SLOT-STATS and HOTKEYS.
//!
//! The executing core records costs, and the client's core logs large requests and replies. With profiling off, the
//! overhead is one comparison with [`Profile::notable_reply`].

use crate::base::ids::ClientSlot;
use crate::base::limits::SLOTS;
use crate::data::command::hotkeys::{Order, Tracker};
use crate::data::command::slowlog::Kind;
use crate::data::plane::Plane;
use crate::data::plane::request::{Command, Request, command_keys};
use crate::resp::Error;
use crate::slot::Slot;

/// One core's profiling state.
#[derive(Default)]
pub(crate) struct Profile {
    /// Whether costs are recorded.
    pub is_on: bool,
    /// The minimum reply size at which a command is profiled.
    pub notable_reply: usize,
    /// Nanoseconds, request bytes and reply bytes per slot. Allocated lazily.
    pub slots: Vec<[u64; 3]>,
    pub hotkeys: Option<Box<Tracker>>,
}

/// Returns the RESP-encoded size of a command.
fn request_bytes(args: &[&[u8]]) -> u64 {
    let header = |number: usize| 4 + u64::from(number.checked_ilog10().unwrap_or(0));
    header(args.len()) + args.iter().map(|arg| header(arg.len()) + arg.len() as u64 + 2).sum::<u64>()
}

impl Plane {
    /// Recomputes what to profile from the settings and the current time.
    pub(crate) fn refresh_profile(&mut self) {
        let (profile, settings) = (&mut self.stats.profile, &self.settings);
        profile.hotkeys.iter_mut().for_each(|tracker| tracker.pass(self.now.unix_ms, self.options.cpu_clock));
        profile.is_on =
            settings.slot_stats.contains(&true) || profile.hotkeys.as_ref().is_some_and(|tracker| tracker.is_active);
        profile.notable_reply = if profile.is_on { 0 } else { settings.large_replies.from };
        self.stats.time_each_command = profile.is_on || (0..1000).contains(&settings.slowlog_log_slower_than);
    }

    /// Resets the statistics of slots that moved to other nodes.
    pub(crate) fn forget_costs_of_lost_slots(&mut self) {
        let mut slots = std::mem::take(&mut self.stats.profile.slots);
        Slot::all().zip(&mut slots).filter(|(slot, _)| !self.has_slot(*slot)).for_each(|(_, costs)| *costs = [0; 3]);
        self.stats.profile.slots = slots;
    }

    /// Profiles a command whose reply reached `notable_reply` bytes.
    #[cold]
    pub(crate) fn note_reply(&mut self, at: ClientSlot, request: &Request<'_>, began_ns: u64, bytes: usize) {
        let Some(command) = request.command else { return };
        self.note_cost(command, request.args, began_ns, bytes);
        self.log_if_large(at, command, request.args, bytes);
    }

    /// Logs a command if its reply is large.
    pub(crate) fn log_if_large(&mut self, at: ClientSlot, command: &Command, args: &[&[u8]], bytes: usize) {
        if bytes >= self.settings.large_replies.from {
            self.log_command(Kind::LargeReply, at, command, args, bytes as u64);
        }
    }

    /// Logs those of a client's requests that are large.
    #[cold]
    pub(crate) fn log_large_requests(&mut self, at: ClientSlot, requests: &[Request<'_>]) {
        for request in requests {
            let bytes = request_bytes(request.args);
            if let Some(command) = request.command.filter(|_| bytes >= self.settings.large_requests.from as u64) {
                self.log_command(Kind::LargeRequest, at, command, request.args, bytes);
            }
        }
    }

    /// Records a keyed command's cost since `began_ns`, if profiling is on.
    pub(crate) fn note_cost(&mut self, command: &Command, args: &[&[u8]], began_ns: u64, replied: usize) {
        let profile = &mut self.stats.profile;
        // A blocked command is counted when it is served.
        if !profile.is_on || replied == 0 {
            return;
        }
        let costs = [(self.options.clock)().saturating_sub(began_ns), request_bytes(args), replied as u64];
        let keys = command_keys(command, args);
        let Some(slot) = keys.first().map(|key| Slot::of_key(key)) else { return };
        if self.settings.slot_stats.contains(&true) {
            profile.slots.resize(SLOTS, [0; 3]);
            profile.slots[slot.index()].iter_mut().zip(costs).for_each(|(sum, cost)| *sum += cost);
        }
        if let Some(tracker) = profile.hotkeys.as_mut().filter(|tracker| tracker.is_active) {
            tracker.note(slot, &keys, [costs[0], costs[1] + costs[2]]);
        }
    }

    /// Returns this core's HOTKEYS summary, if any.
    pub(crate) fn report_hotkeys(&mut self) -> Option<Tracker> {
        self.refresh_profile();
        self.stats.profile.hotkeys.as_ref().map(|tracker| tracker.summary())
    }

    /// Handles HOTKEYS START, STOP and RESET. Returns whether there was anything to do.
    pub(crate) fn order_hotkeys(&mut self, order: &Order) -> Result<bool, Error> {
        self.refresh_profile();
        let refuse = |text: &'static str| Err(Error::new(text));
        let hotkeys = &mut self.stats.profile.hotkeys;
        match (order, hotkeys.as_mut().filter(|tracker| tracker.is_active)) {
            (Order::Start(_), Some(_)) => return refuse("ERR hotkey tracking session already in progress"),
            (Order::Reset, Some(_)) => return refuse("ERR hotkey tracking session in progress, stop tracking first"),
            (Order::Stop, None) => return Ok(false),
            (Order::Stop, Some(tracker)) => tracker.is_active = false,
            (Order::Start(plan), None) => {
                *hotkeys = Some(Tracker::new(plan.clone(), (self.options.cpu_clock)()).into())
            }
            (Order::Reset, None) => *hotkeys = None,
        }
        self.refresh_profile();
        Ok(true)
    }
}
