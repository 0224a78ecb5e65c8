//! Keeps the target up to date until the source's writes have stopped.

use super::copier::Copier;
use super::follower::{DbKey, Follower, batches};
use crate::tools::Result;
use crate::tools::cluster::capacity::Watch;
use crate::tools::cluster::compare::Comparison;
use crate::tools::progress::{POLL_INTERVAL, Progress, STEP_TIMEOUT, print, size};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeSet;
use std::io::BufRead;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// How long the source must be idle after the operator's confirmation.
const CONFIRMED_IDLE: Duration = Duration::from_secs(1);
/// The maximum number of differing keys that are kept for a second comparison. The import fails at this limit.
const MAX_SUSPECTS: usize = 1 << 20;
const COMPARE_BATCH: usize = 200;
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const NO_INPUT: &str = "standard input is closed: use --until-idle in scripts";

/// Keys that differed, with their databases.
type Suspects = BTreeSet<DbKey>;

/// Drives one follower per source primary, and compares the source with the target. An import by SCAN has no followers, so it
/// only compares.
pub struct Live<'a> {
    followers: Vec<Follower>,
    copier: &'a mut Copier,
    watch: &'a mut Watch,
    progress: Progress,
    caught_up: Instant,
}

impl<'a> Live<'a> {
    pub fn new(followers: Vec<Follower>, copier: &'a mut Copier, watch: &'a mut Watch) -> Live<'a> {
        Live { followers, copier, watch, progress: Progress::start(), caught_up: Instant::now() }
    }

    /// Applies writes up to the source's current offset. Returns the initial lag in bytes.
    pub fn catch_up(&mut self) -> Result<u64> {
        let goals = self.followers.iter().map(Follower::source_offset).collect::<Result<Vec<_>>>()?;
        let lag = |followers: &[Follower]| {
            followers.iter().zip(&goals).map(|(it, goal)| goal.saturating_sub(it.offset())).sum()
        };
        let (first, started, mut advanced): (u64, _, _) = (lag(&self.followers), Instant::now(), Instant::now());
        loop {
            let (before, mut has_more) = (lag(&self.followers), false);
            for follower in &mut self.followers {
                has_more |= follower.step(self.copier)?;
            }
            self.watch.poll()?;
            match lag(&self.followers) {
                0 => break,
                left if left < before || has_more => advanced = Instant::now(),
                _ if advanced.elapsed() > STEP_TIMEOUT => {
                    return Err("the source has stopped sending its writes".into());
                }
                _ => std::thread::sleep(POLL_INTERVAL / 10),
            }
            if started.elapsed() > CONFIRMED_IDLE {
                self.progress.report(&format!("lag: over {}, {} s", size(before), started.elapsed().as_secs()));
            }
        }
        self.caught_up = Instant::now();
        Ok(first)
    }

    /// Compares all keys. Returns those that still differ after catching up, possibly because of concurrent writes.
    pub fn compare_all(&mut self, comparison: &mut Comparison) -> Result<Suspects> {
        let mut suspects = Suspects::new();
        let count = comparison.walk(|comparison, db, keys| {
            let keys = comparison.differences(db, &keys)?;
            if !keys.is_empty() || self.caught_up.elapsed() > CHECK_INTERVAL {
                self.catch_up()?;
            }
            suspects.extend(comparison.differences(db, &keys)?.into_iter().map(|key| (db, key.to_vec())));
            match suspects.len() {
                ..MAX_SUSPECTS => Ok(()),
                _ => Err(format!("over {MAX_SUSPECTS} keys differ: import when the source has fewer writes")),
            }
        })?;
        print(match suspects.len() {
            0 => format!("compared {count} keys, value by value: all are equal"),
            left => format!(
                "compared {count} keys, value by value: {left} may be changing, and are compared again at the end"
            ),
        });
        Ok(suspects)
    }

    /// Copies the changes that the replication streams do not describe. The source's writes must have stopped.
    pub fn complete(&mut self, new_comparison: impl FnOnce() -> Result<Comparison>) -> Result {
        if self.followers.iter().any(Follower::has_seen_scripts) {
            print("looking for keys that scripts have changed");
            new_comparison()?.walk(|comparison, db, keys| {
                let keys = comparison.differences(db, &keys)?;
                self.followers.iter_mut().for_each(|follower| follower.copy_again(db, &keys));
                if keys.is_empty() { Ok(()) } else { self.catch_up().map(drop) }
            })?;
        }
        self.followers.iter().try_for_each(|follower| follower.copy_read_counters(self.copier))
    }

    /// Fails if one of the `suspects` still differs.
    pub fn compare_again(&mut self, comparison: &mut Comparison, suspects: Suspects) -> Result {
        for (db, keys) in batches(&suspects, COMPARE_BATCH) {
            self.catch_up()?;
            if let Some(key) = comparison.lasting_differences(db, keys)?.first() {
                return Err(format!("{key} differs from the source: make sure that nothing writes to either side"));
            }
        }
        Ok(())
    }

    /// Applies the source's writes until none has arrived for `idle`. If `idle` is `None`, waits for the operator's confirmation
    /// and then uses `CONFIRMED_IDLE`.
    pub fn wait_for_idle(&mut self, mut idle: Option<Duration>) -> Result {
        print(match idle {
            Some(idle) => {
                format!(
                    "the copy is in sync. Stop all writes to the source: the import finishes after {idle:?} without writes"
                )
            }
            None => "the copy is in sync. Stop all writes to the source, then type done and press Enter".into(),
        });
        let (answer, mut since) = (idle.is_none().then(read_confirmation), Instant::now());
        loop {
            match answer.as_ref().and_then(|answer| answer.try_recv().ok()) {
                Some(true) => (idle, since) = (Some(CONFIRMED_IDLE), Instant::now()),
                Some(false) => return Err(NO_INPUT.into()),
                None => {}
            }
            let (now, lag) = (Instant::now(), self.catch_up()?);
            let last_write = self.followers.iter().map(Follower::last_write).fold(since, Instant::max);
            if idle.is_some_and(|idle| now.checked_duration_since(last_write) >= Some(idle)) {
                return Ok(());
            }
            let (delay, quiet) = (now.elapsed().as_millis(), last_write.elapsed().as_secs());
            let next = if idle.is_some() { "" } else { "; type done when the writers have stopped" };
            self.progress.report(&format!("lag: {}, {delay} ms; no write for {quiet} s{next}", size(lag)));
            std::thread::sleep(POLL_INTERVAL.saturating_sub(now.elapsed()));
        }
    }
}

/// Fails if standard input has already ended, so that nobody can type `done`. Consumes nothing.
pub fn check_input() -> Result {
    let input = std::io::stdin();
    let is_ready = poll(&mut [PollFd::new(&input, PollFlags::IN)], Some(&Timespec::default())) == Ok(1);
    if is_ready && input.lock().fill_buf().unwrap_or_default().is_empty() { Err(NO_INPUT.into()) } else { Ok(()) }
}

/// Returns a channel that receives true when the operator types `done`, or false when standard input is closed.
fn read_confirmation() -> Receiver<bool> {
    let (sender, receiver) = channel();
    let is_done = |line: String| line.trim().eq_ignore_ascii_case("done");
    std::thread::spawn(move || sender.send(std::io::stdin().lines().map_while(std::io::Result::ok).any(is_done)));
    receiver
}
