//! Node `a` owns slot 0 and has the replicas `d` and `e`. Nodes `b` and `c` own slots 1 and 2.

use super::*;
use crate::migration::tests::{cluster_of, id, slot};
use crate::testing::at;

fn runs(cluster: &mut Cluster, node: u16, dialect: Dialect) {
    let node = &mut cluster.view.nodes[NodeIx(node)];
    node.dialect = dialect;
    node.data_received = Some(at(0));
}

fn primary_of_valkey() -> Cluster {
    let mut cluster = cluster_of(0);
    runs(&mut cluster, 3, Dialect::Valkey);
    cluster.view.slots.open(slot(1), Direction::Importing, NodeIx(1));
    cluster
}

/// Returns the new commands, with each node ID cut to one letter.
fn sent(cluster: &mut Cluster, ms: u64) -> String {
    let text = cluster.take_streamed(at(ms)).join(", ").replace("CLUSTER SETSLOT ", "");
    (0..5).fold(text, |text, node| text.replace(id(node).as_str(), &id(node).as_str()[..1]))
}

fn replica_of_valkey(steps: &[(&str, u16)]) -> Cluster {
    let mut cluster = cluster_of(3);
    runs(&mut cluster, 0, Dialect::Valkey);
    for (step, node) in steps {
        let line = format!("CLUSTER {step} {}", id(*node));
        cluster.apply_streamed(&Vec::from_iter(line.split(' ').map(str::as_bytes)), at(0));
    }
    cluster
}

/// Promotes the replica, and returns the phases of slots 0 and 1.
fn promote(cluster: &mut Cluster) -> String {
    cluster.view.set_primary(NodeIx(3));
    cluster.migration.inherit_slots(&mut cluster.view, NodeIx(0), at(0));
    [0, 1]
        .map(|number| format!("{:?}", cluster.view.slots.phase(slot(number), NodeIx(3))))
        .join(" ")
        .replace("(NodeIx(1))", "")
}

#[test]
fn each_step_is_sent_once() {
    let cluster = &mut primary_of_valkey();
    assert_eq!(sent(cluster, 0), "1 IMPORTING b");
    cluster.view.slots.open(slot(0), Direction::Migrating, NodeIx(2));
    assert_eq!(sent(cluster, 0), "0 MIGRATING c");
    cluster.migration.redirect_open_slots(&mut cluster.view, NodeIx(2), NodeIx(1));
    assert_eq!(sent(cluster, 0), "");
    cluster.view.assign(slot(1), NodeIx(0));
    assert_eq!(sent(cluster, 0), "1 NODE a, 1 STABLE");
    cluster.view.slots.close_all();
    assert_eq!(sent(cluster, 0), "0 STABLE");
}

#[test]
fn replicas_get_no_command_that_fails_or_moves_them() {
    let cluster = &mut primary_of_valkey();
    cluster.view.slots.open(slot(1), Direction::Importing, NodeIx(4));
    cluster.view.slots.open(slot(0), Direction::Migrating, NodeIx(2));
    assert_eq!(sent(cluster, 0), "0 MIGRATING c");
    cluster.view.assign(slot(0), NodeIx(2));
    assert_eq!(sent(cluster, 0), "");
}

#[test]
fn open_slots_are_repeated_a_few_times_after_each_sync() {
    let cluster = &mut primary_of_valkey();
    for _ in 0..2 {
        assert_eq!((0..100).filter(|second| !sent(cluster, second * 1000).is_empty()).count(), REPEATS as usize);
        cluster.repeat_streamed();
    }
}

#[test]
fn a_redis_replica_stops_the_commands_and_new_imports() {
    let cluster = &mut primary_of_valkey();
    assert!(check_import(&cluster.view).is_ok() && !sent(cluster, 0).is_empty());
    runs(cluster, 4, Dialect::Redis72);
    cluster.view.slots.open(slot(2), Direction::Importing, NodeIx(2));
    assert!(check_import(&cluster.view).is_err() && sent(cluster, 0).is_empty());
    runs(cluster, 3, Dialect::Redis72);
    assert!(check_import(&cluster.view).is_ok());
    [3, 4].into_iter().for_each(|node| runs(cluster, node, Dialect::Valkey));
    assert_eq!(sent(cluster, 0), "1 IMPORTING b, 2 IMPORTING c");
}

