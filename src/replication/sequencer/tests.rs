//! Tests the sequencer with synthetic batches. For whole nodes, see `node/controller/replication/order_tests.rs`.

use super::*;
use crate::commit::CommitLog;
use crate::commit::tests::log_with_sinks;
use coreslot_contract::log::{Joint, LogBatch, LogEntry, LogPart, Place, Share};

const BEHIND: u64 = u64::MAX;

/// Returns a batch of `(name, stamp, order)` commands.
fn batch(commands: &[(&str, u64, u64)]) -> LogBatch {
    let mut batch = LogBatch::default();
    for (name, stamp, order) in commands.iter().copied() {
        batch.bytes.extend(format!("*1\r\n${}\r\n{name}\r\n", name.len()).bytes());
        let commands = LogPart::Commands { db: Db(0), to: Audience::All, end: batch.bytes.len() };
        batch.parts.extend([LogPart::At(Place { stamp, order }), commands]);
    }
    batch
}

/// Returns a log that has `b` from a round with stamp 7, and the missing share.
fn half_a_round() -> (CommitLog, Share) {
    let (mut log, mut shares) = (log_with_sinks().0, Share::of_new_round(2));
    assert_eq!(log.submit(LogEntry::Whole(shares.next().unwrap(), 7, Some(batch(&[("b", 7, 2)])))), 1);
    (log, shares.next().unwrap())
}

#[test]
fn round_is_sorted_and_takes_one_position() {
    let (mut log, share) = half_a_round();
    log.submit(LogEntry::Batch(batch(&[("early", 6, BEHIND), ("late", 8, BEHIND)])));
    assert_eq!((log.output().as_str(), log.sequenced()), ("early", 0));
    assert_eq!(log.submit(LogEntry::Whole(share, 7, Some(batch(&[("a", 7, 1), ("c", 7, 3)])))), 1);
    assert_eq!((log.output().as_str(), log.sequenced(), log.position()), ("a b c late", 2, 2));
}

#[test]
fn half_a_round_outlasts_the_timeout_and_the_exit() {
    let (mut log, mut shares) = (log_with_sinks().0, Share::of_new_round(2));
    log.submit(LogEntry::Whole(shares.next().unwrap(), 7, Some(batch(&[("b", 7, 2)]))));
    (0..2 * limits::SEQUENCER_WAIT_MS).step_by(10).for_each(|now| log.tick(now));
    log.drain_for_exit();
    assert_eq!(log.output(), "");
    log.submit(LogEntry::Whole(shares.next().unwrap(), 7, Some(batch(&[("a", 7, 1)]))));
    assert_eq!(log.output(), "a b");
}

#[test]
fn a_write_that_inherits_the_place_of_a_unit_follows_all_its_steps() {
    let mut log = log_with_sinks().0;
    for (share, (name, step)) in Share::of_new_round(2).zip([("first", 0), ("second", 1)]) {
        let mut part = batch(&[(name, 7, 2)]);
        part.parts.insert(1, LogPart::Step(Joint::Transaction(step)));
        log.submit(LogEntry::Begin(share.clone(), 7));
        log.submit(LogEntry::Batch(part));
        log.submit(LogEntry::Batch(batch(&[("other", 7, 2)])));
        log.submit(LogEntry::End(share));
    }
    assert_eq!(log.output(), "MULTI first second EXEC other other");
}

#[test]
fn tangled_round_becomes_one_transaction() {
    let (mut log, share) = half_a_round();
    log.submit(LogEntry::Batch(batch(&[
        ("MULTI", 8, BEHIND),
        ("x", 8, BEHIND),
        ("EXEC", 8, BEHIND),
        ("y", 9, BEHIND),
    ])));
    log.submit(LogEntry::Whole(share, 8, Some(batch(&[("a", 8, BEHIND)]))));
    assert_eq!(log.output(), "MULTI b x a EXEC y");
}

#[test]
fn draining_keeps_the_order_of_each_core() {
    let (mut log, share) = half_a_round();
    log.submit(LogEntry::Batch(batch(&[("after-b", 8, BEHIND)])));
    assert_eq!(log.output(), "");
    log.drain();
    assert_eq!((log.output().as_str(), log.sequenced()), ("b after-b", 2));
    assert_eq!(log.submit(LogEntry::Whole(share, 7, Some(batch(&[("a", 7, 1)])))), 3);
    assert_eq!((log.output().as_str(), log.sequenced()), ("a", 3));
}

#[test]
fn a_position_waits_for_lower_ones_that_arrive_later() {
    let mut sequencer = Sequencer::default();
    sequencer.arrive(Ticket { position: 2, made_ns: 5 }, 0);
    assert_eq!(sequencer.release().positions, 0);
    sequencer.arrive(Ticket { position: 1, made_ns: 6 }, 0);
    assert!(matches!(sequencer.release(), Assembly { positions: 2, made_ns: 5, .. }));
}

#[test]
fn small_piece_does_not_retain_large_buffer() {
    for (size, to) in [(200_000, Audience::Disk), (20 << 20, Audience::All)] {
        let parts = [(0, to, size), (1, Audience::All, size + 3000)];
        let parts = parts.map(|(db, to, end)| LogPart::Commands { db: Db(db), to, end }).into();
        let batch = Prepared::new(batch::content_of(
            LogBatch { bytes: vec![0; size + 3000], parts, ..LogBatch::default() },
            true,
        ));
        assert!(!batch.is_plain);
        let mut sequencer = Sequencer::default();
        sequencer.push(Ticket { position: 1, made_ns: 0 }, &Arc::new(batch));
        let mut pieces = sequencer.release().run(None);
        let Some(Piece::Commands { bytes, .. }) = pieces.pop_front() else { panic!("{pieces:?}") };
        assert!(bytes.len() == size && bytes.is_unique());
    }
}
