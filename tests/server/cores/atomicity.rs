//! A standalone node behaves as one server with any number of data cores: replies are in order, cross-core commands are atomic,
//! and a client that disconnects leaves no shard locked.

use crate::common::{Node, client::encode, eventually};
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

const CORES: [&str; 4] = ["1", "2", "3", "8"];

/// Keys in different slots, which spread over the cores.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

fn nodes() -> impl Iterator<Item = Node> {
    CORES.into_iter().map(|cores| Node::start(&["--data-cores", cores]))
}

#[test]
pub fn pipeline_replies_are_ordered() {
    for node in nodes() {
        let mut client = node.connect();
        let lines = (0..2000).flat_map(|i| {
            let key = format!("key:{i}");
            [vec!["SET".into(), key.clone(), i.to_string()], vec!["GET".into(), key.clone()], vec!["PING".into(), key]]
        });
        let lines: Vec<Vec<String>> = lines.collect();
        client.send(&lines.iter().flat_map(|line| encode(line)).collect::<Vec<u8>>());
        for i in 0..2000 {
            assert_eq!(client.reply(), "+OK\r\n");
            assert_eq!(client.reply().strings(), [i.to_string()]);
            assert_eq!(client.reply().strings(), [format!("key:{i}")]);
        }
    }
}

#[test]
fn pipeline_resumes_after_cross_core_commands() {
    for node in nodes() {
        let mut client = node.connect();
        let round =
            ["SET a 1", "MGET a b c d", "DBSIZE", "INCR b", "MULTI", "INCR b", "INCR c", "EXEC", "DEL a b c d", "PING"];
        let bytes: Vec<u8> =
            round.iter().flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect::<Vec<u8>>().repeat(200);
        // Send chunks that are not aligned with command boundaries.
        bytes.chunks(777).for_each(|chunk| client.send(chunk));
        for _ in 0..200 {
            let replies: Vec<String> = (0..round.len()).map(|_| client.reply().text()).collect();
            assert_eq!(
                replies.concat(),
                "+OK\r\n*4\r\n$1\r\n1\r\n$-1\r\n$-1\r\n$-1\r\n:1\r\n:1\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:2\r\n:1\r\n:3\r\n+PONG\r\n"
            );
        }
    }
}

#[test]
pub fn mset_and_exec_are_atomic_over_several_cores() {
    const WRITERS: usize = 3;
    for node in nodes() {
        let done = AtomicBool::new(false);
        thread::scope(|scope| {
            for writer in 0..WRITERS {
                let (node, done) = (&node, &done);
                scope.spawn(move || {
                    let mut client = node.connect();
                    for round in 0..300 {
                        let value = format!("{writer}:{round}");
                        let pairs: Vec<String> = KEYS.iter().map(|key| format!("{key} {value}")).collect();
                        if round % 2 == 0 {
                            assert_eq!(client.run(&format!("MSET {}", pairs.join(" "))), "+OK\r\n");
                        } else {
                            client.begin("MULTI");
                            KEYS.iter().for_each(|key| client.begin(&format!("SET {key} {value}")));
                            client.begin("EXEC");
                            (0..=KEYS.len()).for_each(|_| drop(client.reply()));
                            assert_eq!(
                                client.reply().text(),
                                format!("*{}\r\n{}", KEYS.len(), "+OK\r\n".repeat(KEYS.len()))
                            );
                        }
                    }
                    if writer == 0 {
                        done.store(true, Ordering::Relaxed);
                    }
                });
            }
            let mut reader = node.connect();
            let mut seen = 0;
            while !done.load(Ordering::Relaxed) {
                let values = reader.run(&format!("MGET {}", KEYS.join(" "))).strings();
                let distinct: HashSet<&String> = values.iter().collect();
                assert!(distinct.len() <= 1 && [0, KEYS.len()].contains(&values.len()), "{values:?}");
                seen += 1;
            }
            assert!(seen > 0);
        });
    }
}

