//! Clients observe expiry times, writes, published messages and invalidations in the order of the commands that caused them.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

fn pipeline(lines: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<u8> {
    lines.into_iter().flat_map(|line| encode(&Vec::from_iter(line.as_ref().split(' ')))).collect()
}

fn unix_ms(client: &mut Client) -> i64 {
    let time: Vec<i64> = client.run("TIME").strings().iter().map(|part| part.parse().unwrap()).collect();
    time[0] * 1000 + time[1] / 1000
}

#[test]
fn a_ttl_starts_after_the_slow_command_before_it() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--slowlog-log-slower-than", "1000"]);
        let mut client = node.connect();
        // With three cores, each of these hash tags belongs to a different core.
        for tag in ["a", "c", "d"] {
            client.run(&format!(
                "RPUSH {tag} {}",
                Vec::from_iter((0..20_000).map(|n| (n * 7919 % 20_000).to_string())).join(" ")
            ));
            let (sort, set) = (format!("SORT {tag} STORE {{{tag}}}sorted"), format!("SET {{{tag}}}lock A PX 600000"));
            for lines in [vec![&*sort, &set], vec!["MULTI", &sort, "EXEC", &set]] {
                client.run("SLOWLOG RESET");
                let before = unix_ms(&mut client);
                client.send(&pipeline(&lines));
                lines.iter().for_each(|_| _ = client.reply());
                let started = client.run(&format!("PEXPIRETIME {{{tag}}}lock")).int() - 600_000;
                let log = client.run("SLOWLOG GET").text();
                let entry = &log[..log.find("SORT").expect("SORT is slow")];
                let sort_us: i64 = entry.rsplit(':').next().unwrap().lines().next().unwrap().parse().unwrap();
                assert!(started >= before + sort_us / 1000 - 1, "{lines:?}: {started} < {before} + {sort_us} us");
            }
        }
    }
}

#[test]
fn a_pipeline_is_seen_in_order_while_multi_core_waiters_are_woken() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let [mut writer, mut reader, mut consumer, mut producer] = [(); 4].map(|()| node.connect());
        writer.run("MSET c0 0 c1 0 c2 0 c3 0 c4 0 c5 0 c6 0 c7 0");
        for round in 0..500 {
            consumer.begin("BRPOP q0 q1 q2 q3 0");
            reader.run("MGET q0 q1 q2 q3");
            reader.begin("MGET c0 c1 c2 c3 c4 c5 c6 c7");
            producer.begin(&format!("LPUSH q{} job", round % 4));
            writer.send(&pipeline((0..8).map(|number| format!("INCR c{number}"))));
            let counters: Vec<u32> = reader.reply().strings().iter().map(|it| it.parse().unwrap()).collect();
            assert!(counters.iter().rev().is_sorted(), "{counters:?}");
            assert_eq!((producer.reply().int(), consumer.reply().strings().len()), (1, 2));
            (0..8).for_each(|_| _ = writer.reply());
        }
    }
}

#[test]
fn messages_of_pipelined_scripts_keep_their_order_on_every_node() {
    for (cores, aof) in [("1", "no"), ("3", "no"), ("3", "yes")] {
        let nodes =
            [(); 2].map(|()| Node::start(&["--cluster-enabled", "yes", "--data-cores", cores, "--appendonly", aof]));
        Node::form_cluster(&nodes.each_ref(), 1);
        let mut subscribers = [0, 0, 0, 1].map(|node| nodes[node].connect());
        subscribers.iter_mut().for_each(|client| _ = client.run("SUBSCRIBE news"));
        let script = "redis.call('set',KEYS[1],1)redis.call('publish','news',KEYS[1])";
        let mut publisher = nodes[0].connect();
        publisher.send(&pipeline((0..300).map(|number| format!("EVAL {script} 1 {number}"))));
        for client in &mut subscribers {
            (0..300).for_each(|number| assert_eq!(client.reply().strings()[2], number.to_string()));
        }
    }
}

#[test]
fn keyspace_events_and_messages_of_a_pipeline_keep_their_order() {
    for (cores, aof) in [("1", "yes"), ("3", "no"), ("3", "yes")] {
        let node = Node::start(&["--data-cores", cores, "--appendonly", aof, "--notify-keyspace-events", "E$"]);
        let mut subscribers = [(); 3].map(|()| node.connect());
        subscribers.iter_mut().for_each(|client| _ = client.run("PSUBSCRIBE *"));
        let mut publisher = node.connect();
        publisher.send(&pipeline((0..300).flat_map(|number| match number % 50 {
            10 => vec!["MULTI".into(), format!("PUBLISH news {number}")],
            11 => vec![format!("SET {number} 1"), "EXEC".into()],
            30 => vec![format!("PUBLISH news {number}")],
            _ => vec![format!("SET {number} 1")],
        })));
        for client in &mut subscribers {
            (0..300).for_each(|number| assert_eq!(client.reply().strings()[3], number.to_string()));
        }
    }
}

#[test]
fn a_blocked_client_gets_an_invalidation_before_a_later_job() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let mut writers = [(); 3].map(|()| node.connect());
        let mut worker = node.connect();
        worker.run("HELLO 3");
        worker.run("CLIENT TRACKING ON");
        for round in 0..60 {
            let writer = &mut writers[round % 3];
            worker.run(&format!("GET k{round}"));
            worker.begin(&format!("BLPOP q{round} 0"));
            eventually("the worker blocks", || writer.run("INFO clients").contains("blocked_clients:1"));
            writer.send(&pipeline([format!("SET k{round} new"), format!("LPUSH q{round} job")]));
            assert!(worker.reply().contains("invalidate") && worker.reply().contains("job"), "round {round}");
            (0..2).for_each(|_| _ = writer.reply());
        }
    }
}

#[test]
fn a_client_gets_its_own_events_before_it_unsubscribes() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--appendonly", "yes", "--notify-keyspace-events", "E$"]);
        for [first, second, last] in
            [["MULTI", "UNSUBSCRIBE", "EXEC"], ["PING", "UNSUBSCRIBE", "PING"], ["PING", "RESET", "PING"]]
        {
            let mut client = node.connect();
            client.run("HELLO 3");
            client.run("SUBSCRIBE __keyevent@0__:set");
            client.send(&pipeline([first, "SET a 1", "SET c 1", "SET d 1", second, last, "QUIT"]));
            assert_eq!(client.read_to_end().text().matches("message").count(), 3, "{first} {second} on {cores} cores");
        }
    }
}
