//! The order checker. Clients send random pipelines, disconnect and pause writes while slots move between cores. The test passes
//! if some serial order of the commands produces the same replies and the same final data.

mod messages;
mod model;
mod search;

use crate::testing::{Connection, Node, encode, replies};
use coreslot_contract::settings::Settings;
use model::{Key, Op};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use search::{Event, find_order};

const STRINGS: [Key; 4] = ["s0", "s1", "s2", "s3"];
const LISTS: [Key; 3] = ["l0", "l1", "l2"];

/// A test client that sends pipelines and records the replies.
struct Client {
    connection: Connection,
    events: Vec<Event>,
    /// The index of the first unanswered event. `reply` holds the replies received for it so far.
    answered: usize,
    reply: Vec<String>,
    is_disconnected: bool,
}

impl Client {
    fn new(connection: Connection) -> Client {
        Client { connection, events: Vec::new(), answered: 0, reply: Vec::new(), is_disconnected: false }
    }

    fn send(&mut self, node: &mut Node, now: u64, ops: Vec<Op>, disconnects: bool) {
        let bytes = ops.iter().flat_map(Op::commands).flat_map(|line| encode(&line)).collect();
        node.post(self.connection, bytes, disconnects);
        self.events.extend(ops.into_iter().map(|op| Event { op, sent: now, done: u64::MAX, reply: None }));
        self.is_disconnected = disconnects;
    }

    /// Returns whether the client may be blocked on a key. If so, its later commands run only if it stays connected.
    fn may_block(&self) -> bool {
        self.events[self.answered..].iter().any(|event| matches!(event.op, Op::AwaitAny(_) | Op::AwaitMove(..)))
    }

    fn is_pending(&self) -> bool {
        self.answered < self.events.len()
    }

    fn read(&mut self, node: &mut Node, now: u64) {
        for reply in replies(&node.take_replies(self.connection)) {
            let event = &mut self.events[self.answered];
            self.reply.push(reply);
            if self.reply.len() == event.op.commands().len() {
                (event.done, event.reply) = (now, Some(std::mem::take(&mut self.reply).concat()));
                self.answered += 1;
            }
        }
    }
}

struct Generator(Xoshiro256PlusPlus);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        (self.0.next_u64() % bound as u64) as usize
    }

    fn two(&mut self, keys: &[Key]) -> (Key, Key) {
        let first = self.below(keys.len());
        (keys[first], keys[(first + 1 + self.below(keys.len() - 1)) % keys.len()])
    }

    /// Returns a random operation that is allowed in a transaction.
    fn simple(&mut self) -> Op {
        let (one, other) = self.two(&STRINGS);
        let (list, to) = self.two(&LISTS);
        let value = self.below(100) as i64;
        match self.below(15) {
            0 | 1 => Op::Get(one),
            2 | 3 => Op::Set(one, value),
            4 => Op::Incr(one),
            5 => Op::GetBoth(one, other),
            6 => Op::SetBoth(one, other, value),
            7 => Op::Rename(one, other),
            8 => Op::Rename(list, to),
            9 => Op::Delete(one, list),
            10 | 11 => Op::Push(list, value),
            12 => Op::Pop(list),
            13 => Op::Move(list, to),
            _ => Op::Length(list),
        }
    }

    /// Returns a random pipeline. It has only one step for a `synchronous` client, which waits for its replies before sending
    /// more.
    fn pipeline(&mut self, disconnects: bool, synchronous: bool) -> Vec<Op> {
        let mut ops = Vec::new();
        for _ in 0..1 + if synchronous { 0 } else { self.below(4) } {
            let (one, other) = self.two(&STRINGS);
            let (list, to) = self.two(&LISTS);
            match self.below(20) {
                0 if !disconnects => ops.push(Op::AwaitAny(LISTS[..1 + self.below(3)].to_vec())),
                1 if !disconnects => ops.push(Op::AwaitAny(vec![list])),
                2 if !disconnects => ops.push(Op::AwaitMove(list, to)),
                3 => ops.push(Op::Script(one, other, true)),
                4 => ops.push(Op::Script(one, other, false)),
                5 => ops.extend([Op::Watch(one), Op::Get(other), Op::Transaction(vec![Op::Incr(one)])]),
                6 | 7 => {
                    let mut inner: Vec<Op> = (0..1 + self.below(4)).map(|_| self.simple()).collect();
                    inner.extend((self.below(3) == 0).then_some(Op::Size));
                    ops.push(Op::Transaction(inner));
                }
                8 if self.below(3) == 0 => ops.push(Op::Flush),
                // The job queue pattern: store the job, then push its ID to wake a consumer.
                9 | 10 if !synchronous => ops.extend([Op::Set(one, 7), Op::Push(list, 7)]),
                11 | 12 if !synchronous => ops.extend([Op::Incr(one), Op::Incr(other)]),
                13 if !synchronous => ops.extend([Op::Push(list, 1), Op::Push(to, 2)]),
                14 => ops.push(Op::Size),
                _ => ops.push(self.simple()),
            }
        }
        ops
    }
}

