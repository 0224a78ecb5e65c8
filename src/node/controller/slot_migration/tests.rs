//! Tests of the export and import state machines, without a `Controller`.

use super::export::state::TargetEvent;
use super::import::state::Stage;
use super::*;

fn job(is_export: bool) -> Job {
    let node = NodeId::parse(&[b'a'; 40]).unwrap();
    Job::new("job".into(), is_export, Slot::all().take(3).collect(), node, node)
}

#[test]
fn an_export_needs_all_replies_and_rejects_an_early_failover_request() {
    let (mut export, outgoing) = (Export::new(job(true)), &mut Outgoing::default());
    export.connect(LinkId(1));
    export.establish(Some(b"AUTH".to_vec()), outgoing);
    export.receive(b"+OK\r\n-NOPERM INFO\r\n+O");
    assert_eq!(export.poll(outgoing), Ok(None));
    export.receive(b"K\r\n");
    assert_eq!(export.poll(outgoing), Ok(Some(TargetEvent::Established)));
    export.receive(&syncslots(&[b"REQUEST-FAILOVER"]));
    assert!(export.poll(outgoing).is_err());
    export.check_invariants(true);
}

#[test]
fn an_import_reveals_its_keys_only_after_the_source_has_paused() {
    let mut import = Import::new(job(false), 1, Some(LinkId(1)));
    assert_eq!(import.on_durable(), None);
    import.enter(Stage::Syncing);
    assert_eq!(import.on_durable(), Some(Stage::PreparingClaim));
    assert!(!import.is_revealed());
    import.on_source_paused();
    assert_eq!(import.on_durable(), Some(Stage::Revealing));
}

#[test]
fn slots_count_as_lost_until_their_batch_is_done() {
    let (mut lost, slots) = (LostSlots::default(), job(false).slots);
    let limit = lost.add(slots.iter()).unwrap();
    assert_eq!(lost.next_batch(limit, false).unwrap().len(), 3);
    assert_eq!(lost.add([]), None);
    assert!(lost.overlaps(&slots));
    lost.batch_done();
    assert!(!lost.overlaps(&slots));
}
