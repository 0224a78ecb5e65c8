//! The rollback in progress, and the record of earlier ones.

use super::shard::Shard;
use crate::config::Config;
use crate::rollback_files::{Demand, Janitor, Request, Survey, file_path};
use coreslot_cluster::now::Now;
use coreslot_slot::set::SlotSet;

/// What discards the writes.
pub enum Cause {
    FullSync,
    /// The deletion of the keys in slots that another node has taken without a migration.
    LostSlots(SlotSet),
}

/// What the controller does next. Each variant holds the time that names the file.
pub enum Step {
    Save(u64),
    /// End the save if it still runs, and discard the writes.
    Discard(u64, Cause),
}

enum Stage {
    /// Waiting for a survey with a higher number, which creates the folder.
    Preparing(u64),
    Saving,
    /// Waiting for a survey with a higher number, which applies the limits to the new file.
    Checking(u64),
    Failed(String),
}

struct Rollback {
    cause: Cause,
    stage: Stage,
    unix_ms: u64,
    deadline: u64,
}

#[derive(Default)]
pub struct Rollbacks {
    current: Option<Rollback>,
    shard: Shard,
    janitor: Option<Janitor>,
    /// The number of surveys requested, and the last result.
    requested: u64,
    survey: Survey,
    /// Whether the folder cannot have gained a file since the last request.
    is_surveyed: bool,
    /// The times of cancelled rollbacks, whose files the next survey deletes.
    cancelled: Vec<u64>,
    /// When the transfer of the last full sync began, in monotonic milliseconds.
    transfer_began: u64,
    count: u64,
    unsaved: u64,
    last_time: u64,
}

impl Rollbacks {
    pub fn shard(&mut self) -> &mut Shard {
        &mut self.shard
    }

    pub fn is_saving(&self) -> bool {
        self.current.is_some()
    }

    /// Returns whether the rollback in progress is for lost slots.
    pub fn is_for_slots(&self) -> bool {
        matches!(self.current, Some(Rollback { cause: Cause::LostSlots(_), .. }))
    }

    pub fn begin_transfer(&mut self, now_ms: u64) {
        self.transfer_began = now_ms;
    }

    /// Starts a rollback, with a file unless there is a `refusal`. A full sync waits for the file `timeout` ms longer than its
    /// transfer took. Lost slots can wait without limit, because nobody reads their keys.
    pub fn begin(&mut self, cause: Cause, refusal: Option<&str>, timeout: u64, now: Now) {
        let stage = refusal.map_or(Stage::Preparing(self.requested), |reason| Stage::Failed(reason.to_owned()));
        let deadline = match cause {
            Cause::FullSync => now.mono_ms + now.mono_ms.saturating_sub(self.transfer_began) + timeout,
            Cause::LostSlots(_) => u64::MAX,
        };
        self.current = Some(Rollback { cause, stage, unix_ms: now.unix_ms, deadline });
    }

    /// Ends a rollback that discards nothing.
    pub fn cancel(&mut self) -> Option<u64> {
        let rollback = self.take()?;
        if matches!(rollback.stage, Stage::Saving | Stage::Checking(_)) {
            self.cancelled.push(rollback.unix_ms);
        }
        Some(rollback.unix_ms)
    }

    fn take(&mut self) -> Option<Rollback> {
        self.is_surveyed &= self.current.is_none();
        self.current.take()
    }

    pub fn end_save(&mut self, result: Result<(), String>) {
        if let Some(rollback) = &mut self.current {
            rollback.stage = result.map_or_else(Stage::Failed, |()| Stage::Checking(self.requested));
        }
    }

    /// Advances the rollback. `has_save` returns whether its save is running or queued.
    pub fn poll(&mut self, config: &Config, has_save: impl Fn(u64) -> bool, now: Now) -> Option<Step> {
        const SHORT: &str = "the disk of 'dir' is nearly full";
        let rollback = self.current.as_mut()?;
        let path = file_path(config, rollback.unix_ms);
        let failure = match &rollback.stage {
            Stage::Failed(reason) => Some(reason.as_str()),
            Stage::Preparing(number) if self.survey.number > *number && self.survey.is_short => Some(SHORT),
            Stage::Preparing(number) if self.survey.number > *number => {
                rollback.stage = Stage::Saving;
                return Some(Step::Save(rollback.unix_ms));
            }
            Stage::Saving if self.survey.is_short => Some(SHORT),
            Stage::Saving if !has_save(rollback.unix_ms) => Some("its save was cancelled"),
            Stage::Checking(number) if self.survey.number > *number => {
                (!self.survey.files.contains(&path)).then_some("it exceeds rollback-max-size or the free disk space")
            }
            _ if now.mono_ms > rollback.deadline => Some("its save took too long (see repl-timeout)"),
            _ => return None,
        };
        let discards = match &rollback.cause {
            Cause::FullSync => "a full sync discards writes that the new primary lacks".to_owned(),
            Cause::LostSlots(slots) => {
                format!("the keys of {} slots are deleted, which another node took without a migration", slots.len())
            }
        };
        match failure {
            None => {
                log::warn!("Rollback: {discards}. The old data is kept in {}: load it on a spare node.", path.display())
            }
            Some(reason) => log::warn!("Rollback: {discards}. The old data is not kept: {reason}."),
        }
        self.count += 1;
        self.unsaved += u64::from(failure.is_some());
        self.last_time = now.unix_ms / 1000;
        self.take().map(|rollback| Step::Discard(rollback.unix_ms, rollback.cause))
    }

