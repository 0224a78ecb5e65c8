//! Tests the commit log with synthetic batches and mock sinks.

use super::*;
use coreslot_base::ids::CoreId;
use coreslot_base::lock::lock;
use coreslot_contract::ack_policy::AckPolicy;
use coreslot_contract::log::{LogBatch, LogEntry, LogPart, Place, Share};
use disk::DiskSink;

const LINK: LinkId = LinkId(1);

/// A mock sink that records the bytes appended to the AOF.
#[derive(Default)]
pub(crate) struct TestSink(Mutex<Vec<u8>>);

impl Sink for TestSink {
    fn drive(&self, _: Effort) {}
}

impl DiskSink for TestSink {
    fn push(&self, chunks: &mut Vec<Bytes>, _: u64, _: bool) {
        lock(&self.0).extend(chunks.drain(..).flatten());
    }
}

/// Returns the arguments and annotations of a stream, without its SELECT 0.
fn stream_text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    Vec::from_iter(text.lines().filter(|line| !line.starts_with(['*', '$']))).join(" ").replace("SELECT 0 ", "")
}

pub(crate) fn log_with_sinks() -> (CommitLog, Arc<TestSink>) {
    let (mut log, sink) = (CommitLog::default(), Arc::new(TestSink::default()));
    log.set_backlog(1 << 20, None);
    log.activate();
    assert!(log.add_replica(LINK, 0));
    log.attach(LINK, sink.clone());
    log.disk().begin_file(Some(sink.clone()));
    (log, sink)
}

/// Returns a batch of commands without arguments. If `round` is set, the batch contains that entire round. The name `cut` inserts
/// a snapshot cut instead of a command.
fn batch(names: &[&str], round: Option<u64>) -> LogEntry {
    let mut batch = LogBatch::default();
    for (order, name) in (1..).zip(names) {
        batch.parts.extend(round.map(|stamp| LogPart::At(Place { stamp, order })));
        if *name == "cut" {
            batch.parts.push(LogPart::Cut(9));
            continue;
        }
        batch.bytes.extend(format!("*1\r\n${}\r\n{name}\r\n", name.len()).bytes());
        batch.parts.push(LogPart::Commands { db: Db(0), to: Audience::All, end: batch.bytes.len() });
    }
    match round {
        Some(stamp) => LogEntry::Whole(Share::of_new_round(1).next().unwrap(), stamp, Some(batch)),
        None => LogEntry::Batch(batch),
    }
}

impl CommitLog {
    pub(crate) fn submit(&mut self, entry: LogEntry) -> u64 {
        let position = self.submitter.submit(entry, 0).position;
        self.absorb();
        position
    }

    /// Runs the jobs, and returns the new part of the stream.
    pub(crate) fn output(&mut self) -> String {
        run_jobs(self);
        self.check_invariants();
        send(self)
    }
}

fn run_jobs(log: &mut CommitLog) {
    log.take_work().jobs.iter().for_each(|job| log.finish(job, job.run()));
}

/// Marks the replica's pending stream as sent, and returns it as text.
fn send(log: &mut CommitLog) -> String {
    let mut out = VecDeque::new();
    log.pull(LINK, usize::MAX, &mut out);
    log.mark_sent(LINK);
    stream_text(&Vec::from_iter(out.into_iter().flatten()))
}

#[test]
fn commit_waits_for_aof_and_socket() {
    let (mut log, aof) = log_with_sinks();
    log.submit(batch(&["a"], None));
    assert_eq!(log.take_work().sinks.len(), 2);
    assert_eq!((send(&mut log).as_str(), log.take_progress().committed), ("a", None));
    log.submit(batch(&["b"], None));
    log.disk().mark_written(2);
    assert_eq!((log.take_progress().committed, log.announced_offset(false) < log.stream().end()), (Some(1), true));
    assert_eq!((send(&mut log).as_str(), log.take_progress().committed), ("b", Some(2)));
    assert_eq!((stream_text(&lock(&aof.0)).as_str(), log.announced_offset(false)), ("a b", log.stream().end()));
}

#[test]
fn packed_batches_give_the_same_log() {
    let long = "x".repeat(1000);
    let entries = || {
        let mut other_db = batch(&["c"], None);
        if let LogEntry::Batch(LogBatch { parts, .. }) = &mut other_db
            && let [LogPart::Commands { db, .. }] = &mut parts[..]
        {
            *db = Db(3);
        }
        let names = [&["a"][..], &["b", "b"], &[&long], &["d"], &["e"], &["f"]];
        let [a, b, long, d, e, f] = names.map(|names| batch(names, None));
        let round = batch(&["r"], Some(0));
        [a, b, other_db, long, d, round, e, f]
    };
    let logs = [Submitter::submit, Submitter::submit_packed].map(|submit| {
        let (mut log, aof) = log_with_sinks();
        entries().into_iter().for_each(|entry| _ = submit(log.submitter(), entry, 0));
        log.absorb();
        let stream = log.output();
        log.disk().mark_written(u64::MAX);
        assert_eq!(log.take_progress().committed, Some(8));
        assert_eq!(stream_text(&lock(&aof.0)), stream);
        stream
    });
    assert_eq!(logs[1], format!("a b b SELECT 3 c {long} d r e f"));
    assert_eq!(logs[0], logs[1]);
}

