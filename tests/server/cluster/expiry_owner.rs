//! Only the primary that serves a slot expires its data, and every expiration reaches the other copies.

use crate::cluster::slot_migration::{args, await_message, begin_import, pair, send_syncslots, state};
use crate::common::{Node, eventually};

#[test]
fn a_migration_target_keeps_fields_whose_ttl_is_extended_late() {
    for cores in ["1", "3"] {
        let [source, target] = pair(&args(cores));
        let (mut link, mut client) = (begin_import(&source, &target), target.connect());
        let keys = Vec::from_iter((0..100).map(|number| format!("{{{}}}{number}", ["b", "c", "f", "j"][number % 4])));
        for key in &keys {
            link.begin(&format!("HSET {key} extended 1 persisted 2 expired 3"));
            link.begin(&format!("HPEXPIREAT {key} 1 FIELDS 3 extended persisted expired"));
        }
        eventually("the hashes have arrived", || client.run("INFO commandstats").contains("hpexpireat:calls=100,"));
        // The target's own hashes show when active expiry has run on every core.
        (0..100).for_each(|key| _ = client.run(&format!("HSETEX {key} PX 1 FIELDS 1 a 1")));
        eventually("the target's own hashes have expired", || client.run("DBSIZE").int() == 0);
        for key in &keys {
            link.begin(&format!("HPEXPIREAT {key} 8000000000000 FIELDS 1 extended"));
            link.begin(&format!("HPERSIST {key} FIELDS 1 persisted"));
        }
        send_syncslots(&mut link, "PAUSED");
        await_message(&mut link, "REQUEST-FAILOVER");
        send_syncslots(&mut link, "FAILOVER-GRANTED");
        eventually("the import succeeds", || state(&target) == "success" && client.run("EXISTS b") == ":0\r\n");
        for key in &keys {
            let times = client.run(&format!("HPEXPIRETIME {key} FIELDS 2 extended persisted"));
            assert_eq!(times, "*2\r\n:8000000000000\r\n:-1\r\n", "{key}");
            eventually("the new owner expires the third field", || client.run(&format!("HLEN {key}")).int() == 2);
        }
    }
}

#[test]
fn an_import_source_can_extend_the_ttl_of_an_expired_field() {
    let ours = |cores| Node::start(&["--data-cores", cores]);
    for node in [Node::newer("valkey-server", &[]), ours("1"), ours("3")] {
        let mut source = node.connect();
        source.run_all(
            "CONFIG SET import-mode yes; CLIENT IMPORT-SOURCE ON; HSET h a 1 b 2; HPEXPIREAT h 1 FIELDS 2 a b",
        );
        assert_eq!(node.connect().run("HEXISTS h a").int(), 0);
        source.run_all("HINCRBY h a 5; HPERSIST h FIELDS 1 a; HEXPIRE h 9000 FIELDS 1 b");
        assert_eq!(node.connect().run("HMGET h a b").strings(), ["6", "2"]);
    }
}

#[test]
fn a_field_that_an_unreplicated_write_finds_expired_is_deleted_in_every_copy() {
    let writes = ["HINCRBY f 1", "HSETNX f 1", "HINCRBYFLOAT f 1", "HSET f 1", "HDEL f", "HSETEX KEEPTTL FIELDS 1 f 1"];
    let script = "redis.set_repl(redis[ARGV[1]]) redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3))";
    for cores in ["1", "3"] {
        let args = ["--data-cores", cores, "--appendonly", "yes", "--enable-debug-command", "yes"];
        let (primary, replica) = (Node::start(&args), Node::start(&args[..2]));
        replica.follow(&primary);
        let mut client = primary.connect();
        client.run_all("DEBUG SET-ACTIVE-EXPIRE 0");
        for (mode, excluded) in
            [("REPL_NONE", vec![&replica, &primary]), ("REPL_AOF", vec![&replica]), ("REPL_REPLICA", vec![&primary])]
        {
            for (key, write) in writes.iter().enumerate() {
                client.run_all(&format!("HSET {key} f 1 other 2; HPEXPIRE {key} 1 FIELDS 1 f"));
                eventually("the field has expired", || client.run(&format!("HPTTL {key} FIELDS 1 f")).contains("-2"));
                let args = format!("1 {key} {mode} {write}");
                assert_eq!(
                    client.call(&Vec::from_iter(["EVAL", script].into_iter().chain(args.split(' ')))),
                    "$-1\r\n"
                );
            }
            replica.catch_up(&primary);
            client.run_all("DEBUG LOADAOF");
            for node in excluded {
                let lengths =
                    Vec::from_iter((0..writes.len()).map(|key| node.connect().run(&format!("HLEN {key}")).int()));
                assert_eq!(lengths, [1; 6], "{mode}");
            }
        }
    }
}
