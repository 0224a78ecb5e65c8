//! Tests the sequencer with synthetic batches. For whole nodes, see `node/controller/replication/order_tests.rs`.

use super::*;
use coreslot_base::ids::CoreId;
use coreslot_contract::log::{LogBatch, LogPart};

const SHARE: Share = Share { sender: 0, round: 1, of: 2 };
const BEHIND: u64 = u64::MAX;

/// Pushes a batch of `(name, stamp, order)` commands, optionally as a share of the round with stamp 7. Returns the output.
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

/// Returns the released commands, with `#core` marking the end of a core's batch.
fn popped(sequencer: &mut Sequencer) -> String {
    let mut tokens = Vec::new();
    for piece in sequencer.pop().into_iter().flat_map(|assembly| assembly.run(None)) {
        match piece {
            Piece::Commands { bytes, .. } => {
                let text = String::from_utf8(bytes.into()).unwrap();
                tokens.extend(text.lines().filter(|line| !line.starts_with(['*', '$'])).map(str::to_owned));
            }
            Piece::BatchEnd(core) => tokens.push(format!("#{core}")),
            other => panic!("{other:?}"),
        }
    }
    tokens.join(" ")
}

#[test]
fn round_is_sorted_and_batches_complete_in_arrival_order() {
    let sequencer = &mut Sequencer::default();
    assert_eq!(push(sequencer, 0, true, &[("a", 7, 1), ("c", 7, 3)]), "");
    assert_eq!(push(sequencer, 2, false, &[("early", 6, BEHIND), ("late", 8, BEHIND)]), "early");
    assert_eq!(push(sequencer, 1, true, &[("b", 7, 2)]), "a b c late #0 #2 #1");
    assert_eq!((sequencer.taken(), sequencer.released, sequencer.bytes), (3, 3, 0));
}

#[test]
fn tangled_round_becomes_one_transaction() {
    let sequencer = &mut Sequencer::default();
    push(sequencer, 0, true, &[("b", 7, 2)]);
    push(sequencer, 2, false, &[("MULTI", 8, BEHIND), ("x", 8, BEHIND), ("EXEC", 8, BEHIND), ("y", 9, BEHIND)]);
    assert_eq!(push(sequencer, 1, true, &[("a", 8, BEHIND)]), "MULTI b x a EXEC y #0 #2 #1");
}

#[test]
fn share_timeout_excludes_process_suspension() {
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
fn small_piece_does_not_retain_large_buffer() {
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
