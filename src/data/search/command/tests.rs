//! Checks that an answer does not depend on how its documents are divided, and that no part can cause a panic.

use super::*;
use crate::install;
use coreslot_base::ids::Db;
use coreslot_contract::settings::EncodingLimits;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::{Deadline, Store, StoreOptions};
use coreslot_storage::types::EncodingConfig;
use coreslot_storage::types::hash::Hash;
use coreslot_storage::types::value::Object;

const SCHEMA: &str = "i SCHEMA tag TAG n NUMERIC text TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
const CONTEXT: Context = Context { dialect: 2, proto: Proto::Resp2, seed: 1 };
const COMMANDS: [(Verb, &str); 6] = [
    (Verb::Aggregate, "*=>[KNN\t3\t@v\t$q] LOAD 1 @n PARAMS 2 q C3AA"),
    (Verb::Search, "rare|word WITHSCORES LIMIT 2 5"),
    (Verb::Search, "@tag:{t1} SORTBY n DESC RETURN 1 n"),
    (Verb::Aggregate, "* LOAD 1 @n APPLY @n%7 AS m FILTER @m>2 SORTBY 4 @m DESC @n ASC LIMIT 1 4"),
    (
        Verb::Aggregate,
        "* GROUPBY 1 @tag REDUCE COUNT 0 REDUCE SUM 1 @n REDUCE MIN 1 @n REDUCE QUANTILE 2 @n 0.5 \
         REDUCE COUNT_DISTINCT 1 @text REDUCE FIRST_VALUE 4 @n BY @n DESC SORTBY 1 @tag",
    ),
    (Verb::Hybrid, "SEARCH rare VSIM @v $q LIMIT 0 3 PARAMS 2 q C3AA"),
];

fn words(text: &str) -> Vec<&[u8]> {
    text.split(' ').filter(|word| !word.is_empty()).map(str::as_bytes).collect()
}

fn schema() -> Arc<Schema> {
    Arc::new(Schema::parse(&words(SCHEMA)).unwrap())
}

/// Returns a node's stores with the documents that have these numbers.
fn node(schema: &Arc<Schema>, stores: usize, numbers: impl Iterator<Item = usize>) -> Vec<Store> {
    let mut stores = Vec::from_iter((0..stores).map(|_| Store::new(StoreOptions::default())));
    let (hasher, limits) = (KeyHasher::new(0), &EncodingLimits::default());
    for n in numbers {
        let (mut hash, name) = (Hash::new(), format!("d:{n}"));
        let text = "rare ".repeat(n % 7 / 5) + &"word ".repeat(1 + n % 5);
        let vector = format!("{}{}AA", n % 10, n / 10);
        for (field, value) in [("tag", format!("t{}", n % 3)), ("n", n.to_string()), ("text", text), ("v", vector)] {
            hash.set(field.as_bytes(), value.as_bytes(), EncodingConfig { limits, hasher });
        }
        let (key, count) = (hasher.key(name.as_bytes()), stores.len());
        stores[key.slot.index() % count].set_object(Db(0), &key, Object::Hash(hash), Deadline::Clear, 0);
    }
    for store in &mut stores {
        install(store, std::slice::from_ref(schema));
    }
    stores
}

fn run(mut search: Search, stores: &mut [Store]) -> (Vec<u8>, Vec<Box<[u8]>>) {
    while let Some(round) = search.next_round() {
        let outputs = round.stores().map(|store| round.run(store, &mut stores[store], 1)).collect();
        search.absorb(outputs).unwrap();
    }
    search.into_part()
}

fn finish(mut command: Command) -> Result<String, Error> {
    while !command.step()? {}
    let mut bytes = Vec::new();
    command.reply(0.0, &mut Reply::new(&mut bytes, Proto::Resp2));
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn answer(schema: &Arc<Schema>, (verb, line): (Verb, &str), nodes: &mut [Vec<Store>]) -> String {
    let mut command = Command::parse(verb, schema, &words(line), CONTEXT).unwrap();
    for pass in 0..command.passes() {
        for stores in nodes.iter_mut() {
            let statistics = run(command.survey(pass, stores.len()), stores).0;
            command.add_statistics(pass, &statistics).unwrap();
        }
        for stores in nodes.iter_mut() {
            let part = run(command.search(pass, None, stores.len()), stores).0;
            command.add_part(pass, part, 0).unwrap();
        }
    }
    finish(command).unwrap()
}

#[test]
fn an_answer_is_the_same_on_any_number_of_nodes_and_stores() {
    let schema = schema();
    for command in COMMANDS {
        let expected = answer(&schema, command, &mut [node(&schema, 1, 0..90)]);
        assert!(expected.lines().count() > 12, "{expected}");
        let mut nodes = [node(&schema, 3, 0..20), node(&schema, 1, 0..0), node(&schema, 2, 20..90)];
        assert_eq!(answer(&schema, command, &mut nodes), expected, "{command:?}");
    }
}

#[test]
fn a_document_on_both_nodes_of_a_migration_counts_once() {
    let (schema, all) = (schema(), SlotSet::from_iter(Slot::all()));
    let line = words("* GROUPBY 0 REDUCE SUM 1 @n AS sum");
    let mut command = Command::parse(Verb::Aggregate, &schema, &line, CONTEXT).unwrap();
    let mut searched = all.clone();
    searched.remove(Slot::of_key(b"d:89"));
    let scope = Scope::new(all.clone(), all, std::iter::empty());
    let (first, seen) = run(command.search(0, Some(scope), 2), &mut node(&schema, 2, 0..60));
    let scope = Scope::new(searched, SlotSet::default(), seen.iter().map(|key| &**key));
    let (second, _) = run(command.search(0, Some(scope), 1), &mut node(&schema, 1, 30..90));
    for part in [first, second] {
        command.add_part(0, part, 0).unwrap();
    }
    assert!(finish(command).unwrap().ends_with(&format!("\r\n{}\r\n", (0..89).sum::<usize>())));
}

#[test]
fn damaged_parts_and_statistics_cause_no_panic() {
    let schema = schema();
    let (mut stores, mut errors) = (node(&schema, 1, 0..7), 0);
    for (verb, line) in COMMANDS {
        let parse = || Command::parse(verb, &schema, &words(line), CONTEXT).unwrap();
        let part = run(parse().search(0, None, 1), &mut stores).0;
        let statistics = run(parse().survey(0, 1), &mut stores).0;
        let damaged =
            |bytes: &[u8], at: usize| [bytes[..at].to_vec(), [&bytes[..at], &[0xff], &bytes[at + 1..]].concat()];
        for bytes in (0..part.len()).flat_map(|at| damaged(&part, at)) {
            let mut command = parse();
            errors += usize::from(command.add_part(0, bytes, 0).and_then(|()| finish(command)).is_err());
        }
        for bytes in (0..statistics.len()).flat_map(|at| damaged(&statistics, at)) {
            let mut command = parse();
            if command.add_statistics(0, &bytes).is_ok() {
                run(command.search(0, None, 1), &mut stores);
            }
        }
    }
    assert!(errors > 100, "{errors}");
}

#[test]
fn an_aggregation_counts_each_neighbor_once() {
    let ((verb, line), schema) = (COMMANDS[0], schema());
    let mut command = Command::parse(verb, &schema, &words(line), CONTEXT).unwrap();
    for numbers in [0..30, 30..60] {
        let (part, _) = run(command.search(0, None, 2), &mut node(&schema, 2, numbers));
        command.add_part(0, part, 0).unwrap();
    }
    assert!(finish(command).unwrap().starts_with("*4\r\n:3\r\n"));
}
