//! Tests of the export and import state machines. Only those in `controller` use a `Controller`.

mod commands;
mod controller;
mod exports;
mod imports;

use super::export::ExportEvent;
use super::import::ImportEvent;
use super::import::state::Stage;
use super::lost::LostSlots;
use super::*;
use crate::controller::FanOut;
use crate::controller::{Then, now};
use coreslot_cluster::Action;
use coreslot_cluster::now::Now;
use coreslot_cluster::options::Options;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::replica_links::StreamCommand;
use coreslot_plane::message::Message;
use coreslot_plane::message::query::{Query, StoreQuery};
use coreslot_plane::registry::Registry;
use coreslot_replication::router::{Router, Target};
use coreslot_slot::owner::OwnerMap;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;

fn job(is_export: bool) -> Job {
    let node = NodeId::parse(&[b'a'; 40]).unwrap();
    Job::new("job".into(), is_export, Slot::all().take(3).collect(), node, node)
}

fn source() -> Option<(LinkId, Arc<Router>)> {
    Some((LinkId(1), Arc::new(Router::new(1, Box::new(|_| Target::Alone)))))
}

fn id(letter: u8) -> NodeId {
    NodeId::parse(&[letter; 40]).unwrap()
}

fn slots(numbers: &[u16]) -> SlotSet {
    numbers.iter().copied().filter_map(Slot::new).collect()
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

fn config(text: &str) -> Config {
    let mut config = Config::default();
    config.load_text(text.as_bytes()).unwrap();
    config
}

fn registry() -> &'static Registry {
    static REGISTRY: std::sync::LazyLock<Registry> = std::sync::LazyLock::new(Registry::new);
    &REGISTRY
}

/// Returns node `me` just after its start. `a` owns slots 0 to 9999, `b` owns the others, and `c` replicates `b`.
fn starting(me: u8) -> Cluster {
    starting_with(me, Options::default())
}

fn starting_with(me: u8, options: Options) -> Cluster {
    let line = |node: u8, role: &str, slots: &str| {
        let myself = if node == me { "myself," } else { "" };
        format!("{} 127.0.0.1:{node}@1{node} {myself}{role} 0 0 {node} connected{slots}\n", id(node))
    };
    let replica = line(b'c', &format!("slave {}", id(b'b')), "");
    let text = line(b'a', "master -", " 0-9999") + &line(b'b', "master -", " 10000-16383") + &replica;
    Cluster::load(options, Xoshiro256PlusPlus::seed_from_u64(1), &text, at(0)).unwrap()
}

fn running(me: u8) -> Cluster {
    let mut cluster = starting(me);
    for now in (0..60).map(|tick| at(tick * 100)) {
        for action in cluster.tick(now) {
            // `b` serves only after a quorum has answered.
            if let Action::Connect { link, port, .. } = action
                && (me, port, cluster.is_joining()) == (b'b', 100 + u16::from(b'a'), true)
            {
                let mut reply = controller::fixture::pong(b'a', None, 0..10000);
                reply.header.current_epoch = 0;
                cluster.opened(link, "127.0.0.1", now);
                cluster.received(link, reply, "127.0.0.1", now);
            }
        }
    }
    assert!(!cluster.is_joining());
    cluster
}

fn at(mono_ms: u64) -> Now {
    Now { unix_ms: mono_ms, mono_ms }
}

