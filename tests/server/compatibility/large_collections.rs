//! Compares collections of thousands of elements with redis-server, under changes at both ends and in the middle. Only
//! collections this large are stored as trees and share nodes with a snapshot.

use crate::common::Node;
use crate::common::client::{Client, encode};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// The number of distinct elements.
const ELEMENTS: u64 = 6000;

/// The number of pipelines per setting. Some only add elements, and the others mix all commands.
const ROUNDS: u64 = 30;
const PIPELINE: usize = 100;

/// Generates commands from templates, replacing each `$` placeholder with random arguments.
struct Commands {
    random: Xoshiro256PlusPlus,
    last_id: u64,
}

impl Commands {
    fn below(&mut self, end: u64) -> u64 {
        self.random.next_u64() % end
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize]
    }

    fn generate(&mut self, patterns: &[&str]) -> Vec<String> {
        self.one_of(patterns).split(' ').flat_map(|token| self.expand(token)).collect()
    }

    fn expand(&mut self, token: &str) -> Vec<String> {
        let (number, few) = (self.below(ELEMENTS), self.one_of(&[1, 1, 3, 20, 150]));
        let (run, id) = (number..number + few, self.below(self.last_id + 2));
        match token {
            "$element" => vec![element(number)],
            "$elements" => run.map(element).collect(),
            "$numbers" => run.map(|number| number.to_string()).collect(),
            "$scored" => run.flat_map(|number| [self.below(ELEMENTS).to_string(), element(number)]).collect(),
            "$unscored" => run.flat_map(|number| ["0".to_owned(), element(number)]).collect(),
            "$fields" => run.flat_map(|number| [element(number), element(self.below(ELEMENTS))]).collect(),
            "$number" => vec![number.to_string()],
            "$few" => vec![few.to_string()],
            "$-few" => vec![format!("-{few}")],
            "$span" => vec![run.start.to_string(), run.end.to_string()],
            "$between" => vec![format!("[{}", element(run.start)), format!("({}", element(run.end))],
            "$id" => vec![format!("{id}-0")],
            "$ids" => (id..id + few).map(|id| format!("{id}-0")).collect(),
            "$next-id" => {
                self.last_id += 1;
                vec![format!("{}-0", self.last_id)]
            }
            _ => vec![self.one_of(&token.split('|').collect::<Vec<_>>()).to_owned()],
        }
    }
}

/// Returns the element for `number`. One element in eight is too long for a listpack, and one in a hundred fills a list node.
fn element(number: u64) -> String {
    let padding =
        [(100, 9000), (8, 80)].iter().find(|(each, _)| number.is_multiple_of(*each)).map_or(0, |(_, bytes)| *bytes);
    format!("{number:05}{}", "x".repeat(padding))
}

/// Sends the same commands to redis-server and coreslot under each of the `settings`, and compares the replies and the final
/// data. `adding` holds the templates of commands that add elements, and `others` the remaining templates.
fn compare(settings: &[&str], adding: &[&str], others: &[&str]) {
    let args = ["--enable-debug-command", "yes", "--data-cores", "2", "--pin-cores", "no"];
    let servers = [Node::redis(&args[..2]), Node::start(&args)];
    let mut clients = servers.each_ref().map(Node::connect);
    let all = [adding, others].concat();
    for (seed, setting) in (0..).zip(settings) {
        let mut commands = Commands { random: Xoshiro256PlusPlus::seed_from_u64(seed), last_id: 0 };
        let assert_same = |clients: &mut [Client; 2], line: &str| {
            assert_eq!(clients[0].run(line), clients[1].run(line), "{setting}: {line}")
        };
        assert_same(&mut clients, "FLUSHALL");
        assert_same(&mut clients, &format!("CONFIG SET {setting}"));
        for round in 0..ROUNDS {
            let patterns = if round % 10 < 4 { adding } else { &all };
            let pipeline: Vec<_> = (0..PIPELINE).map(|_| commands.generate(patterns)).collect();
            if round % 5 == 0 {
                clients[1].run("BGSAVE");
            }
            compare_replies(&mut clients, &pipeline, &format!("{setting}, round {round}"));
        }
        assert_same(&mut clients, "DEBUG DIGEST");
        assert_same(&mut clients, "DEBUG RELOAD");
        assert_same(&mut clients, "DEBUG DIGEST");
    }
}