#[test]
fn rename_between_cores_is_atomic() {
    for node in nodes() {
        let done = AtomicBool::new(false);
        node.connect().run("SET a precious");
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut client = node.connect();
                for round in 0..600 {
                    let (from, to) = (KEYS[round % KEYS.len()], KEYS[(round + 1) % KEYS.len()]);
                    assert_eq!(client.run(&format!("RENAME {from} {to}")), "+OK\r\n");
                }
                done.store(true, Ordering::Relaxed);
            });
            let mut reader = node.connect();
            while !done.load(Ordering::Relaxed) {
                assert_eq!(reader.run(&format!("EXISTS {}", KEYS.join(" "))).int(), 1);
                assert_eq!(reader.run(&format!("MGET {}", KEYS.join(" "))).strings(), ["precious"]);
            }
        });
    }
}

#[test]
fn cross_core_copy_preserves_value_and_ttl() {
    for node in nodes() {
        let mut client = node.connect();
        client.run("SET a value EX 1000");
        for pair in KEYS.windows(2) {
            assert_eq!(client.run(&format!("COPY {} {}", pair[0], pair[1])), ":1\r\n");
        }
        assert_eq!(client.run("GET h").strings(), ["value"]);
        assert!((990..=1000).contains(&client.run("TTL h").int()));
        assert_eq!(client.run("COPY a h"), ":0\r\n");
        assert_eq!(client.run(&format!("DEL {}", KEYS.join(" "))).int(), 8);
    }
}

#[test]
fn sinter_sunionstore_and_sort_use_keys_of_every_core() {
    for node in nodes() {
        let mut client = node.connect();
        for (rank, key) in KEYS.into_iter().enumerate() {
            client.run(&format!("SADD set:{key} all {key}"));
            client.run(&format!("SADD keys {key}"));
            client.run(&format!("SET rank:{key} {}", KEYS.len() - rank));
        }
        let every = KEYS.map(|key| format!("set:{key}")).join(" ");
        assert_eq!(client.run(&format!("SINTER {every}")).strings(), ["all"]);
        assert_eq!(client.run(&format!("SUNIONSTORE union {every}")), ":9\r\n");
        assert_eq!(client.run("SDIFFSTORE rest union keys"), ":1\r\n");
        let sorted: Vec<String> = KEYS.into_iter().rev().map(String::from).collect();
        assert_eq!(client.run("SORT keys BY rank:*").strings(), sorted);
        client.run("MULTI");
        client.run("SORT keys BY rank:* DESC LIMIT 0 3 GET rank:* STORE list");
        client.run("LRANGE list 0 -1");
        assert_eq!(client.run("EXEC").text(), "*2\r\n:3\r\n*3\r\n$1\r\n8\r\n$1\r\n7\r\n$1\r\n6\r\n");
    }
}

#[test]
fn watch_sees_changes_on_every_core() {
    for node in nodes() {
        let (mut client, mut other) = (node.connect(), node.connect());
        for key in KEYS {
            client.run(&format!("WATCH {}", KEYS.join(" ")));
            other.run(&format!("SET {key} changed"));
            client.run("MULTI");
            client.run("SET a mine");
            assert_eq!(client.run("EXEC"), "*-1\r\n", "{key} was changed");
            client.run(&format!("WATCH {}", KEYS.join(" ")));
            client.run("MULTI");
            client.run("SET b mine");
            assert_eq!(client.run("EXEC"), "*1\r\n+OK\r\n");
        }
    }
}

