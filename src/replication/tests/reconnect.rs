//! Tests a replica that replaces a stalled connection.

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