fn compare_replies(clients: &mut [Client; 2], pipeline: &[Vec<String>], when: &str) {
    let bytes: Vec<u8> = pipeline.iter().flat_map(|command| encode(command)).collect();
    clients.iter_mut().for_each(|client| client.send(&bytes));
    for command in pipeline {
        let [expected, found] = clients.each_mut().map(Client::reply);
        let (command, redis, node) = (command.join(" "), expected.text(), found.text());
        assert!(expected == found, "{when}: {command:.200}\n  redis: {redis:.200}\n  node:  {node:.200}");
    }
}

#[test]
fn lists() {
    compare(
        &["list-max-listpack-size -2", "list-max-listpack-size 3", "list-max-listpack-size 1 list-compress-depth 2"],
        &["LPUSH|RPUSH a|b $elements", "LINSERT a|b BEFORE|AFTER $element $element"],
        &[
            "LPOP|RPOP a|b $few",
            "LREM a|b -2|0|1 $element",
            "LTRIM a|b $few $-few",
            "LMOVE a|b a|b LEFT|RIGHT LEFT|RIGHT",
            "LSET a|b $number $element",
            "LRANGE a|b $span",
            "LPOS a|b $element RANK 1|-1|2 COUNT 3",
            "COPY a|b c REPLACE",
        ],
    );
}

#[test]
fn sorted_sets() {
    compare(
        &["zset-max-listpack-entries 128", "zset-max-listpack-entries 1000 zset-max-listpack-value 10000"],
        &["ZADD a|b $scored", "ZADD a|b GT|LT|NX|XX CH $scored", "ZADD words $unscored"],
        &[
            "ZREM a|b|words $elements",
            "ZPOPMIN|ZPOPMAX a|b|words $few",
            "ZREMRANGEBYRANK|ZREMRANGEBYSCORE|ZCOUNT a|b $span",
            "ZREMRANGEBYLEX|ZLEXCOUNT|ZRANGEBYLEX words $between",
            "ZINCRBY a|b $-few $element",
            "ZRANK|ZREVRANK|ZSCORE a|b|words $element",
            "ZRANGE|ZREVRANGE|ZRANGEBYSCORE a|b $span WITHSCORES",
            "ZREVRANGEBYSCORE a|b $number 0 LIMIT $few 20",
        ],
    );
}

#[test]
fn sets_and_hashes() {
    compare(
        &[
            "set-max-intset-entries 512",
            "set-max-intset-entries 10000 hash-max-listpack-entries 1000 hash-max-listpack-value 10000",
        ],
        &["SADD a|b $elements", "SADD numbers $numbers", "HSET hash $fields"],
        &[
            "SREM|SMISMEMBER a|b $elements",
            "SREM|SMISMEMBER numbers $numbers",
            "SMOVE a|b a|b $element",
            "SINTERCARD 2 a b",
            "HDEL|HMGET hash $elements",
            "HSETNX hash $element $element",
        ],
    );
}

#[test]
fn streams() {
    compare(
        &["stream-node-max-entries 100", "stream-node-max-entries 3", "stream-node-max-entries 1"],
        &["XADD s $next-id one|other $element"],
        &[
            "XDEL s $id",
            "XTRIM s MAXLEN $number",
            "XRANGE s $id + COUNT $few",
            "XREVRANGE s $id - COUNT $few",
            "XGROUP CREATE s g 0",
            "XREADGROUP GROUP g one|other COUNT $few STREAMS s >",
            "XACK s g $ids",
            "XAUTOCLAIM s g one|other 0 $id COUNT $few JUSTID",
            "XPENDING s g",
        ],
    );
}
