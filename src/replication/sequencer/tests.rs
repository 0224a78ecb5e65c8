//! The sequencer with batches that are written by hand. Whole nodes: `node/controller/replication/order_tests.rs`.

use super::*;
use crate::base::ids::CoreId;
use crate::contract::log::{LogBatch, LogPart};

const SHARE: Share = Share { sender: 0, round: 1, of: 2 };
const BEHIND: u64 = u64::MAX;

/// Gives it commands of one word with their places, as a share of the round with stamp 7 or not.
fn push(sequencer: &mut Sequencer, core: u8, is_share: bool, commands: &[(&str, u64, u64)]) -> String {
    let mut batch = LogBatch { core: CoreId(core), number: 1, made_ns: core.into(), ..LogBatch::default() };
    batch.parts.extend(is_share.then_some(LogPart::Begin(SHARE, 7)));
    for (name, stamp, order) in commands.iter().copied() {
        batch.bytes.extend(format!("*1\r\n${}\r\n{name}\r\n", name.len()).bytes());
        let commands = LogPart::Commands { db: Db(0), to: Audience::All, end: batch.bytes.len() };
        batch.parts.extend([LogPart::At(Place { stamp, order }), commands]);
    }
    batch.parts.extend(is_share.then_some(LogPart::End(SHARE)));
    sequencer.push(Prepared::new(batch));
    popped(sequencer)
}

/// Returns the commands that leave, and `#core` where a core's batch is complete.
fn popped(sequencer: &mut Sequencer) -> String {
    let mut words = Vec::new();
    for piece in sequencer.pop().into_iter().flat_map(|assembly| assembly.run(None)) {
        match piece {
            Piece::Commands { bytes, .. } => {
                let text = String::from_utf8(bytes.into()).unwrap();
                words.extend(text.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned));
            }
            Piece::BatchEnd(core) => words.push(format!("#{core}")),
            other => panic!("{other:?}"),
        }
    }
    words.join(" ")
}

#[test]
fn a_round_leaves_in_its_order_and_batches_are_confirmed_as_they_came() {
    let sequencer = &mut Sequencer::default();
    assert_eq!(push(sequencer, 0, true, &[("a", 7, 1), ("c", 7, 3)]), "");
    assert_eq!(push(sequencer, 2, false, &[("early", 6, BEHIND), ("late", 8, BEHIND)]), "early");
    assert_eq!(push(sequencer, 1, true, &[("b", 7, 2)]), "a b c late #0 #2 #1");
    assert_eq!((sequencer.taken(), sequencer.released, sequencer.bytes), (3, 3, 0));
}

#[test]
fn a_tangled_round_leaves_as_one_transaction_with_what_came_between() {
    let sequencer = &mut Sequencer::default();
    push(sequencer, 0, true, &[("b", 7, 2)]);
    push(sequencer, 2, false, &[("MULTI", 8, BEHIND), ("x", 8, BEHIND), ("EXEC", 8, BEHIND), ("y", 9, BEHIND)]);
    assert_eq!(push(sequencer, 1, true, &[("a", 8, BEHIND)]), "MULTI b x a EXEC y #0 #2 #1");
}

#[test]
fn a_share_that_does_not_come_is_given_up_but_not_because_the_process_was_stopped() {
    let sequencer = &mut Sequencer::default();
    push(sequencer, 0, true, &[("b", 7, 2)]);
    sequencer.tick(60_000);
    assert_eq!(popped(sequencer), "");
    (60_000..60_200 + limits::SEQUENCER_WAIT_MS).step_by(100).for_each(|now| sequencer.tick(now));
    assert_eq!(popped(sequencer), "b #0");
    assert_eq!(push(sequencer, 1, true, &[("a", 7, 1)]), "a #1");
    assert!(sequencer.rounds.is_empty());
}

#[test]
fn a_small_piece_does_not_keep_a_buffer_that_the_backlog_drops() {
    for (size, to) in [(200_000, Audience::Disk), (20 << 20, Audience::All)] {
        let parts = [(0, to, size), (1, Audience::All, size + 3000)];
        let parts = parts.map(|(db, to, end)| LogPart::Commands { db: Db(db), to, end }).into();
        let batch = Prepared::new(LogBatch { bytes: vec![0; size + 3000], parts, ..LogBatch::default() });
        assert!(!batch.is_plain());
        let mut sequencer = Sequencer::default();
        sequencer.push(batch);
        let mut pieces = sequencer.pop().unwrap().run(None);
        let Some(Piece::Commands { bytes, .. }) = pieces.pop_front() else { panic!("{pieces:?}") };
        assert!(bytes.len() == size && bytes.is_unique());
    }
}
