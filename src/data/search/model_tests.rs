//! Compares searches with a naive scan of a model, while documents change between their steps.

mod large_documents;

use crate::command::{Command, Context, Verb};
use crate::indexes::with_index;
use crate::request::Request;
use crate::schema::Schema;
use crate::{Search, Totals, install, maintain};
use coreslot_base::ids::Db;
use coreslot_base::random::Random;
use coreslot_base::simulation::{self, Hooks, Threshold};
use coreslot_contract::settings::EncodingLimits;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_slot::Slot;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::{Deadline, Store, StoreOptions};
use coreslot_storage::types::EncodingConfig;
use coreslot_storage::types::hash::Hash;
use coreslot_storage::types::value::Object;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

// A step visits a few documents, and a document of more than some words is large.
coreslot_base::before_main!(simulation::install(Hooks {
    threshold: |threshold| match threshold {
        Threshold::ExpirePerTurn => 3,
        Threshold::ScriptReply => threshold.minimum(),
        _ => threshold.standard(),
    },
    reached: |_| {},
}));

const DB: Db = Db(0);
const SCHEMA: &str = "i PREFIX 1 d: SCHEMA tag TAG SORTABLE n NUMERIC text TEXT \
                      v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
const WORDS: [&str; 7] = ["run", "running", "runs", "walk", "walked", "river", "rival"];

#[derive(Clone, Debug, PartialEq)]
struct Doc {
    tag: u64,
    number: Option<u64>,
    words: Vec<&'static str>,
    vector: [f32; 2],
    deadline: Option<u64>,
    /// The expiry time of the field `n`.
    number_deadline: Option<u64>,
}

impl Doc {
    fn has(&self, words: &[&str]) -> bool {
        self.words.iter().any(|word| words.contains(word))
    }

    fn distance(&self) -> f32 {
        (self.vector[0] - 8.0).powi(2) + (self.vector[1] - 8.0).powi(2)
    }
}

type Predicate = fn(&Doc) -> bool;

const QUERIES: [(&str, Predicate); 9] = [
    ("*", |_| true),
    ("@tag:{t1|t2}", |doc| matches!(doc.tag, 1 | 2)),
    ("@n:[(20 70]", |doc| matches!(doc.number, Some(21..=70))),
    ("runs -@n:[0 50]", |doc| doc.has(&WORDS[..3]) && !matches!(doc.number, Some(..=50))),
    ("riv* | @tag:{t0}", |doc| doc.has(&WORDS[5..]) || doc.tag == 0),
    ("*alk* ~river", |doc| doc.has(&WORDS[3..5])),
    ("%rivel%", |doc| doc.has(&WORDS[5..])),
    ("-\"river rival\"", |doc| !doc.words.windows(2).any(|pair| pair == &WORDS[5..])),
    ("@v:[VECTOR_RANGE 20.5 $v]", |doc| doc.distance() <= 20.5),
];

struct World {
    stores: Vec<Store>,
    /// The slots that are not in their first store.
    moved: BTreeMap<Slot, usize>,
    schema: Arc<Schema>,
    model: BTreeMap<String, Doc>,
    random: Random,
    now: u64,
}

fn words(text: &str) -> Vec<&[u8]> {
    text.split_whitespace().map(str::as_bytes).collect()
}

impl World {
    fn new(stores: usize, seed: u64) -> World {
        let stores = Vec::from_iter((0..stores).map(|_| Store::new(StoreOptions::default())));
        let schema = Arc::new(Schema::parse(&words(SCHEMA)).unwrap());
        World { stores, moved: BTreeMap::new(), schema, model: BTreeMap::new(), random: Random::new(seed), now: 1 }
    }

    fn install(&mut self) {
        for store in &mut self.stores {
            install(store, std::slice::from_ref(&self.schema));
        }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random.below(end)
    }

    fn owner(&self, slot: Slot) -> usize {
        self.moved.get(&slot).copied().unwrap_or(slot.index() % self.stores.len())
    }

    fn put(&mut self, name: &str, doc: Option<Doc>) {
        let hasher = KeyHasher::new(0);
        let key = hasher.key(name.as_bytes());
        let owner = self.owner(key.slot);
        let Some(doc) = doc else {
            self.model.remove(name);
            self.stores[owner].remove(DB, &key, 0);
            return;
        };
        let (mut hash, limits) = (Hash::new(), &EncodingLimits::default());
        let mut set = |field: &str, value: &[u8]| hash.set(field.as_bytes(), value, EncodingConfig { limits, hasher });
        set("tag", format!("T{}", doc.tag).as_bytes());
        set("text", doc.words.join(", ").as_bytes());
        set("v", doc.vector.map(f32::to_le_bytes).as_flattened());
        if let Some(number) = doc.number {
            set("n", number.to_string().as_bytes());
            if let Some(time) = doc.number_deadline {
                hash.set_deadline(b"n", time, hasher);
            }
        }
        self.stores[owner].set_object(
            DB,
            &key,
            Object::Hash(hash),
            doc.deadline.map_or(Deadline::Clear, Deadline::At),
            0,
        );
        self.model.insert(name.into(), doc);
    }