    /// Surveys the disk while it has rollback files, or spools for replicas. One survey is in flight at a time.
    pub fn watch_disk(&mut self, config: &Config, demand: Demand) {
        if let Some(survey) = self.janitor.as_ref().and_then(Janitor::poll) {
            // The rollback in progress reports the loss of its own file.
            let own = self.current.as_ref().map(|rollback| file_path(config, rollback.unix_ms));
            self.unsaved += survey.evicted.iter().filter(|path| Some(*path) != own.as_ref()).count() as u64;
            self.survey = survey;
        }
        if self.survey.number < self.requested {
            return;
        }
        if self.is_surveyed && self.current.is_none() && self.survey.files.is_empty() && demand.spooled == 0 {
            self.janitor = None;
            self.survey.lacks_room_to_save = false;
            return;
        }
        self.janitor = self.janitor.take().or_else(|| Janitor::start().ok());
        if let Some(janitor) = &self.janitor {
            let creates = matches!(self.current, Some(Rollback { stage: Stage::Preparing(_), .. }));
            self.requested += 1;
            self.is_surveyed = true;
            let cancelled = self.cancelled.drain(..).map(|time| file_path(config, time)).collect();
            janitor.request(Request::new(self.requested, config, creates, demand, cancelled));
        }
    }

    /// Returns whether the spools of full syncs take disk space that a save needs. Automatic saves and rewrites then wait.
    pub fn lacks_room_to_save(&self) -> bool {
        self.survey.lacks_room_to_save
    }

    pub fn reset_stats(&mut self) {
        self.count = 0;
        self.unsaved = 0;
    }

    /// Returns the fields for INFO replication.
    pub fn info(&self) -> String {
        let fields = [
            ("rollbacks", self.count),
            ("rollbacks_unsaved", self.unsaved),
            ("rollback_last_time", self.last_time),
            ("rollback_files", self.survey.files.len() as u64),
            ("rollback_bytes", self.survey.bytes),
        ];
        fields.map(|(name, value)| format!("{name}:{value}\r\n")).concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    /// Runs surveys until `is_done`.
    fn survey(rollbacks: &mut Rollbacks, config: &Config, mut is_done: impl FnMut(&mut Rollbacks) -> bool) {
        let idle = Demand { is_loading: true, spooled: 0, aof_base: 0, has_failed: false };
        let deadline = Instant::now() + Duration::from_secs(60);
        while !is_done(rollbacks) {
            assert!(Instant::now() < deadline, "{}", rollbacks.info());
            rollbacks.watch_disk(config, idle);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn only_the_file_of_a_cancelled_rollback_is_deleted() {
        let (folder, mut config) = (tempfile::tempdir().unwrap(), Config::default());
        config.load_text(format!("dir {:?}", folder.path()).as_bytes()).unwrap();
        let mut rollbacks = Rollbacks::default();
        for (unix_ms, is_cancelled) in [(1000, false), (2000, true)] {
            let now = Now { unix_ms, mono_ms: 0 };
            let has_step = |rollbacks: &mut Rollbacks| rollbacks.poll(&config, |_| true, now).is_some();
            rollbacks.begin(Cause::FullSync, None, 1, now);
            survey(&mut rollbacks, &config, has_step);
            std::fs::write(file_path(&config, unix_ms), "data").unwrap();
            rollbacks.end_save(Ok(()));
            if is_cancelled {
                assert_eq!(rollbacks.cancel(), Some(unix_ms));
            } else {
                survey(&mut rollbacks, &config, has_step);
            }
        }
        let requested = rollbacks.requested;
        survey(&mut rollbacks, &config, |rollbacks| rollbacks.survey.number > requested);
        assert_eq!([1000, 2000].map(|time| file_path(&config, time).exists()), [true, false]);
    }
}
