//! Tests a replica that reconnects.

use super::*;

/// Connects a replica that resumes from `offset`, which must have one digit. Every call uses the same replica address.
fn connect(replication: &mut Replication, offset: u64) -> LinkId {
    let info = ReplicaInfo { port: 7001, psync2: true, ..ReplicaInfo::default() };
    let (link, id) = (replication.new_link(), replication.history.id.clone());
    let ack = format!("*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n{offset}\r\n");
    replication.synchronise(link, info, Some((id.as_bytes(), offset as i64 + 1)), ack.as_bytes());
    perform(replication);
    link
}

fn strict_primary() -> Replication {
    let mut replication = primary(0);
    replication.options.stall_timeout = Some(1500);
    replication.log().activate();
    replication.log().append(&"first".into());
    replication
}

#[test]
fn a_replica_with_a_half_open_connection_counts_once() {
    for (silence, connections) in [(100, 2), (2000, 1)] {
        let mut replication = strict_primary();
        connect(&mut replication, 5);
        replication.tick(silence);
        connect(&mut replication, 5);
        assert_eq!((replication.count_acks(5, false).0, replication.replicas().len()), (1, connections));
    }
}

#[test]
fn unacknowledged_writes_beyond_the_backlog_are_kept_for_a_few_seconds() {
    for (delay, full_syncs) in [(4000, 0), (6000, 1)] {
        let mut replication = strict_primary();
        let link = connect(&mut replication, 5);
        replication.log().append(&vec![b'x'; 3 << 20].into());
        assert_eq!(pull(&replication, link).len(), 3 << 20);
        replication.closed(link, "reset");
        replication.tick(delay);
        connect(&mut replication, 5);
        assert_eq!(replication.counters.full, full_syncs);
    }
}

#[test]
fn a_lagging_replica_does_not_replace_the_newer_data_of_another() {
    let mut world = World::new(2);
    world.follow(1, 0);
    world.write(0);
    let id = world.nodes[0].history.id.clone();
    let next = world.nodes[1].offset() as i64 + 1;
    for (node, id, next, is_refused) in
        [(1, &*id, next + 1, true), (1, &*id, next, false), (1, "other", next + 1, false), (0, &*id, next + 1, false)]
    {
        assert_eq!(world.nodes[node].refusal_from(Some((id.as_bytes(), next))).is_some(), is_refused);
    }
}

#[test]
fn a_lagging_replica_learns_where_a_new_history_starts() {
    let id = "b".repeat(40);
    let reply_to = |reads_any_format| {
        let mut primary = primary(0);
        primary.log().activate();
        submit_write(&mut primary, 0);
        primary.history.fork(id.clone(), primary.offset());
        let former = primary.history.former.clone();
        let info = ReplicaInfo { psync2: true, reads_any_format, ..ReplicaInfo::default() };
        primary.synchronise(LinkId(9), info, Some((former.as_bytes(), 1)), &[]);
        let sent = |action| if let Action::Send(_, bytes) = action { Some(bytes.to_vec()) } else { None };
        String::from_utf8(primary.take_actions().into_iter().find_map(sent).unwrap()).unwrap()
    };
    assert_eq!(reply_to(false), format!("+CONTINUE {id}\r\n"));
    let mut replica = node(1);
    finish_handshake(&mut replica, &reply_to(true));
    assert_eq!([replica.id_at(49), replica.id_at(50)], [&replica.history.former, &id]);
}

#[test]
fn a_silent_sync_is_probed() {
    for reply in ["\n".to_owned(), format!("+FULLRESYNC {} 0\r\n", "b".repeat(40))] {
        let mut replica = node(1);
        finish_handshake(&mut replica, &reply);
        assert!(replica.upstream().unwrap().may_get_snapshot());
        let start = replica.now;
        let probed_at = (1..40).find(|tick| {
            replica.tick(start + tick * 100);
            replica.take_actions().iter().any(|action| matches!(action, Action::Send(_, bytes) if bytes == "\n"))
        });
        assert!(probed_at.is_some_and(|tick| tick > 15), "{probed_at:?}");
    }
}