#[test]
fn keyspace_commands_cover_all_cores() {
    const COUNT: usize = 500;
    for node in nodes() {
        let mut client = node.connect();
        for i in 0..COUNT {
            client.run(&format!("SET key:{i} {i}"));
        }
        let all: HashSet<String> = (0..COUNT).map(|i| format!("key:{i}")).collect();
        assert_eq!(client.run("DBSIZE").int() as usize, COUNT);
        assert_eq!(client.run("KEYS *").strings().into_iter().collect::<HashSet<_>>(), all);
        assert_eq!(client.run("KEYS key:49?").strings().len(), 10);
        let (mut cursor, mut found) = ("0".to_owned(), HashSet::new());
        loop {
            let mut reply = client.run(&format!("SCAN {cursor} COUNT 7")).strings().into_iter();
            cursor = reply.next().expect("a cursor");
            found.extend(reply);
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(found, all);
        let random: HashSet<String> = (0..300).flat_map(|_| client.run("RANDOMKEY").strings()).collect();
        assert!(random.is_subset(&all) && random.len() > 50, "{} distinct keys", random.len());
        assert_eq!(client.run("FLUSHALL"), "+OK\r\n");
        assert_eq!(client.run("DBSIZE"), ":0\r\n");
        assert_eq!(client.run("RANDOMKEY"), "$-1\r\n");
    }
}

#[test]
fn swapdb_swaps_on_every_core() {
    for node in nodes() {
        let mut client = node.connect();
        KEYS.iter().for_each(|key| drop(client.run(&format!("SET {key} zero"))));
        assert_eq!(client.run("SWAPDB 0 5"), "+OK\r\n");
        assert_eq!(client.run("DBSIZE"), ":0\r\n");
        client.run("SELECT 5");
        assert_eq!(client.run(&format!("MGET {}", KEYS.join(" "))).strings().len(), 8);
    }
}

#[test]
pub fn publish_and_client_list_reach_every_core() {
    for node in nodes() {
        let mut subscribers: Vec<_> = (0..16).map(|_| node.connect()).collect();
        for (number, subscriber) in subscribers.iter_mut().enumerate() {
            subscriber.run(&format!("CLIENT SETNAME client:{number}"));
            subscriber.run("SUBSCRIBE news");
        }
        let mut client = node.connect();
        assert_eq!(client.run("PUBLISH news hello"), ":16\r\n");
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.reply(), "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n");
        }
        assert_eq!(client.run("PUBSUB NUMSUB news"), "*2\r\n$4\r\nnews\r\n:16\r\n");
        let list = client.run("CLIENT LIST").text();
        (0..16).for_each(|number| assert!(list.contains(&format!(" name=client:{number} ")), "{list}"));
        assert_eq!(client.run("CLIENT KILL TYPE pubsub"), ":16\r\n");
        subscribers.into_iter().for_each(|subscriber| assert_eq!(subscriber.read_to_end(), ""));
        eventually("the killed clients are unsubscribed", || client.run("PUBLISH news again") == ":0\r\n");
    }
}

#[test]
fn disconnect_releases_shard_locks() {
    for node in nodes() {
        let mut client = node.connect();
        let spanning = [
            format!("MGET {}", KEYS.join(" ")),
            format!("MSET {} 1", KEYS.join(" 1 ")),
            format!("WATCH {}", KEYS.join(" ")),
            "DBSIZE".to_owned(),
            "FLUSHALL".to_owned(),
        ];
        for round in 0..100 {
            let mut dying = node.connect();
            // Make sure that the connection was accepted. Otherwise the CLIENT LIST check below could miss it.
            assert_eq!(dying.run("PING"), "+PONG\r\n");
            if round % 2 == 0 {
                dying.begin("MULTI");
            }
            for line in &spanning {
                dying.begin(line);
            }
            if round % 4 == 0 {
                dying.begin("EXEC");
            }
            // Disconnect without reading the replies.
            drop(dying);
        }
        eventually("the dropped connections are closed", || client.run("CLIENT LIST").text().lines().count() == 3);
        assert_eq!(client.run(&format!("MSET {} 2", KEYS.join(" 2 "))), "+OK\r\n");
        assert_eq!(client.run(&format!("MGET {}", KEYS.join(" "))).strings(), ["2"; 8]);
    }
}

#[test]
fn maxclients_is_exact_when_all_cores_accept() {
    let node = Node::start(&["--data-cores", "4", "--maxclients", "150"]);
    let mut first = node.connect();
    eventually("one client is left", || first.run("INFO clients").contains("connected_clients:1\r"));
    node.freeze();
    let mut clients = Vec::from_iter((0..200).map(|_| node.connect()));
    node.signal("CONT");
    let replies = clients.iter_mut().filter_map(|client| client.try_call(&["PING"]).ok());
    assert_eq!(replies.filter(|reply| reply.contains("PONG")).count(), 149);
}
