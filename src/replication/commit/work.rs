//! Work that is deferred until the log is unlocked.

use super::{CommitLog, Progress, Work};

impl CommitLog {
    /// Returns the jobs and the sinks that no other thread has claimed.
    pub fn take_work(&mut self) -> Work {
        let mut work = Work::default();
        self.add_work(&mut work);
        work
    }

    /// Like [`take_work`](Self::take_work), but adds to `work`.
    #[inline]
    pub fn add_work(&mut self, work: &mut Work) {
        let replicas = self.followers.take_due(self.stream.end(), self.acks.is_due() && self.cut.is_none());
        replicas.chain(self.disk.take_due()).for_each(|sink| work.sinks.push(sink));
        for (from, to) in [(&mut self.unclaimed, &mut work.jobs), (&mut self.retired, &mut work.retired)] {
            while let Some(job) = from.pop() {
                to.push(job);
            }
        }
    }

    /// Returns what has changed for other threads since the last call.
    pub fn take_progress(&mut self) -> Progress {
        let (sent, written, mut committed) = (self.followers.committed(), self.disk.written(), None);
        while let Some(mark) = self.uncommitted.pop_front_if(|mark| mark.offset <= sent && mark.append <= written) {
            committed = Some(mark.position);
        }
        let is_reached = self.awaited.take_if(|position| *position <= self.sequenced).is_some();
        Progress {
            committed,
            wakes_bus: std::mem::take(&mut self.wakes_bus) || is_reached || self.has_unreported_miss(),
        }
    }

    /// Wakes the bus core once `position` is sequenced.
    pub fn wake_bus_at(&mut self, position: Option<u64>) {
        self.awaited = position;
    }
}