#[test]
fn a_promoted_replica_resumes_after_the_last_step() {
    let importing = ("SETSLOT 1 IMPORTING", 1);
    let migrating = ("setslot 0 migrating", 1);
    for (last, phases) in [
        (("SETSLOT 1 NODE", 0), "Migrating Arrived"),
        (("SETSLOT 1 NODE", 1), "Migrating Importing"),
        (("SETSLOT 0 NODE", 1), "Remote Importing"),
        (("SETSLOT 0 NODE", 0), "Owned Importing"),
        (("SETSLOT 1 STABLE", 0), "Migrating Remote"),
        (("SETSLOT 1 UNKNOWN", 0), "Migrating Importing"),
        (("SYNCSLOTS FINISH", 0), "Migrating Importing"),
        (("SYNCSLOTS ESTABLISH", 0), "Owned Remote"),
    ] {
        let cluster = &mut replica_of_valkey(&[importing, migrating, last]);
        assert_eq!(sent(cluster, 0), "");
        assert_eq!(promote(cluster), phases, "{last:?}");
    }
}

#[test]
fn a_move_may_precede_the_slot_map_but_ends_with_it() {
    for (owners, phases) in [(&[0][..], "Owned Migrating"), (&[0, 2, 0], "Owned Owned")] {
        let cluster = &mut replica_of_valkey(&[("SETSLOT 1 MIGRATING", 2)]);
        for owner in owners {
            cluster.view.assign(slot(1), NodeIx(*owner));
            cluster.migration.follow_stream(&cluster.view);
        }
        assert_eq!(promote(cluster), phases);
    }
}

#[test]
fn another_shard_or_a_redis_primary_voids_the_state() {
    let changes: [fn(&mut Cluster); 2] = [|it| it.view.set_shard(id(2)), |it| runs(it, 0, Dialect::Redis72)];
    for change in changes {
        let cluster = &mut replica_of_valkey(&[("SETSLOT 1 IMPORTING", 1)]);
        change(cluster);
        cluster.migration.follow_stream(&cluster.view);
        assert_eq!(promote(cluster), "Owned Remote");
    }
}

#[test]
fn unexplained_keys_are_kept_unless_all_imports_are_known() {
    for (has_synced, is_foreign) in [(false, true), (true, false), (true, true)] {
        let cluster = &mut if is_foreign { replica_of_valkey(&[]) } else { cluster_of(3) };
        if has_synced {
            cluster.load_streamed(&format!("1<{0},0>{0},", id(1)), at(0));
        }
        assert_eq!(promote(cluster), if has_synced { "Migrating Importing" } else { "Owned Remote" });
        cluster.inherit_keys(vec![slot(2), slot(9)], at(0));
        assert_eq!(cluster.view.slots.opened(slot(2), Direction::Importing).is_none(), has_synced && is_foreign);
        assert!(!cluster.view.owns(slot(9)));
    }
}

#[test]
fn a_shard_without_valkey_gets_no_commands() {
    let cluster = &mut cluster_of(0);
    cluster.view.slots.open(slot(1), Direction::Importing, NodeIx(1));
    assert_eq!(sent(cluster, 0), "");
}

#[test]
fn an_ending_move_keeps_its_peer() {
    let cluster = &mut replica_of_valkey(&[("SETSLOT 0 NODE", 1), ("SETSLOT 2 IMPORTING", 1), ("SETSLOT 2 NODE", 0)]);
    cluster.migration.streamed.redirect(id(2), id(4));
    cluster.migration.follow_stream(&cluster.view);
    assert_eq!(cluster.migration.inherited.exports(), [(slot(0), id(1))].into());
    promote(cluster);
    assert_eq!(cluster.view.slots.owner(slot(2)), Some(NodeIx(2)), "a third node has claimed it");
}
