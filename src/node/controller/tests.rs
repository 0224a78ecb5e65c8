//! Tests each of the controller's subsystems in isolation, without a `Controller`.

use super::apply_errors::{ApplyErrors, Verdict};
use super::fan_out::{BarrierStatus, FanOut};
use super::loading::state::{MergeMode, Reload, Startup};
use super::rdb::state::Purpose;
use super::shutdown::state::{ShutdownOptions, ShutdownStep, Stage};
use super::*;
use coreslot_base::ids::{ClientId, CoreId};
use coreslot_cluster::lease::LeaseState;
use coreslot_contract::ack_policy::{AckPolicy, Shortfall};
use coreslot_plane::message::Notice;
use coreslot_replication::Action;
use coreslot_replication::commit::ConfirmRequest;
use coreslot_replication::divergence::Cause;
use coreslot_replication::primary::DiskWait;
use coreslot_resp::Proto;
use rand_xoshiro::rand_core::SeedableRng;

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

const CLIENT: Requester = Requester { core: ThreadId(0), id: QueryId(1) };

fn command(line: &str) -> BusCommand {
    BusCommand {
        args: line.split(' ').map(Vec::from).collect(),
        followers: Vec::new(),
        proto: Proto::Resp2,
        client: ClientId(7),
        local: true,
        reached: String::new(),
        tls: false,
        keys: None,
        answered_ns: u64::MAX,
    }
}

fn primary() -> Replication {
    let registry = Box::leak(Box::new(Registry::new()));
    let router = windows::router(registry, OwnerMap::even(1));
    replication::create(&Config::default(), router, Arc::default(), registry, Xoshiro256PlusPlus::seed_from_u64(1))
}

#[test]
fn a_barrier_completes_with_the_last_answer() {
    let (mut cores, outgoing) = (FanOut::new(3), &mut Outgoing::default());
    cores.sync_others(ThreadId(1), 7, outgoing);
    let [(ThreadId(0), Message::Ask(id, _)), (ThreadId(2), _)] = outgoing.messages[..] else { panic!("wrong cores") };
    assert!(matches!(cores.record(id, (ThreadId(2), Answer::Done), 0, outgoing), BarrierStatus::Waiting));
    assert!(matches!(cores.record(id, (ThreadId(0), Answer::Done), 0, outgoing), BarrierStatus::Complete(7, _)));
    assert_eq!(cores.awaited_position(), None);
}

#[test]
fn drains_wait_for_the_sequencer_and_complete_in_order() {
    let (mut cores, outgoing) = (FanOut::new(2), &mut Outgoing::default());
    cores.drain_stream(9);
    for (then, logged) in [(1, 5), (2, 5), (3, 6)] {
        cores.drain(&[], then, outgoing);
        answer_all(&mut cores, logged, outgoing);
    }
    assert_eq!(cores.awaited_position(), Some(5));
    assert_eq!([4, 5, 5, 5, 6, 7].map(|at| cores.pop_sequenced(at)), [None, Some(1), Some(2), None, Some(3), None]);
    assert_eq!(cores.awaited_position(), None);
    assert_eq!(cores.pop_stream_waiter(), Some(9));
}

#[test]
fn changing_a_pause_restarts_its_drain() {
    let (mut pause, mut cores, outgoing) = (WritePause::default(), FanOut::new(2), &mut Outgoing::default());
    pause.set(Holder::Reload, pause::INDEFINITELY, &mut cores, outgoing);
    answer_all(&mut cores, 0, outgoing);
    pause.set(Holder::Failover, None, &mut cores, outgoing);
    assert!(matches!(answer_all(&mut cores, 0, outgoing)[..], [Query::Drain, Query::PauseWrites(Some(_))]));
    assert!(matches!(answer_all(&mut cores, 0, outgoing)[..], [Query::Drain]));
    assert!(matches!(answer_all(&mut cores, 0, outgoing)[..], [Query::Barrier]));
    assert!(matches!(cores.pop_sequenced(0), Some(Then::WritesDrained)));
    assert_eq!(cores.awaited_position(), None);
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
    shutdown.enter(Stage::ClosingAof);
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
    rdb.enqueue(Purpose::FlushAll);
    rdb.enqueue(Purpose::Shutdown);
    assert_eq!(rdb.dequeue(), Some(Purpose::Shutdown));
    rdb.begin(Purpose::Shutdown, &mut FanOut::new(1), &mut Outgoing::default());
    rdb.cancel_exit();
    assert_eq!(rdb.current().unwrap().purpose, Purpose::Background);
    assert!(rdb.has_flush_save());
}

#[test]
fn a_confirmation_waits_for_replicas_until_its_timeout() {
    let (mut confirmer, outgoing) = (Confirmer::default(), &mut Outgoing::default());
    let policy = AckPolicy { replicas: 1, ..AckPolicy::default() };
    confirmer.push(ConfirmRequest { core: CoreId(0), ticket: 7, policy, made_ms: 10 }, 50, 90);
    confirmer.answer(LeaseState::Unleased, |_| (0, 0), 99, outgoing);
    assert!(outgoing.messages.is_empty());
    confirmer.answer(LeaseState::Unleased, |_| (0, 0), 100, outgoing);
    assert!(matches!(outgoing.messages[0].1, Message::Notice(Notice::Confirmed(7, Err(Shortfall::Replicas(0, 1))))));
}

