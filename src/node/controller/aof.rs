//! The controller's work for the append-only log: hands what the cores logged to its writer, and has it rewritten.
//!
//! ```text
//! Off -- appendonly yes --> Waiting: a rewrite, whose end makes it On; what changes since its cut is in a temporary file
//! On  -- appendonly no  --> Off
//! ```

pub(super) mod state;

use crate::contract::log::{Audience, LogBatch, LogMark, LogPart};
use crate::contract::node_state::{Disk, DiskError};
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::BusCommand;
use crate::data::plane::message::{Message, Notice};
use crate::node::aof::writer::Event;
use crate::node::controller::rdb::state::{After, Purpose};
use crate::node::controller::requester::Requester;
use crate::node::controller::{Controller, FOR_SLOTS, seconds};
use crate::resp::Error;

impl Controller {
    /// Something is next in the one order of all cores.
    pub(crate) fn record(&mut self, batch: &LogBatch, outgoing: &mut Outgoing) {
        let stamps = self.config.flag("aof-timestamp-enabled");
        let mut start = 0;
        for part in &batch.parts {
            match *part {
                LogPart::Commands { db, to, end } => {
                    if to != Audience::Replicas {
                        self.aof.append(db, &batch.bytes[start..end], stamps);
                    }
                    start = end;
                }
                LogPart::Cut(number) if number & FOR_SLOTS != 0 => {}
                LogPart::Cut(number) => self.cut_came(number, outgoing),
                LogPart::At(_) | LogPart::Begin(..) | LogPart::End(_) => {}
            }
        }
        self.record_for_export(batch, outgoing);
        if self.aof.end_batch(LogMark { core: batch.core, number: batch.number }) && self.replication.is_followed() {
            // It leaves after what goes to the replicas.
            outgoing.push((batch.core.into(), Message::Tell(Notice::Logged(batch.number))));
        }
    }

    /// `appendonly` or something else changed.
    pub(crate) fn reconfigure_log(&mut self, outgoing: &mut Outgoing) {
        let wanted = self.config.flag("appendonly");
        if wanted && self.aof.is_off() && !self.loading.is_loading() {
            self.start_log(outgoing);
        } else if !wanted && !self.aof.is_off() {
            self.stop_log(outgoing);
        }
        self.aof.configure_writer(&self.config, self.snapshot_is_made());
        self.tell_disk(outgoing);
    }

    /// The log is wanted from now on, and begins with a rewrite.
    pub(crate) fn start_log(&mut self, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            log::warn!(
                "AOF was enabled but there is already an AOF rewriting in background. Stopping background AOF and \
                 starting a rewrite now."
            );
            self.kill_rewrite(outgoing);
        } else if self.snapshot_is_made() {
            log::warn!(
                "AOF was enabled but there is already another background operation. An AOF background was scheduled to \
                 start when possible."
            );
        } else {
            // A transaction that enables it, for one, has to end first.
            log::info!("AOF was enabled. An AOF background was scheduled: it begins with a rewrite, in a moment");
        }
        self.aof.enable();
        self.tell_disk(outgoing);
        self.aof.acknowledge_all(outgoing);
        self.begin_scheduled(outgoing);
    }

    /// The log is wanted no more.
    pub(crate) fn stop_log(&mut self, outgoing: &mut Outgoing) {
        self.aof.disable();
        self.end_waits_for_log(outgoing);
        self.kill_rewrite(outgoing);
        self.tell_disk(outgoing);
        self.aof.acknowledge_all(outgoing);
    }

    /// All the data is another's: the log begins again.
    pub(crate) fn restart_log(&mut self, outgoing: &mut Outgoing) {
        if !self.aof.is_off() {
            self.stop_log(outgoing);
            self.start_log(outgoing);
        }
    }

    /// Submits the buffer to the AOF writer, and routes the writer's events.
    pub(crate) fn look_after_log(&mut self, outgoing: &mut Outgoing) {
        self.aof.hand_over();
        while let Some(event) = self.aof.poll(&self.config, &self.cores, outgoing) {
            match event {
                Event::Failing(_) => self.tell_disk(outgoing),
                Event::Started(Ok(_)) => self.settle_slots(outgoing),
                Event::Started(Err(error)) => self.give_up(&error),
                Event::Uncut(number, error) => self.fail_save(number, error, outgoing),
                Event::Flushed => self.log_flushed(outgoing),
                Event::Synced(tickets, is_synced) => self.log_synced(&tickets, is_synced, outgoing),
                Event::Closed => self.end_now(),
                Event::Taken(..) | Event::Sizes(_) | Event::Damaged | Event::Rewritten(_) => {}
            }
        }
    }

    /// Executes BGREWRITEAOF.
    pub(crate) fn rewrite_command(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() || self.aof.facts().placing {
            requester.fail(Error::new("ERR Background append only file rewriting already in progress"), outgoing);
        } else {
            self.aof.schedule_rewrite();
            self.aof.forget_failures();
            let is_deferred = self.snapshot_is_made() || command.keys.is_some() || self.loading.is_loading();
            let status = if is_deferred { "scheduled" } else { "started" };
            requester.reply(format!("+Background append only file rewriting {status}\r\n"), outgoing);
        }
        self.begin_scheduled(outgoing);
    }

    pub(crate) fn tick_appending(&mut self, outgoing: &mut Outgoing) {
        self.aof.configure_writer(&self.config, self.snapshot_is_made());
        if !self.snapshot_is_made() && !self.loading.is_loading() {
            self.aof.check_auto_rewrite(&self.config);
        }
        self.begin_scheduled(outgoing);
    }

    /// Gives up the rewrite under way, if there is one, for a reason that is nobody's fault: it is made again.
    pub(crate) fn postpone_rewrite(&mut self, reason: &str, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            log::info!("The AOF rewrite is given up, and scheduled again: {reason}");
            self.abandon_save(outgoing);
            self.aof.schedule_rewrite();
            self.aof.wait_for_rewrite();
        }
    }

    /// Begins what was scheduled, if it can be.
    pub(crate) fn begin_scheduled(&mut self, outgoing: &mut Outgoing) {
        if self.shutdown.is_active() {
            // No rewrite any more, but the last snapshot may still have to be begun.
            return self.begin_waiting_save(outgoing);
        }
        if self.snapshot_is_made() || self.aof.facts().placing || self.loading.is_loading() {
            return;
        }
        if self.replication.is_emptied() {
            // What is on the disk is all there is.
            return;
        }
        if self.aof.facts().scheduled && self.replication.is_settled() && !self.aof.is_limited(seconds()) {
            log::info!("Background append only file rewriting started");
            return self.begin_save(Purpose::Base, After::Nothing, outgoing);
        }
        self.begin_waiting_save(outgoing);
    }

    pub(super) fn kill_rewrite(&mut self, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            log::info!("Killing running AOF rewrite child: {}", std::process::id());
            self.abandon_save(outgoing);
        }
    }

    /// Tells the data cores what this node's disk means for them.
    pub(crate) fn tell_disk(&mut self, outgoing: &mut Outgoing) {
        let log = !self.aof.is_off();
        let error = if self.rdb.snapshots_fail(&self.config) {
            Some(DiskError::Snapshot)
        } else {
            self.aof.error().cloned().map(DiskError::Log)
        };
        let loading = self.loading.is_loading_data();
        let (logs, loads_long) = (log && !loading, loading && self.loading.takes_long());
        let disk = Disk { logs, durable: logs, loading, loads_long, error };
        self.with_replication(outgoing, |replication| replication.set_disk(disk));
    }
}