/// Takes what was sent to the peer.
fn sent(outgoing: &mut Outgoing) -> String {
    let text = |command| match command {
        StreamCommand::Send(_, bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        StreamCommand::Pause(_, true) => "<pause>".into(),
        StreamCommand::Close(_) => "<close>".into(),
        _ => String::new(),
    };
    outgoing.streams.drain(..).map(text).collect()
}

#[test]
fn an_export_needs_all_replies_and_rejects_an_early_failover_request() {
    let (mut export, outgoing) = (Export::new(job(true), 1), &mut Outgoing::default());
    export.connect(LinkId(1));
    export.establish(Some(b"AUTH".to_vec()), outgoing);
    export.receive(b"+OK\r\n-NOPERM INFO\r\n+O");
    assert_eq!(export.poll(outgoing), Ok(None));
    export.receive(b"K\r\n");
    assert_eq!(export.poll(outgoing), Ok(Some(ExportEvent::Established)));
    export.receive(&syncslots(&[b"REQUEST-FAILOVER"]));
    assert!(export.poll(outgoing).is_err());
    export.check_invariants(true);
}

#[test]
fn an_import_reveals_its_keys_only_after_the_source_has_paused() {
    let mut import = Import::new(job(false), 1, source());
    assert_eq!(import.on_durable(), None);
    import.enter(Stage::Syncing);
    assert_eq!(import.on_durable(), Some(Stage::PreparingClaim));
    assert!(!import.is_revealed());
    import.enter(Stage::WaitingForPaused);
    assert!(matches!(import.on_control(&[b"cluster", b"syncslots", b"paused"]), Ok(Some(ImportEvent::Sync(1)))));
    assert_eq!(import.on_durable(), Some(Stage::Revealing));
}

#[test]
fn slots_count_as_lost_until_their_batch_is_done() {
    let (mut lost, slots) = (LostSlots::default(), job(false).slots);
    let (cores, outgoing) = (&mut FanOut::new(1), &mut Outgoing::default());
    lost.delete(&slots.iter().collect::<Vec<_>>(), false, cores, outgoing);
    lost.delete(&[Slot::new(9).unwrap()], false, cores, outgoing);
    let [(_, Message::Ask(_, Query::Store(StoreQuery::DropSlots(batch))))] = &outgoing.messages[..] else {
        panic!("expected one batch")
    };
    assert_eq!(batch.len(), 3);
    assert!(lost.overlaps(&slots));
    lost.batch_done(false, cores, outgoing);
    assert_eq!(outgoing.messages.len(), 2);
    assert!(!lost.overlaps(&slots));
}

#[test]
fn a_failed_import_hides_its_keys_again_and_deletes_them_once() {
    let (mut imports, cores, outgoing) = (Imports::default(), &mut FanOut::new(1), &mut Outgoing::default());
    let number = imports.add(job(false), source());
    imports.get(number).unwrap().enter(Stage::Requested);
    assert!(imports.get(number).unwrap().clean_up().is_none());
    imports.fail(number, "first", cores, outgoing);
    imports.fail(number, "second", cores, outgoing);
    assert!(matches!(outgoing.messages[..], [(_, Message::Ask(_, Query::Store(StoreQuery::HideSlots(Some(_)))))]));
    let import = imports.get(number).unwrap();
    assert_eq!(import.job.message, "first");
    assert!(import.clean_up().is_some() && import.clean_up().is_none());
}

#[test]
fn an_export_ignores_the_barriers_of_its_predecessor() {
    let (mut export, outgoing) = (Export::new(job(true), 2), &mut Outgoing::default());
    assert_eq!(export.resume(export.number() - 1, ExportStep::Offered, 0, outgoing), Ok(None));
    assert_eq!(export.resume(export.number(), ExportStep::Offered, 0, outgoing), Ok(Some(ExportEvent::Advance)));
}

#[test]
fn cancelling_by_id_keeps_other_exports() {
    let mut migrations = SlotMigrations::default();
    let export = |number: u64| Export::new(Job { name: number.to_string(), ..job(true) }, number);
    migrations.exports.extend((1..=4).map(export));
    for (id, count) in [("9", 0), ("1", 0), ("3", 1)] {
        let matches = request::parse_filter(&[b"ID", id.as_bytes()]).unwrap();
        assert_eq!(migrations.cancel_queued_exports(matches), count);
    }
    assert_eq!(Vec::from_iter(migrations.jobs().map(|job| job.name.as_str())), ["1", "2", "4"]);
    assert_eq!(migrations.cancel_queued_exports(|_| true), 2);
    assert_eq!(migrations.stats().cancelled, 3);
}

#[test]
fn import_is_recorded_as_cancelled_unless_it_failed_first() {
    let (mut imports, cores, outgoing) = (Imports::default(), &mut FanOut::new(1), &mut Outgoing::default());
    let (running, failed) = (imports.add(job(false), source()), imports.add(job(false), source()));
    imports.fail(failed, "error", cores, outgoing);
    assert!(imports.cancel(running, cores, outgoing));
    assert!(!imports.cancel(failed, cores, outgoing));
    assert!(matches!(imports.get(running).unwrap().outcome(), Outcome::Cancelled(CANCELLED)));
    assert!(matches!(imports.get(failed).unwrap().outcome(), Outcome::Failed("error")));
}

#[test]
fn import_distinguishes_a_restart_from_a_timeout() {
    let (mut interrupted, outgoing) = (Import::new(job(false), 1, None), &mut Outgoing::default());
    assert_eq!(interrupted.tick(0, 1000, true, outgoing), None);
    assert_eq!(interrupted.tick(0, 1000, false, outgoing), Some("interrupted by a restart"));
    let mut idle = Import::new(job(false), 2, source());
    assert_eq!((0..20).find_map(|tick| idle.tick(tick * 100, 1000, false, outgoing)), None);
    idle.enter(Stage::WaitingForAck);
    let reason = (20..40).find_map(|tick| idle.tick(tick * 100, 1000, false, outgoing));
    assert_eq!(reason, Some("the source does not answer in time"));
}