#[test]
fn merge_only_matters_with_noflush() {
    let parse = |line: &str| Reload::parse(&line.split(' ').map(Vec::from).collect::<Vec<_>>()).ok();
    assert_eq!(parse("MERGE"), Some(Reload::Rdb { save: true, mode: MergeMode::Replace }));
    assert_eq!(parse("nosave merge noflush"), Some(Reload::Rdb { save: false, mode: MergeMode::Overwrite }));
    assert_eq!(parse("flush"), None);
}

#[test]
fn bgsave_replies_at_its_cut_unless_it_is_scheduled_or_in_a_transaction() {
    let (mut rdb, outgoing) = (RdbState::new(), &mut Outgoing::default());
    assert!(rdb.request(CLIENT, &command("BGSAVE"), true, false).is_err());
    assert!(rdb.request(CLIENT, &command("SAVE"), false, true).is_err());
    assert!(rdb.cancel_bgsave(outgoing).is_err());
    assert_eq!(rdb.request(CLIENT, &command("BGSAVE"), false, false), Ok(None));
    assert_eq!(rdb.request(CLIENT, &command("BGSAVE SCHEDULE"), true, false), Ok(Some("Background saving scheduled")));
    let in_transaction = BusCommand { keys: Some(0), ..command("BGSAVE") };
    assert_eq!(rdb.request(CLIENT, &in_transaction, false, false), Ok(Some("Background saving started")));
    assert_eq!(rdb.cancel_bgsave(outgoing), Ok("Scheduled background saving cancelled"));
    assert_eq!((outgoing.messages.len(), rdb.dequeue()), (1, None));
}

#[test]
fn only_force_overrides_shutdown_checks() {
    use ShutdownStep::{Cancel, CloseAof, PauseWrites, Save};
    for (flag, expected) in [("now", [Cancel, Cancel, Cancel]), ("force", [PauseWrites, Save, CloseAof])] {
        let mut shutdown = Shutdown::default();
        shutdown.request(flags(&["safe", flag]), None, 0);
        assert_eq!(
            [shutdown.check_role(true, false), shutdown.check_aof(true, false), shutdown.on_saved(false)],
            expected
        );
    }
}

#[test]
fn shutdown_rejects_conflicting_flags() {
    let parse = |line| ShutdownOptions::parse(&command(line).args, &Config::default());
    assert!(matches!((parse("ABORT abort"), parse("now NOW save")), (Ok(None), Ok(Some(_)))));
    for bad in ["abort now", "save nosave", "soon"] {
        assert!(matches!(parse(bad), Err(Error::Syntax)), "{bad}");
    }
}

#[test]
fn only_a_reload_of_the_aof_prevents_reads() {
    let mut loading = LoadState::new(false);
    assert!(loading.queue_reload(Reload::Aof, CLIENT, None).is_err());
    loading.enter(Startup::Over);
    for reload in [Reload::Aof, Reload::parse(&[]).unwrap()] {
        loading.queue_reload(reload, CLIENT, None).unwrap();
        assert!(!loading.is_loading());
        loading.wait_for(Phase::Requested);
        assert_eq!(loading.is_loading_data(), reload == Reload::Aof);
        assert_eq!(loading.end_reload(), Some(CLIENT));
    }
}

#[test]
fn a_missing_database_rejects_an_aof_and_makes_a_replica_diverge() {
    let record =
        |from_disk| ApplyErrors::default().record(from_disk, "set", &Error::NoSuchDatabase, &Config::default());
    assert!(matches!((record(true), record(false)), (Verdict::RejectAof(_), Verdict::Diverged(Cause::Unloadable))));
}

#[test]
fn a_role_change_is_answered_once_the_cores_have_applied_it() {
    let (mut role, mut replication, outgoing) = (Role::default(), primary(), &mut Outgoing::default());
    role.reply_when_settled(CLIENT);
    replication.follow(Some(("primary".into(), 1)));
    while !replication.is_settled() {
        role.poll(&replication, outgoing);
        assert!(outgoing.messages.is_empty());
        replication.stood();
    }
    role.poll(&replication, outgoing);
    assert_eq!(outgoing.messages.len(), 1);
}

#[test]
fn a_wait_for_the_local_disk_fails_without_an_aof() {
    let (mut waits, outgoing) = (Waits::default(), &mut Outgoing::default());
    assert!(waits.begin(CLIENT, &command("WAITAOF 1 2 3"), true).is_err());
    let Ok(Then::WaitForDisks(7, wait)) = waits.begin(CLIENT, &command("WAITAOF 1 2 3"), false) else { panic!() };
    assert_eq!((wait.own, wait.replicas, wait.timeout), (true, 2, 3));
    waits.await_sync(7, wait);
    waits.on_aof_off(&mut primary(), outgoing);
    assert!(matches!(outgoing.messages[..], [(_, Message::Answer(_, Answer::Reply(Err(_))))]));
    assert!(!waits.contains(7));
}

#[test]
fn an_import_proceeds_when_the_aof_is_turned_off() {
    let (mut waits, mut replication) = (Waits::default(), primary());
    waits.await_sync(FOR_SLOTS, DiskWait { own: true, replicas: 0, timeout: 0, answered: u64::MAX });
    waits.on_aof_off(&mut replication, &mut Outgoing::default());
    assert!(matches!(replication.take_actions()[..], [Action::WaitedForDisks(FOR_SLOTS, ..)]));
}
