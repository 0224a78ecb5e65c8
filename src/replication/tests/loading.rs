//! Tests a replica's loading of a snapshot, and full syncs from a running primary that is reloading its data (DEBUG LOADAOF).

use super::*;

#[test]
fn full_sync_waits_for_local_load() {
    let mut replication = primary(0);
    replication.set_disk(Disk { loading: true, ..Disk::default() });
    let link = replication.new_link();
    replication.synchronise(link, ReplicaInfo { knows_end_mark: true, ..ReplicaInfo::default() }, None, &[]);
    assert!(!(0..20).any(|tick| {
        replication.tick(tick * 100);
        perform(&mut replication)
    }));
    replication.set_disk(Disk::default());
    replication.tick(2100);
    assert!(perform(&mut replication));
}

#[test]
fn flush_waits_for_cores_to_enter_loading() {
    let mut replica = node(1);
    let link = finish_handshake(&mut replica, &format!("+FULLRESYNC {} 100\r\n", "f".repeat(40)));
    replica.received(link, "$4\r\nkeys");
    assert!(perform(&mut replica) || replica.is_settled());
    replica.snapshot_kept();
    let mut emitted = replica.take_actions().into_iter();
    assert!(emitted.any(|action| matches!(action, Action::Stand(node_state) if node_state.loading)));
    assert!(!emitted.any(|action| matches!(action, Action::Empty)));
    replica.stood();
    assert!(replica.take_actions().iter().any(|action| matches!(action, Action::Empty)));
    assert!(replica.is_emptied());
}

#[test]
fn the_link_is_paused_while_either_queue_is_full() {
    let mut replica = node(1);
    let link = finish_handshake(&mut replica, &format!("+FULLRESYNC {} 100\r\n", "f".repeat(40)));
    replica.received(link, "$4\r\nkeys");
    let pause = |replica: &mut Replication, is_full| {
        replica.set_loader_full(is_full);
        replica
            .take_actions()
            .into_iter()
            .find_map(|it| if let Action::Pause(_, pause) = it { Some(pause) } else { None })
    };
    let changes = [true, true, false, true].map(|is_full| pause(&mut replica, is_full));
    assert_eq!(changes, [Some(true), None, Some(false), Some(true)]);
    replica.received(link, vec![0; limits::EARLY_INPUT + 1]);
    assert_eq!(pause(&mut replica, false), None);
}

#[test]
fn clients_see_loading_only_after_grace_period() {
    let mut replica = node(1);
    let link = finish_handshake(&mut replica, &format!("+FULLRESYNC {} 100\r\n", "f".repeat(40)));
    replica.received(link, "$4\r\nkeys");
    perform(&mut replica);
    replica.snapshot_kept();
    let began = replica.now;
    for (passed, waits) in
        [(0, PausedClients::Everybody), (400, PausedClients::Everybody), (600, PausedClients::Nobody)]
    {
        replica.tick(began + passed);
        while replica.take_actions().iter().any(|action| matches!(action, Action::Stand(_))) {
            replica.stood();
        }
        assert_eq!((replica.node_state.loading, replica.node_state.waits), (true, waits), "after {passed} ms");
    }
}

#[test]
fn flush_timing_follows_load_mode() {
    for (load, keys, expected) in [
        (options::Load::Spooled, 5, "+end"),
        (options::Load::DirectIfEmpty, 5, "+end"),
        (options::Load::DirectIfEmpty, 0, "begin-"),
        (options::Load::Beside, 5, "-"),
    ] {
        let mut replica = node(1);
        replica.options.load = load;
        replica.follow(Some(("host".into(), 9)));
        let mut seen = String::new();
        let mut link = None;
        let mut lines = [
            "+PONG\r\n".to_owned(),
            "+OK\r\n+OK coreslot\r\n".to_owned(),
            format!("+FULLRESYNC {} 100\r\n", "f".repeat(40)),
            "$4\r\n".to_owned(),
            "keys".to_owned(),
        ]
        .into_iter();
        for _ in 0..20 {
            replica.tick(100);
            for action in replica.take_actions() {
                match action {
                    Action::Stand(_) => replica.stood(),
                    Action::Connect(number, ..) => {
                        link = Some(number);
                        replica.opened(number);
                    }
                    Action::CountKeys => replica.counted(keys),
                    Action::BeginLoad { spooled } => seen.push(if spooled { '+' } else { '-' }),
                    Action::EndLoad if seen.ends_with('+') => replica.snapshot_kept(),
                    Action::Empty if replica.upstream().is_some_and(|upstream| upstream.progress().1 > 0) => {
                        seen.push_str("early");
                    }
                    Action::Empty => seen.push_str(if seen.ends_with('+') { "end" } else { "begin" }),
                    _ => {}
                }
            }
            if let Some((link, line)) = link.and_then(|link| Some((link, lines.next()?))) {
                replica.received(link, line.as_bytes().to_vec());
            }
        }
        assert_eq!(seen, expected, "{load:?} with {keys} keys");
    }
}