    fn random_doc(&mut self) -> Doc {
        let length = if self.below(8) == 0 { 60 } else { self.below(5) };
        let mut deadline = || (self.below(5) == 0).then(|| self.now + self.below(40));
        let (deadline, number_deadline) = (deadline(), deadline());
        Doc {
            tag: self.below(4),
            number: Some(self.below(120)).filter(|number| *number < 100),
            words: (0..length).map(|_| WORDS[self.below(7) as usize]).collect(),
            vector: [(); 2].map(|()| self.below(16) as f32),
            deadline,
            number_deadline,
        }
    }

    /// Makes one change that can happen during a search.
    fn change(&mut self) {
        let [name, other] = [(); 2].map(|()| format!("d:{}", self.below(150)));
        let key = KeyHasher::new(0).key(name.as_bytes());
        let owner = self.owner(key.slot);
        match self.below(12) {
            0 => self.put(&name, None),
            1 => {
                self.model.remove(&name);
                self.stores[owner].set_string(DB, &key, b"no document", Deadline::Clear, 0);
            }
            2 => self.now += 1,
            3 | 4 => _ = (maintain(&mut self.stores[owner], self.now, true), self.stores[owner].reclaim(1)),
            5 => {
                // A transaction deletes two documents and restores them.
                let docs = [&name, &other].map(|name| self.model.get(name).cloned());
                self.put(&name, None);
                self.put(&other, None);
                self.put(&name, docs[0].clone());
                self.put(&other, docs[1].clone());
            }
            6 => {
                // This can revive an expired key, as on a replica.
                let deadline = Some(self.now + self.below(9)).filter(|time| time % 2 == 0);
                if let Some(doc) = self.model.get_mut(&name) {
                    doc.deadline = deadline;
                    assert!(self.stores[owner].set_deadline(DB, &key, deadline, 0));
                }
            }
            _ => {
                let doc = self.random_doc();
                self.put(&name, Some(doc));
            }
        }
    }

    fn move_or_flush_slot(&mut self) {
        let slot = Slot::of_key(format!("d:{}", self.below(150)).as_bytes());
        let pair = [self.owner(slot), self.below(self.stores.len() as u64) as usize];
        if let Ok([from, to]) = self.stores.get_disjoint_mut(pair) {
            from.give_slot(slot, to);
            self.moved.insert(slot, pair[1]);
        } else {
            self.stores[pair[0]].flush_slot(slot);
            self.model.retain(|name, _| Slot::of_key(name.as_bytes()) != slot);
        }
    }

    /// Returns the documents as clients see them.
    fn visible(&self) -> BTreeMap<String, Doc> {
        let live = self.model.iter().filter(|(_, doc)| doc.deadline.is_none_or(|time| self.now <= time));
        let seen = |doc: &Doc| Doc {
            number: doc.number.filter(|_| doc.number_deadline.is_none_or(|time| self.now < time)),
            ..doc.clone()
        };
        live.map(|(name, doc)| (name.clone(), seen(doc))).collect()
    }

    fn matching(&self, predicate: Predicate) -> BTreeSet<String> {
        self.visible().into_iter().filter(|(_, doc)| predicate(doc)).map(|(name, _)| name).collect()
    }

    /// Returns the total and the strings of the reply. Calls `between` after each step.
    fn search(
        &mut self,
        query: &str,
        options: &str,
        between: impl FnMut(&mut World),
    ) -> Result<(usize, Vec<String>), Error> {
        let vector = [8_f32; 2].map(f32::to_le_bytes);
        let args = [vec![query.as_bytes()], words(options), words("DIALECT 2 PARAMS 2 v"), vec![vector.as_flattened()]]
            .concat();
        let request = Request::parse(&self.schema, &args)?;
        let mut search = Search::new(self.schema.clone(), request, Proto::Resp2, self.stores.len())?;
        self.run(&mut search, between)?;
        let mut bytes = Vec::new();
        search.reply(&mut Reply::new(&mut bytes, Proto::Resp2));
        let text = String::from_utf8(bytes).unwrap();
        let mut lines = text.lines().filter(|line| !line.starts_with(['*', '$']));
        Ok((lines.next().unwrap()[1..].parse().unwrap(), lines.map(String::from).collect()))
    }