#[test]
fn lagging_replica_does_not_delay_commit() {
    let (mut log, _) = log_with_sinks();
    log.disk().disable();
    log.submit(batch(&["a"], None));
    log.mark_blocked(LINK);
    let progress = log.take_progress();
    assert_eq!((progress.committed, progress.wakes_bus, log.interrupted_at(|_| true)), (Some(1), true, Some(0)));
    send(&mut log);
    log.submit(batch(&["b"], None));
    assert_eq!((log.take_progress().committed, log.interrupted_at(|_| true)), (None, None));
}

#[test]
fn first_missed_write_waits_for_report() {
    let (mut log, _) = log_with_sinks();
    log.disk().disable();
    log.remove_replica(LINK, true);
    assert!(!log.take_progress().wakes_bus);
    log.submit(batch(&["a"], None));
    let progress = log.take_progress();
    assert_eq!((progress.committed, progress.wakes_bus), (None, true));
    log.mark_reported();
    assert_eq!(log.take_progress().committed, Some(1));
}

#[test]
fn jobs_get_offsets_in_submission_order() {
    for drains in [false, true] {
        let (mut log, _) = log_with_sinks();
        log.submit(batch(&["a", "b"], Some(1)));
        let slow = log.take_work().jobs.remove(0);
        log.submit(batch(&["c"], None));
        run_jobs(&mut log);
        assert_eq!((log.sequenced(), log.stream().end()), (0, 0));
        if drains {
            log.drain();
            assert_eq!(log.sequenced(), 2);
        }
        log.finish(&slow, slow.run());
        assert_eq!((log.sequenced(), send(&mut log).as_str()), (2, "a b c"));
        log.check_invariants();
    }
}

#[test]
fn log_stops_at_cut_until_resumed() {
    let (mut log, old) = log_with_sinks();
    log.submit(batch(&["a", "cut", "b"], None));
    run_jobs(&mut log);
    log.submit(batch(&["c"], None));
    run_jobs(&mut log);
    assert!(log.take_progress().wakes_bus);
    assert_eq!((log.take_cut(), log.take_cut(), send(&mut log).as_str()), (Some(9), None, "a"));
    let new = Arc::new(TestSink::default());
    log.disk().begin_file(Some(new.clone()));
    log.resume();
    assert_eq!([old, new].map(|file| stream_text(&lock(&file.0))), ["a", "b c"]);
}

#[test]
fn a_getack_serves_earlier_writes_until_it_is_sent() {
    let (mut log, _) = log_with_sinks();
    assert!(!log.has_unsent_getack(0));
    log.submit(batch(&["a"], None));
    let written = log.stream().end();
    log.ask_for_acks();
    assert!(log.has_unsent_getack(written));
    assert!(!log.has_unsent_getack(log.stream().end()), "Redis acknowledges the offset at which a GETACK starts");
    assert_eq!(send(&mut log), "a REPLCONF GETACK");
    assert!(!log.has_unsent_getack(written));
}

#[test]
fn one_getack_follows_the_writes_of_all_requests() {
    let (mut log, _) = log_with_sinks();
    let request = |disk| {
        let policy = AckPolicy { replicas: 1, disk, ..AckPolicy::default() };
        ConfirmRequest { core: CoreId(0), ticket: 1, policy, made_ms: 0 }
    };
    for (name, round) in [("a", None), ("b", Some(1))] {
        log.submit(batch(&[name], round));
        log.confirm(request(false));
    }
    assert_eq!(log.take_requests().len(), 1);
    run_jobs(&mut log);
    let end = log.stream().end();
    assert_eq!((log.take_progress().wakes_bus, send(&mut log).as_str()), (false, "a b REPLCONF GETACK"));
    // The stream already ends with a GETACK, so this request triggers no new ACK.
    log.confirm(request(false));
    assert_eq!((log.take_progress().wakes_bus, send(&mut log).as_str()), (true, ""));
    assert_eq!(log.take_requests(), [(request(false), end); 2]);
    log.submit(batch(&["c"], None));
    log.confirm(request(true));
    assert!(log.take_progress().wakes_bus);
    log.set_copy(true);
    assert_eq!(send(&mut log), "c", "a replica adds nothing to its primary's stream");
}

#[test]
fn aof_records_offsets_until_closed() {
    let (mut log, aof) = log_with_sinks();
    log.record_offsets(true);
    log.submit(batch(&["a"], None));
    log.disk().close();
    log.submit(batch(&["b"], None));
    assert_eq!(stream_text(&lock(&aof.0)), "#OFFSET:0 a #OFFSET:34");
    send(&mut log);
    log.disk().mark_written(2);
    assert_eq!(log.take_progress().committed, Some(1));
}

#[test]
fn large_commands_are_shared_instead_of_copied() {
    for round in [None, Some(1)] {
        let ((mut log, _), large) = (log_with_sinks(), batch(&[&"x".repeat(5000)], round));
        let (LogEntry::Batch(LogBatch { bytes, .. }) | LogEntry::Whole(.., Some(LogBatch { bytes, .. }))) = &large
        else {
            panic!()
        };
        let address = Some(bytes.as_ptr());
        log.submit(large);
        run_jobs(&mut log);
        let mut out = VecDeque::new();
        log.pull(LINK, usize::MAX, &mut out);
        assert_eq!(out.back().map(|chunk| chunk.as_ptr()), address);
    }
}
