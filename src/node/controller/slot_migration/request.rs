//! Redis 8.4's `CLUSTER MIGRATION`, in which the target starts the migration.
//!
//! The target sends MIGRATESLOTS to the source over a separate connection. The resulting import is reported under the task
//! id that the operator received.

use super::{Job, encode, parse_ranges, write_fields};
use crate::cluster::migration::handover::LEASE_MS;
use crate::contract::topology::NodeId;
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::node::controller::{Controller, SlotMigrations, cluster_disabled, now};
use crate::replication::LinkId;
use crate::resp::{Error, Reply};
use crate::slot::set::SlotSet;

const MAX_REPLY_BYTES: usize = 1024;

/// A requested migration that the source has not started yet.
pub struct Request {
    job: Job,
    link: LinkId,
    input: Vec<u8>,
    /// Outstanding replies. At 0 the source has accepted.
    missing: usize,
    since: u64,
}

impl Request {
    pub fn link(&self) -> LinkId {
        self.link
    }

    /// Sends MIGRATESLOTS to the source.
    pub fn send(&mut self, auth: Option<Vec<u8>>, outgoing: &mut Outgoing) {
        self.missing += usize::from(auth.is_some());
        let ranges = self.job.range_args();
        let mut args: Vec<&[u8]> = vec![b"CLUSTER", b"MIGRATESLOTS", b"SLOTSRANGE"];
        args.extend(ranges.iter().map(String::as_bytes).chain([&b"NODE"[..], self.job.target.as_bytes()]));
        outgoing.streams.push(StreamCommand::Send(self.link, [auth.unwrap_or_default(), encode(&args)].concat()));
    }

    /// Reads the source's replies, and closes the connection after the last.
    pub fn receive(&mut self, bytes: &[u8], outgoing: &mut Outgoing) -> Result<(), String> {
        self.input.extend_from_slice(bytes);
        while let Some(end) = memchr::memchr(b'\n', &self.input) {
            let line: Vec<u8> = self.input.drain(..=end).collect();
            if line != b"+OK\r\n" {
                return Err(format!("the source refuses: {}", String::from_utf8_lossy(&line).trim_end()));
            }
            self.missing = self.missing.saturating_sub(1);
        }
        if self.input.len() > MAX_REPLY_BYTES {
            return Err("protocol error from the source".into());
        }
        if self.missing == 0 {
            self.since = now().mono_ms;
            outgoing.streams.push(StreamCommand::Close(self.link));
        }
        Ok(())
    }
}

impl SlotMigrations {
    /// Removes the request that an import fulfils, and returns its task id.
    pub(super) fn requested(&mut self, slots: &SlotSet, source: NodeId) -> Option<String> {
        let is_it = |request: &Request| *request.job.slots == *slots && request.job.source == source;
        let index = self.requests.iter().position(is_it)?;
        Some(self.requests.remove(index).job.name)
    }

    fn tasks(&self) -> impl Iterator<Item = &Job> {
        let requests = self.requests.iter().map(|request| &request.job);
        let exports = self.exports.iter().map(|export| &export.job);
        let imports = self.imports.iter().map(|import| &import.job);
        requests.chain(exports).chain(imports).chain(self.history.iter().chain(&self.arrived).rev())
    }
}

impl Job {
    fn task(&self) -> &str {
        self.task.as_ref().unwrap_or(&self.name)
    }

    fn write_task(&self, reply: &mut Reply<'_>) {
        let state = match self.state {
            "success" => "completed",
            "cancelled" => "canceled",
            state => state,
        };
        let is_over = ["completed", "canceled", "failed"].contains(&state);
        let slots = self.slots.to_string();
        let texts = [
            ("id", self.task()),
            ("slots", &slots),
            ("source", self.source.as_str()),
            ("dest", self.target.as_str()),
            ("operation", if self.is_export { "migrate" } else { "import" }),
            ("state", state),
            ("last_error", &self.message),
        ];
        let numbers = [
            ("retries", 0),
            ("create_time", self.created * 1000),
            ("start_time", self.created * 1000),
            ("end_time", if is_over { self.updated * 1000 } else { 0 }),
            ("write_pause_ms", self.paused_us / 1000),
        ];
        reply.map(texts.len() + numbers.len());
        write_fields(reply, &texts, &numbers);
    }
}