    /// Like `search`, but returns the whole reply.
    fn aggregate(&mut self, args: &str, between: impl FnMut(&mut World)) -> String {
        let context = Context { dialect: 2, proto: Proto::Resp2, seed: 1 };
        let args = Vec::from_iter(args.split('/').map(str::as_bytes));
        let mut command = Command::parse(Verb::Aggregate, &self.schema, &args, context).unwrap();
        let mut search = command.search(0, None, self.stores.len());
        self.run(&mut search, between).unwrap();
        command.add_part(0, search.into_part().0, 0).unwrap();
        while !command.step().unwrap() {}
        let mut bytes = Vec::new();
        command.reply(0.0, &mut Reply::new(&mut bytes, Proto::Resp2));
        String::from_utf8(bytes).unwrap()
    }

    fn run(&mut self, search: &mut Search, mut between: impl FnMut(&mut World)) -> Result<(), Error> {
        for _ in 0..100_000 {
            let Some(round) = search.next_round() else { return Ok(()) };
            let mut outputs = Vec::new();
            for store in round.stores() {
                outputs.push(round.run(store, &mut self.stores[store], self.now));
                between(self);
            }
            search.absorb(outputs)?;
        }
        panic!("the search starves");
    }

    fn settle(&mut self) {
        for store in &mut self.stores {
            while maintain(store, self.now, true) | store.reclaim(1) {}
            with_index(store, &self.schema, |index, _| index.check());
        }
    }
}

fn populated(stores: usize, seed: u64) -> World {
    let mut world = World::new(stores, seed);
    for _ in 0..300 {
        world.change();
    }
    world.install();
    world
}

#[test]
fn answers_equal_a_naive_scan() {
    for seed in 0..12 {
        let mut world = populated(1 + seed as usize % 3, seed);
        for (query, predicate) in QUERIES.repeat(3) {
            for _ in 0..20 {
                world.change();
            }
            world.move_or_flush_slot();
            let mut expected = Vec::from_iter(world.visible().into_iter().filter(|(_, doc)| predicate(doc)));
            let total = expected.len();
            assert_eq!(world.search(query, "LIMIT 0 0", |_| {}).unwrap(), (total, vec![]), "{seed} {query}");
            expected.sort_by_key(|(_, doc)| std::cmp::Reverse(doc.number));
            let page = expected
                .iter()
                .skip(2)
                .take(9)
                .flat_map(|(name, doc)| [name.clone(), "tag".into(), format!("T{}", doc.tag)]);
            let found = world.search(query, "SORTBY n DESC LIMIT 2 9 RETURN 1 tag", |_| {}).unwrap();
            assert_eq!(found, (total, page.collect()), "{seed} {query}");
            expected.sort_by(|a, b| a.1.distance().total_cmp(&b.1.distance()).then(a.0.cmp(&b.0)));
            let nearest = Vec::from_iter(expected.into_iter().take(7).map(|(name, _)| name));
            if !query.contains("VECTOR_RANGE") {
                let found = world.search(&format!("({query})=>[KNN 7 @v $v]"), "NOCONTENT", |_| {}).unwrap();
                assert_eq!(found, (nearest.len(), nearest), "{seed} {query}");
            }
        }
        world.settle();
    }
}

#[test]
fn document_that_matches_throughout_appears_once() {
    for seed in 0..20 {
        let mut world = populated(1 + seed as usize % 3, seed);
        world.settle();
        for (query, predicate) in QUERIES {
            let (mut always, mut ever) = (world.matching(predicate), world.matching(predicate));
            let mut steps = 0;
            let between = |world: &mut World| {
                steps += 1;
                world.change();
                let now = world.matching(predicate);
                always.retain(|name| now.contains(name));
                ever.extend(now);
            };
            let (total, lines) = world.search(query, "LIMIT 0 1000 RETURN 1 tag", between).unwrap();
            let mut names = Vec::from_iter(lines.into_iter().filter(|line| line.starts_with("d:")));
            assert_eq!(total, names.len(), "{seed} {query}");
            names.retain(|name| always.contains(name) || !ever.contains(name));
            names.sort();
            assert_eq!(names, Vec::from_iter(always), "{seed} {query}");
            assert!(steps > 3, "the search is interleaved with writes");
        }
    }
}

