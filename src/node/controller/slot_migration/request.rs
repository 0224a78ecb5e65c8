//! Redis 8.4's `CLUSTER MIGRATION`, in which the target starts the migration.
//!
//! The target sends MIGRATESLOTS to the source over a separate connection. The resulting import is reported under the task id
//! that CLUSTER MIGRATION IMPORT returned.

use super::{Job, Outcome, encode, parse_ranges, write_fields};
use crate::config::Config;
use crate::controller::{SlotMigrations, cluster_disabled, now, refusal};
use coreslot_cluster::Cluster;
use coreslot_cluster::migration::handover::LEASE_MS;
use coreslot_contract::topology::NodeId;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::replica_links::StreamCommand;
use coreslot_replication::{LinkId, Replication};
use coreslot_resp::{Error, Reply};
use coreslot_slot::set::SlotSet;

const MAX_REPLY_BYTES: usize = 1024;

/// A requested migration that the source has not started yet.
pub struct Request {
    pub job: Job,
    link: LinkId,
    input: Vec<u8>,
    /// The number of replies still expected from the source. At 0, the source has accepted the request.
    pending_replies: usize,
    since: u64,
}

impl Request {
    pub fn link(&self) -> LinkId {
        self.link
    }

    pub fn has_timed_out(&self, now: u64, timeout: u64) -> bool {
        now > self.since + timeout + LEASE_MS
    }

    /// Sends MIGRATESLOTS to the source.
    pub fn send(&mut self, auth: Option<Vec<u8>>, outgoing: &mut Outgoing) {
        self.pending_replies += usize::from(auth.is_some());
        let ranges = self.job.range_args();
        let mut args: Vec<&[u8]> = vec![b"CLUSTER", b"MIGRATESLOTS", b"SLOTSRANGE"];
        args.extend(ranges.iter().map(String::as_bytes).chain([&b"NODE"[..], self.job.target.as_bytes()]));
        outgoing.send_stream(self.link, [auth.unwrap_or_default(), encode(&args)].concat());
    }

    /// Reads the source's replies, and closes the connection once all have arrived.
    pub fn receive(&mut self, bytes: &[u8], outgoing: &mut Outgoing) -> Result<(), String> {
        self.input.extend_from_slice(bytes);
        while let Some(end) = memchr::memchr(b'\n', &self.input) {
            let line: Vec<u8> = self.input.drain(..=end).collect();
            if line != b"+OK\r\n" {
                return Err(format!("the source refuses: {}", String::from_utf8_lossy(&line).trim_end()));
            }
            self.pending_replies = self.pending_replies.saturating_sub(1);
        }
        if self.input.len() > MAX_REPLY_BYTES {
            return Err("protocol error from the source".into());
        }
        if self.pending_replies == 0 {
            self.since = now().mono_ms;
            outgoing.streams.push(StreamCommand::Close(self.link));
        }
        Ok(())
    }
}

impl SlotMigrations {
    /// Removes the request that an import fulfils, and returns its task id.
    pub(super) fn requested(&mut self, slots: &SlotSet, source: NodeId) -> Option<String> {
        let matches = |request: &Request| *request.job.slots == *slots && request.job.source == source;
        let index = self.requests.iter().position(matches)?;
        Some(self.requests.remove(index).job.name)
    }

    /// Writes the reply to MIGRATION STATUS.
    pub(super) fn write_tasks(&self, matches: impl Fn(&Job) -> bool, reply: &mut Reply<'_>) {
        let requests = self.requests.iter().map(|request| &request.job);
        let all = requests.chain(self.jobs()).chain(self.history.iter().chain(&self.arrived).rev());
        let tasks: Vec<&Job> = all.filter(|job| matches(job)).collect();
        reply.array(tasks.len());
        tasks.into_iter().for_each(|job| job.write_task(reply));
    }

    /// Executes MIGRATION IMPORT, and returns the connection to open.
    pub(super) fn request(
        &mut self,
        ranges: &[&[u8]],
        cluster: Option<&Cluster>,
        replication: &mut Replication,
        reply: &mut Reply<'_>,
    ) -> Result<(LinkId, String, u16), Error> {
        let (slots, []) = parse_ranges(ranges)? else { return Err(Error::Syntax) };
        let cluster = cluster.ok_or_else(cluster_disabled)?;
        let owner = slots.iter().next().and_then(|slot| cluster.other_owner(slot));
        let source = owner.ok_or_else(|| refusal("the slots are not owned by another node"))?;
        cluster.may_come_from(&slots, source).map_err(|_| refusal("the slots must all belong to one other master"))?;
        let (host, port) = cluster.address_of(source).ok_or_else(|| refusal("the source's address is not known"))?;
        if self.has_job(&slots) || self.requests.iter().any(|request| request.job.slots.overlaps(&slots)) {
            return Err(refusal("a slot is being moved already"));
        }
        let job = Job::new(replication.new_name(), false, slots, source, cluster.my_id());
        let link = replication.new_link();
        reply.bulk(job.name.as_bytes());
        self.requests.push(Request { job, link, input: Vec::new(), pending_replies: 1, since: now().mono_ms });
        Ok((link, host, port))
    }

    /// Closes the matching requests and records them in the history with `outcome`. Returns how many matched.
    pub fn end_requests(
        &mut self,
        matches: impl Fn(&Request) -> bool,
        outcome: Outcome<'_>,
        config: &Config,
        outgoing: &mut Outgoing,
    ) -> usize {
        let ended: Vec<Request> = self.requests.extract_if(.., |request| matches(request)).collect();
        for request in &ended {
            outgoing.streams.push(StreamCommand::Close(request.link));
            self.archive(request.job.clone(), outcome, config);
        }
        ended.len()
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
        let is_finished = ["completed", "canceled", "failed"].contains(&state);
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
            ("end_time", if is_finished { self.updated * 1000 } else { 0 }),
            ("write_pause_ms", self.paused_us / 1000),
        ];
        reply.map(texts.len() + numbers.len());
        write_fields(reply, &texts, &numbers);
    }
}

/// Parses `[ID task | ALL]` into a filter.
pub(super) fn parse_filter<'a>(args: &[&'a [u8]]) -> Result<impl Fn(&Job) -> bool + use<'a>, Error> {
    let task = match args {
        [] => None,
        [all] if all.eq_ignore_ascii_case(b"all") => None,
        [id, task] if id.eq_ignore_ascii_case(b"id") => Some(*task),
        _ => return Err(Error::Syntax),
    };
    Ok(move |job: &Job| task.is_none_or(|task| job.task().as_bytes() == task))
}
