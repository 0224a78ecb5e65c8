//! End-to-end differential tests with generated commands, covering every option that Redis 8.8 or Valkey 9.1 documents.
//!
//! The *reference servers* are Redis 8.8, Valkey 9.1 and Redis 7.0, the version whose replies coreslot preserves. They disagree
//! in details, so a result is correct if it matches any reference server that documents all the options of the call.
//! `docs/testing.md` explains how to run other seeds.

mod administration;
mod call;
mod differences;
mod grammar;
mod keyspace;
mod normalize;
mod rig;
mod samples;
mod server;
mod sources;
mod state;
mod trim;
mod value;

use crate::common::Node;
use call::Call;
use grammar::{Command, Grammar};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};
use value::Value;

const REFERENCES: [&str; 3] = ["Redis 8.8", "Valkey 9.1", "Redis 7.0"];

fn start_reference(name: &str, args: &[&str]) -> Node {
    match name {
        "Redis 8.8" => Node::newer("redis-server", args),
        "Valkey 9.1" => Node::newer("valkey-server", args),
        "Redis 6.2" => Node::redis_6_2(args),
        _ => Node::redis(args),
    }
}

fn grammar_of(node: &Node) -> Grammar {
    let mut client = node.connect();
    grammar::read(|command| Value::parse(&client.run(command)))
}

/// Yields `GENERATED_SEED`, then the following seeds until `GENERATED_SECONDS` have passed.
fn seeds() -> impl Iterator<Item = u64> {
    let number =
        |name| std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")));
    let first = number("GENERATED_SEED").unwrap_or(1);
    let deadline = Instant::now() + Duration::from_secs(number("GENERATED_SECONDS").unwrap_or(0));
    (first..).take_while(move |seed| *seed == first || Instant::now() < deadline)
}

/// A command, and an option that a generated call must use.
type Target = (Rc<Command>, Option<String>);

/// Returns the targets for the commands of Redis 8.8 and Valkey 9.1 that `select` accepts. Each command gets one target per
/// option, and one that requires no option. Skips commands and options that coreslot does not implement.
fn targets(grammars: &[&Grammar], select: impl Fn(&Command) -> bool) -> Vec<Target> {
    let is_distinct =
        |command: &&Command| grammars[0].get(&command.name).is_none_or(|first| first.tokens != command.tokens);
    let mut targets = Vec::new();
    for command in
        grammars[0].values().chain(grammars[1].values().filter(is_distinct)).filter(|command| select(command))
    {
        let shared = Rc::new(command.clone());
        let tokens = command.tokens.iter().cloned().map(Some).chain([None]);
        let tokens = tokens.filter(|token| differences::is_implemented(command, token.as_deref()));
        targets.extend(tokens.map(|token| (shared.clone(), token)));
    }
    targets
}

/// Returns whether `GENERATED_ONLY`, a comma-separated list of commands and groups, includes the command or is unset.
fn is_selected(command: &Command) -> bool {
    std::env::var("GENERATED_ONLY")
        .map_or(true, |only| only.split(',').any(|name| name == command.name || name == command.group))
}

fn uses_data(command: &Command) -> bool {
    command.has_keys && command.name != "watch"
        || ["dbsize", "keys", "scan", "clusterscan", "randomkey", "flushall", "flushdb", "swapdb"]
            .contains(&command.name.as_str())
}

/// Checks that coreslot's reply matches the reply of at least one reference server.
///
/// If all three reference servers return the same error, its full text must match. Otherwise only the error code must match.
/// Servers validate arguments in different orders, so any error matches any other in two cases: the call has several mistakes, or
/// it is malformed and the reference servers disagree on it.
fn accepts(call: &Call, ours: &Value, expected: &[(&str, Value)]) -> Result<(), String> {
    let is_unanimous = expected.len() == REFERENCES.len() && expected.iter().all(|(_, reply)| *reply == expected[0].1);
    let matches = |theirs: &Value| match is_unanimous {
        _ if ours.is_error() && call.mutations + usize::from(theirs.text().starts_with("CROSSSLOT")) > 1 => {
            theirs.is_error()
        }
        true => ours.matches(theirs),
        false if call.is_mutated() && ours.is_error() => theirs.is_error(),
        false => normalize::error_codes(ours).matches(&normalize::error_codes(theirs)),
    };
    if expected.iter().any(|(_, theirs)| matches(theirs)) {
        return Ok(());
    }
    let lines: Vec<String> = expected.iter().map(|(name, reply)| format!("  {name}: {reply:?}")).collect();
    Err(format!("reply differs\n  coreslot: {ours:?}\n{}", lines.join("\n")))
}

#[test]
fn command_docs_lists_every_option_of_the_data_commands() {
    let [ours, redis, valkey] =
        [Node::start(&[]), start_reference("Redis 8.8", &[]), start_reference("Valkey 9.1", &[])]
            .map(|node| grammar_of(&node));
    let options = targets(&[&redis, &valkey], uses_data)
        .into_iter()
        .filter_map(|(command, token)| Some((command.name.clone(), token?)));
    let missing: Vec<_> = options.filter(|(name, token)| !ours[name].tokens.contains(token)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn routing_tips_and_key_positions_match_redis_8_and_valkey() {
    let routing = |node: Node| {
        let reply = server::ask(&mut node.connect(), &["COMMAND"]);
        let commands = reply.items().iter().flat_map(|command| command.items()[9].items().iter().chain([command]));
        BTreeMap::from_iter(commands.map(Value::items).map(|info| {
            let policies = BTreeSet::from_iter(info[7].texts().filter(|tip| tip.contains("_policy:")));
            (info[0].text().to_owned(), (policies, info[3..6].to_vec()))
        }))
    };
    let ours = routing(Node::start(&[]));
    for reference in &REFERENCES[..2] {
        let mut theirs = routing(start_reference(reference, &[]));
        theirs.retain(|name, theirs| ours.get(name).is_some_and(|ours| ours != theirs));
        assert!(theirs.is_empty(), "{reference} has {theirs:?}");
    }
}