#[test]
fn row_is_of_a_version_that_matched() {
    let mut world = populated(2, 5);
    let flip = |world: &mut World| {
        for (name, doc) in world.model.clone() {
            world.put(&name, Some(Doc { tag: (doc.tag + 1) % 4, ..doc }));
        }
    };
    let (_, lines) = world.search("@tag:{t1}", "RETURN 1 tag", flip).unwrap();
    assert_eq!(Vec::from_iter(lines.iter().skip(2).step_by(3)), ["T1"; 10]);
}

#[test]
fn scores_do_not_depend_on_the_stores() {
    let mut one = populated(1, 3);
    let mut five = World::new(5, 0);
    five.install();
    five.now = one.now;
    for (name, doc) in &one.model {
        five.put(name, Some(doc.clone()));
    }
    for scorer in ["BM25STD", "BM25", "TFIDF"] {
        for (query, _) in QUERIES {
            let options = format!("NOCONTENT WITHSCORES LIMIT 0 20 SCORER {scorer}");
            let found = one.search(query, &options, |_| {}).unwrap();
            assert!(found.1.len() > 10, "{query}");
            assert_eq!(five.search(query, &options, |_| {}).unwrap(), found, "{scorer} {query}");
        }
    }
}

#[test]
fn swapped_database_restarts_the_search() {
    let mut world = populated(1, 1);
    world.settle();
    let mut steps = 0;
    let swap = |world: &mut World| {
        steps += 1;
        if steps == 3 {
            world.stores[0].swap(DB, Db(1), 0);
        }
    };
    assert_eq!(world.search("*", "NOCONTENT", swap).unwrap(), (0, vec![]));
    world.stores[0].swap(DB, Db(1), 0);
    assert_eq!(world.search("*", "NOCONTENT", |_| {}).unwrap().0, world.visible().len());
    let error = world.search("*", "NOCONTENT", |world| install(&mut world.stores[0], &[])).unwrap_err();
    assert!(error.to_string().contains("dropped or altered"), "{error}");
}

#[test]
fn many_documents_span_windows_and_are_freed() {
    let mut world = World::new(1, 0);
    world.install();
    let names = Vec::from_iter((0..9000).map(|number| format!("d:{number}")));
    for name in &names {
        let doc = Doc { words: vec![name.clone().replace("d:", "word").leak()], ..world.random_doc() };
        world.put(name, Some(doc));
    }
    for (query, predicate) in &QUERIES[..3] {
        assert_eq!(world.search(query, "NOCONTENT", |_| {}).unwrap().0, world.matching(*predicate).len(), "{query}");
    }
    assert_eq!(world.search("word89*", "NOCONTENT", |_| {}).unwrap().0, 111);
    let error = world.search("word*", "NOCONTENT", |_| {}).unwrap_err();
    assert!(error.to_string().contains("more than 4096 terms"), "{error}");
    let (bytes, before) = (Totals::of(&world.stores[0]).bytes, world.stores[0].used_bytes() as u64);
    assert!((9000 * 100..before).contains(&bytes), "{bytes}");
    for name in &names {
        world.put(name, None);
    }
    world.settle();
    assert!(Totals::of(&world.stores[0]).bytes < 4096);
    install(&mut world.stores[0], &[]);
    world.settle();
    world.settle();
    assert!(world.stores[0].indexer().is_none());
}

#[test]
fn reply_has_a_limit() {
    let mut world = World::new(1, 0);
    world.install();
    let doc = Doc { words: vec!["x".repeat(100_000).leak()], deadline: None, ..world.random_doc() };
    world.put("d:1", Some(doc));
    let copies = |count: usize| {
        format!("RETURN {} {}", count * 3, String::from_iter((0..count).map(|n| format!("text AS {n} "))))
    };
    assert_eq!(world.search("*", &copies(2), |_| {}).unwrap().1.len(), 5);
    let error = world.search("*", &copies(300), |_| {}).unwrap_err();
    assert!(error.to_string().contains("results exceed"), "{error}");
}

#[test]
fn a_term_that_appears_during_a_search_is_still_negated() {
    let mut world = World::new(1, 1);
    let doc = Doc { tag: 0, deadline: None, ..world.random_doc() };
    world.put("d:1", Some(doc.clone()));
    world.install();
    world.settle();
    let retag = |world: &mut World| world.put("d:1", Some(Doc { tag: 1, ..doc.clone() }));
    assert_eq!(world.search("~river -@tag:{t1}", "NOCONTENT WITHSCORES", retag).unwrap().0, 0);
}