impl Controller {
    /// `MIGRATION IMPORT first last [first last ...] | STATUS [ID task | ALL] | CANCEL ID task | ALL`
    pub(super) fn migration_command(
        &mut self,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
        outgoing: &mut Outgoing,
    ) -> Result<(), Error> {
        let [keyword, rest @ ..] = args else { return Err(Error::Syntax) };
        let task = match rest {
            [] => None,
            [all] if all.eq_ignore_ascii_case(b"all") => None,
            [id, task] if id.eq_ignore_ascii_case(b"id") => Some(*task),
            _ if keyword.eq_ignore_ascii_case(b"import") => None,
            _ => return Err(Error::Syntax),
        };
        let is_wanted = |job: &Job| task.is_none_or(|task| job.task().as_bytes() == task);
        match keyword.to_ascii_lowercase().as_slice() {
            b"import" => reply.bulk(self.request_slots(rest, outgoing)?.as_bytes()),
            b"status" => {
                let tasks: Vec<&Job> = self.slot_migrations.tasks().filter(|job| is_wanted(job)).collect();
                reply.array(tasks.len());
                tasks.into_iter().for_each(|job| job.write_task(reply));
            }
            b"cancel" if !rest.is_empty() => {
                let migrations = &self.slot_migrations;
                let imports = migrations.imports_where(|import| is_wanted(&import.job));
                let requests = migrations.requests.iter().filter(|request| is_wanted(&request.job));
                let requests: Vec<LinkId> = requests.map(Request::link).collect();
                let leaves = migrations.exports.iter().any(|export| is_wanted(&export.job));
                let exports = if leaves { migrations.exports.len() } else { 0 };
                if leaves {
                    self.cancel_exports(outgoing)?;
                }
                imports.iter().for_each(|number| self.fail_import(*number, "cancelled by an operator", outgoing));
                requests.iter().for_each(|link| self.end_request(*link, "cancelled", "", outgoing));
                reply.int((imports.len() + requests.len() + exports) as i64);
            }
            _ => return Err(Error::Syntax),
        }
        Ok(())
    }

    fn request_slots(&mut self, ranges: &[&[u8]], outgoing: &mut Outgoing) -> Result<String, Error> {
        let refuse = |reason: &str| Error::new(format!("ERR {reason}"));
        let (slots, []) = parse_ranges(ranges)? else { return Err(Error::Syntax) };
        let driver = self.cluster.as_ref().ok_or_else(cluster_disabled)?;
        let owner = slots.iter().next().and_then(|slot| driver.cluster.other_owner(slot));
        let source = owner.ok_or_else(|| refuse("the slots are not owned by another node"))?;
        driver
            .cluster
            .may_come_from(&slots, source)
            .map_err(|_| refuse("the slots must all belong to one other master"))?;
        let (host, port) =
            driver.cluster.address_of(source).ok_or_else(|| refuse("the source's address is not known"))?;
        let is_asked = |request: &Request| request.job.slots.overlaps(&slots);
        if self.slot_migrations.has_job(&slots) || self.slot_migrations.requests.iter().any(is_asked) {
            return Err(refuse("a slot is being moved already"));
        }
        let target = driver.cluster.my_id();
        let name = self.replication.new_name();
        let link = self.replication.new_link();
        let job = Job::new(name.clone(), false, slots, source, target);
        let since = now().mono_ms;
        self.slot_migrations.requests.push(Request { job, link, input: Vec::new(), missing: 1, since });
        self.connect_stream(link, host, port, outgoing);
        Ok(name)
    }

    pub(crate) fn end_request(&mut self, link: LinkId, state: &'static str, message: &str, outgoing: &mut Outgoing) {
        let requests = &mut self.slot_migrations.requests;
        let Some(index) = requests.iter().position(|request| request.link == link) else { return };
        let job = requests.remove(index).job;
        outgoing.streams.push(StreamCommand::Close(link));
        self.archive_migration(job, state, message);
    }

    /// Fails the requests that have timed out.
    pub(super) fn tick_requests(&mut self, outgoing: &mut Outgoing) {
        let (now, timeout) = (now().mono_ms, self.config.number::<u64>("repl-timeout") * 1000 + LEASE_MS);
        let is_late = |request: &&Request| now > request.since + timeout;
        let late: Vec<LinkId> =
            self.slot_migrations.requests.iter().filter(is_late).map(|request| request.link).collect();
        late.into_iter()
            .for_each(|link| self.end_request(link, "failed", "the source did not start the migration", outgoing));
    }
}