/// Runs one random history. Returns an error if no serial order produces the same replies.
fn check_history(seed: u64) -> Result<(), String> {
    let mut generator = Generator(Xoshiro256PlusPlus::seed_from_u64(seed));
    let (cores, synchronous) = (2 + generator.below(7), generator.below(4) == 0);
    let mut node = Node::slow(cores, seed, Settings::default());
    if seed.is_multiple_of(2) {
        node.planes.iter_mut().for_each(|plane| plane.cross_core.max_reply_bytes = usize::MAX);
    }
    let mut clients: Vec<Client> =
        (0..2 + generator.below(3)).map(|_| Client::new(node.connect(generator.below(cores)))).collect();
    // A dedicated client sends the pauses, so that its UNPAUSE is never stuck behind a paused write.
    clients.push(Client::new(node.connect(generator.below(cores))));
    let (mut now, mut disconnected) = (0, Vec::new());
    for _ in 0..3 + generator.below(7) {
        let index = generator.below(clients.len() - 1);
        now += 1;
        if seed % 2 == 1 && generator.below(2) == 0 {
            let keys: Vec<Key> = STRINGS.into_iter().chain(LISTS).filter(|_| generator.below(4) == 0).collect();
            node.reassign(&keys);
        }
        if seed % 4 == 2 {
            // Set backpressure on a random subset of cores, because it reaches real cores at different times.
            node.planes.iter_mut().for_each(|plane| plane.set_aof_backpressure(generator.below(2) == 0));
        }
        if synchronous && clients[index].is_pending() {
            continue;
        }
        match generator.below(12) {
            0 | 1 => {
                let op = if generator.below(2) == 0 { Op::Pause } else { Op::Unpause };
                clients.last_mut().expect("a client").send(&mut node, now, vec![op], false);
            }
            number => {
                let disconnects = number == 2 && !clients[index].may_block();
                let ops = generator.pipeline(disconnects, synchronous);
                clients[index].send(&mut node, now, ops, disconnects);
                if disconnects {
                    // Replace the disconnected client.
                    let new = Client::new(node.connect(generator.below(cores)));
                    disconnected.push(std::mem::replace(&mut clients[index], new));
                }
            }
        }
        for _ in 0..generator.below(4 * cores) {
            node.turn();
            now += 1;
            clients.iter_mut().for_each(|client| client.read(&mut node, now));
        }
    }
    node.planes.iter_mut().for_each(|plane| plane.set_aof_backpressure(false));
    node.settle();
    clients.append(&mut disconnected);
    let mut last = Client::new(node.connect(generator.below(cores)));
    for ops in [vec![Op::Unpause], [STRINGS.map(Op::Get).to_vec(), LISTS.map(Op::Pop).to_vec()].concat()] {
        now += 1;
        last.send(&mut node, now, ops, false);
        node.settle();
        now += 1;
        clients.iter_mut().chain([&mut last]).for_each(|client| client.read(&mut node, now));
        clients
            .iter_mut()
            .filter(|client| client.is_disconnected)
            .flat_map(|client| &mut client.events)
            .for_each(|event| event.done = event.done.min(now));
    }
    let histories: Vec<Vec<Event>> = clients.into_iter().chain([last]).map(|client| client.events).collect();
    find_order(&histories).map_err(|reason| {
        let lines = |(number, events): (usize, &Vec<Event>)| {
            events.iter().map(move |event| format!("{number} {event:?}\n")).collect::<String>()
        };
        format!(
            "seed {seed}, {cores} cores:\n{}\n{reason}",
            histories.iter().enumerate().map(lines).collect::<String>()
        )
    })
}

/// Set `ORDER_SEEDS=1000-9000` to run a different range of seeds.
#[test]
fn multi_core_histories_are_serializable() {
    let range = std::env::var("ORDER_SEEDS").unwrap_or_else(|_| "900-1200".to_owned());
    let (first, last) = range.split_once('-').expect("FIRST-LAST");
    let (first, last): (u64, u64) = (first.parse().expect("a number"), last.parse().expect("a number"));
    let mut failures: Vec<String> = (first..last).filter_map(|seed| check_history(seed).err()).collect();
    failures.sort_by_key(String::len);
    assert!(
        failures.is_empty(),
        "{} of {}:\n{}",
        failures.len(),
        last - first,
        failures[..failures.len().min(3)].join("\n")
    );
}

#[test]
fn a_wake_up_on_several_cores_does_not_split_a_round() {
    for seed in 0..60 {
        let cores = 2 + seed as usize % 3;
        let mut node = Node::new(cores, seed, Settings::default());
        let [writer, reader, consumer, producer] = [(); 4].map(|()| node.draw(cores)).map(|core| node.connect(core));
        for round in 0..8 {
            node.post(consumer, encode("BRPOP l0 l1 l2 l3 0"), false);
            (0..node.draw(40)).for_each(|_| _ = node.turn());
            node.post(producer, encode(&format!("LPUSH l{} job", round % 4)), false);
            node.post(writer, STRINGS.iter().flat_map(|key| encode(&format!("INCR {key}"))).collect(), false);
            node.post(reader, encode("MGET s0 s1 s2 s3"), false);
            node.settle();
            let reply = String::from_utf8(node.take_replies(reader)).unwrap().replace("$-1", "0");
            let counters = reply.lines().filter_map(|line| line.parse::<u32>().ok());
            assert!(counters.rev().is_sorted(), "seed {seed}: {reply:?}");
        }
        node.assert_idle();
    }
}

#[test]
fn a_lock_does_not_overtake_a_round_that_waits_for_eviction() {
    use crate::holds::{Reason, Scope};
    for seed in 0..6 {
        let mut node = Node::new(2, seed, Settings::default());
        let (writer, reader) = (node.connect(0), node.connect(seed as usize % 2));
        node.planes[1].hold(Reason::Eviction, Scope::Backpressure(coreslot_command::spec::flag::DENYOOM));
        // `a` is on core 1 and `b` on core 0.
        node.send(writer, &[encode("INCR a"), encode("INCR b")].concat());
        node.send(reader, &["MULTI", "GET a", "GET b", "EXEC"].map(encode).concat());
        (0..100).for_each(|_| _ = node.turn());
        node.planes[1].lift(Reason::Eviction);
        node.settle();
        assert_eq!(replies(&node.take_replies(reader))[3], "*2\r\n$1\r\n1\r\n$1\r\n1\r\n");
        node.assert_idle();
    }
}