#[test]
fn patterns_select_the_words_that_appear_during_a_search() {
    for (stores, pattern) in [1, 3].into_iter().flat_map(|stores| ["new*", "*ew*", "w'n?w*'"].map(|it| (stores, it))) {
        let mut world = World::new(stores, 1);
        let doc = Doc { deadline: None, ..world.random_doc() };
        let mut version = 0;
        let mut rewrite = |world: &mut World| {
            for number in 0..5 {
                version += 1;
                world.put(
                    &format!("d:{number}"),
                    Some(Doc { words: vec![format!("new{version}").leak()], ..doc.clone() }),
                );
            }
        };
        world.install();
        rewrite(&mut world);
        world.settle();
        assert_eq!(world.search(pattern, "NOCONTENT", &mut rewrite).unwrap().0, 5, "{pattern}");
        assert_eq!(world.search(&format!("-{pattern}"), "NOCONTENT", &mut rewrite).unwrap().0, 0, "{pattern}");
    }
}

#[test]
fn a_search_starts_again_if_it_has_missed_new_words() {
    let mut world = World::new(1, 1);
    let doc = Doc { words: vec!["new0"], deadline: None, ..world.random_doc() };
    world.install();
    world.put("d:1", Some(doc.clone()));
    let mut floods = 1;
    let flood = |world: &mut World| {
        if std::mem::take(&mut floods) > 0 {
            world.put("d:1", Some(Doc { words: vec!["new1"], ..doc.clone() }));
            for number in 0..2 * crate::limits::RECENT_TERMS {
                world.put("d:2", Some(Doc { words: vec![format!("other{number}").leak()], ..doc.clone() }));
            }
        }
    };
    assert_eq!(world.search("new*", "NOCONTENT WITHSCORES", flood).unwrap().0, 1);
}

#[test]
fn one_match_takes_one_round() {
    let mut world = World::new(3, 1);
    world.install();
    for number in 0..30 {
        let doc = Doc { tag: number, number: Some(number), words: vec![], vector: [0.0; 2], ..world.random_doc() };
        world.put(&format!("d:{number}"), Some(Doc { deadline: None, number_deadline: None, ..doc }));
    }
    world.settle();
    for (query, keys, rounds) in [
        ("@tag:{t7}", &["d:7"][..], 1),
        ("@n:[7 7]", &["d:7"], 1),
        ("@tag:{t99}", &[], 1),
        ("@tag:{t7|t8}", &["d:7", "d:8"], 2),
    ] {
        let mut steps = 0;
        let (total, found) = world.search(query, "NOCONTENT", |_| steps += 1).unwrap();
        assert_eq!((total, Vec::from_iter(found.iter().map(String::as_str))), (keys.len(), keys.to_vec()), "{query}");
        assert_eq!(steps, 3 * rounds, "{query}");
    }
}

#[test]
fn a_pattern_keeps_up_with_bulk_loads_and_with_words_that_are_replaced() {
    let mut world = World::new(1, 1);
    let doc = Doc { words: vec!["session0"], deadline: None, ..world.random_doc() };
    world.install();
    let mut count = 0;
    let mut put = |world: &mut World, name: Option<usize>, word: &str| {
        count += 1;
        // New words sort before the survey's cursor, which a step of these tests hardly advances.
        let doc = Doc { words: vec![format!("{word}{}", 9_999_999 - count).leak()], ..doc.clone() };
        world.put(&format!("d:{}", name.unwrap_or(count + 1000)), Some(doc));
    };
    for number in 0..100 {
        put(&mut world, Some(number), "session");
    }
    for _ in 0..5000 {
        put(&mut world, None, "other");
    }
    world.settle();
    let mut steps = 0;
    let between = |world: &mut World| {
        steps += 1;
        for number in (0..100).filter(|_| steps < 60) {
            put(world, Some(number), "session");
        }
        for _ in 0..if steps == 20 { crate::limits::RECENT_TERMS + 2000 } else { 0 } {
            put(world, None, "bulk");
        }
    };
    assert_eq!(world.search("*ess*", "LIMIT 0 0", between).unwrap().0, 100);
    assert!(steps > 60, "the survey outlasts the writes: {steps} steps");
}

#[test]
fn a_row_has_the_field_that_matched_although_it_expires_during_the_search() {
    let mut world = World::new(1, 1);
    world.install();
    let doc = Doc { number: Some(5), words: vec![], deadline: None, number_deadline: Some(10), ..world.random_doc() };
    for number in 0..100 {
        world.put(&format!("d:{number}"), Some(doc.clone()));
    }
    world.settle();
    let reply = world.aggregate("@n:[5 5]/LOAD/1/@n", |world| world.now = 20);
    assert_eq!(reply.matches("$1\r\nn\r\n$1\r\n5\r\n").count(), 100);
}
