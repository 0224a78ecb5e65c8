//! Tests of the subsystems, without a `Controller`.

use super::fan_out::{BarrierStatus, FanOut};
use super::loading::state::{MergeMode, Reload};
use super::rdb::state::{After, Purpose};
use super::shutdown::state::{ShutdownOptions, ShutdownStep, Stage};
use super::*;
use crate::cluster::lease::Tenure;
use crate::contract::ack_policy::{AckPolicy, Shortfall};

/// Answers every query sent so far, and returns those that core 0 received.
fn answer_all<T: Default>(cores: &mut FanOut<T>, logged: u64, outgoing: &mut Outgoing) -> Vec<Query> {
    let mut queries = Vec::new();
    for (core, message) in std::mem::take(&mut outgoing.messages) {
        let Message::Ask(id, query) = message else { panic!("expected a query") };
        cores.record(id, (core, Answer::Done), logged, outgoing);
        cores.check_invariants();
        queries.extend((core.0 == 0).then_some(query));
    }
    queries
}

fn flags(flags: &[&str]) -> ShutdownOptions {
    ShutdownOptions::new(true, |flag| flags.contains(&flag))
}

#[test]
fn a_barrier_completes_with_the_last_answer() {
    let (mut cores, outgoing) = (FanOut::new(3), &mut Outgoing::default());
    cores.sync_others(ThreadId(1), 7, outgoing);
    let [(ThreadId(0), Message::Ask(id, _)), (ThreadId(2), _)] = outgoing.messages[..] else { panic!("wrong cores") };
    assert!(matches!(cores.record(id, (ThreadId(2), Answer::Done), 0, outgoing), BarrierStatus::Waiting));
    assert!(matches!(cores.record(id, (ThreadId(0), Answer::Done), 0, outgoing), BarrierStatus::Complete(7, _)));
    assert!(!cores.needs_log());
}

#[test]
fn drains_wait_for_the_sequencer_and_complete_in_order() {
    let (mut cores, outgoing) = (FanOut::new(2), &mut Outgoing::default());
    cores.drain_stream(9);
    for (then, logged) in [(1, 5), (2, 5), (3, 6)] {
        cores.drain(&[], then, outgoing);
        answer_all(&mut cores, logged, outgoing);
    }
    assert_eq!([4, 5, 5, 5, 6, 7].map(|at| cores.pop_sequenced(at)), [None, Some(1), Some(2), None, Some(3), None]);
    assert!(!cores.needs_log());
    assert_eq!(cores.pop_stream_waiter(), Some(9));
}

#[test]
fn changing_a_pause_restarts_its_drain() {
    let (mut pause, mut cores, outgoing) = (WritePause::default(), FanOut::new(2), &mut Outgoing::default());
    pause.set(Holder::Reload, pause::INDEFINITELY, &mut cores, outgoing);
    answer_all(&mut cores, 0, outgoing);
    pause.set(Holder::Failover, None, &mut cores, outgoing);
    assert!(matches!(answer_all(&mut cores, 0, outgoing)[..], [Query::Quiet, Query::PauseWrites(Some(_))]));
    assert!(matches!(answer_all(&mut cores, 0, outgoing)[..], [Query::Quiet]));
    assert!(matches!(answer_all(&mut cores, 0, outgoing)[..], [Query::Barrier]));
    assert!(matches!(cores.pop_sequenced(0), Some(Then::WritesDrained)));
    assert!(!cores.needs_log());
}

#[test]
fn only_a_shutdown_without_a_save_stops_waiting_for_writes() {
    let mut shutdown = Shutdown::default();
    assert_eq!(shutdown.request(flags(&[]), None, 0), ShutdownStep::StepDown);
    shutdown.enter(Stage::Writes(500));
    assert_eq!(shutdown.poll(false, true, 9000), ShutdownStep::Wait);
    shutdown.request(flags(&["nosave"]), None, 0);
    assert_eq!(shutdown.poll(false, true, 499), ShutdownStep::Wait);
    assert_eq!(shutdown.poll(false, true, 500), ShutdownStep::SaveAndExit);
    assert!(shutdown.prepare_abort().is_ok());
    shutdown.enter(Stage::Log);
    assert!(shutdown.prepare_abort().is_err());
}

#[test]
fn a_second_sigint_exits_at_once() {
    let mut shutdown = Shutdown::default();
    shutdown.defer_signals(true);
    assert!(shutdown.schedule(Signal::Interrupt));
    assert_eq!(shutdown.take_signal(), None);
    assert!(shutdown.schedule(Signal::Terminate));
    assert!(!shutdown.schedule(Signal::Interrupt));
}

#[test]
fn the_final_save_goes_first_and_outlives_an_aborted_shutdown() {
    let mut rdb = RdbState::new();
    rdb.enqueue(After::Flushed);
    rdb.enqueue(After::End);
    assert_eq!(rdb.dequeue(), Some(After::End));
    rdb.begin(Purpose::Snapshot, After::End, &mut FanOut::new(1), &mut Outgoing::default());
    rdb.cancel_exit();
    assert_eq!(rdb.current().unwrap().then, After::Nothing);
    assert!(rdb.has_flush_save());
}

#[test]
fn a_confirmation_waits_for_the_sequencer_then_for_replicas_until_its_timeout() {
    let (mut confirmer, outgoing) = (Confirmer::default(), &mut Outgoing::default());
    confirmer.push(ThreadId(0), 7, AckPolicy { replicas: 1, ..AckPolicy::default() }, vec![2, 3], 100, 0);
    assert!(confirmer.next_sequenced(&[9, 2]).is_none());
    assert!(confirmer.next_sequenced(&[2, 3]).is_some());
    confirmer.await_acks(50);
    confirmer.answer(Tenure::Unleased, |_| (0, 0), 99, outgoing);
    assert!(outgoing.messages.is_empty());
    confirmer.answer(Tenure::Unleased, |_| (0, 0), 100, outgoing);
    assert!(matches!(outgoing.messages[0].1, Message::Tell(Notice::Confirmed(7, Err(Shortfall::Replicas(0, 1))))));
}

#[test]
fn merge_only_matters_with_noflush() {
    let parse = |line: &str| Reload::parse(&line.split(' ').map(Vec::from).collect::<Vec<_>>()).ok();
    assert_eq!(parse("MERGE"), Some(Reload::Rdb { save: true, mode: MergeMode::Replace }));
    assert_eq!(parse("nosave merge noflush"), Some(Reload::Rdb { save: false, mode: MergeMode::Overwrite }));
    assert_eq!(parse("flush"), None);
}
