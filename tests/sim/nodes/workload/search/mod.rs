//! Queries indexes while their documents change, and compares each answer with a naive scan of the same node's keys.
//!
//! In a transaction or script, and on idle nodes, the two must be equal. Any other query has reads before and after it, which show
//! the documents that have matched throughout.

pub mod definitions;
mod documents;
mod query;

use super::script::{self, Style};
use super::{Session, is_rejection, transaction};
use crate::chance::Chance;
use crate::kernel::{self, MS, US};
use crate::nodes::checkpoint::Layout;
use crate::nodes::client::{Client, Lost, args};
use crate::nodes::faults::Fault;
use crate::nodes::fleet::{Fleet, Node, eventually};
use crate::nodes::grammar::Args;
use crate::nodes::operator::Operation;
use crate::nodes::round::TAGS;
use crate::nodes::value::Value;
use documents::{KEYS_PER_TAG, KINDS, Kind};
use query::{Query, View};
use std::collections::BTreeSet;

/// The errors of a node that a fault has left with an outdated view of the slots.
const UNSETTLED: [&str; 2] = ["needs all shards", "do not agree on the owner"];

/// The other errors that a query may get, besides a rejection.
const EXCUSES: [&str; 5] =
    ["The index does not fit", "no such index", "during the search", "UNCONFIRMED", "cluster-confine-scripts is on"];

/// The number of random queries for each index of an idle node.
const IDLE_QUERIES: usize = 4;

/// Creates the missing indexes, and writes most documents.
pub fn populate(fleet: &Fleet, layout: &Layout, chance: &mut Chance) -> Result<(), Lost> {
    for owner in &layout.primaries {
        let mut commands = Vec::from_iter(KINDS.into_iter().flat_map(definitions::create_missing).map(|it| args(&it)));
        for tag in (0..TAGS.len()).filter(|tag| layout.owners[*tag] == *owner) {
            for number in 0..KEYS_PER_TAG {
                let kind = Kind::of_key(tag, number, chance);
                commands.push(kind.write(&documents::key(tag, number), &documents::generate(chance)));
            }
        }
        ask(&mut fleet.connect(*owner)?, &commands)?;
    }
    Ok(())
}

fn ask(client: &mut Client, commands: &[Args]) -> Result<Vec<Value>, Lost> {
    client.send(commands)?;
    commands.iter().map(|_| client.read(3000 * MS)).collect()
}

fn reads(kind: Kind, keys: &[String]) -> Vec<Args> {
    keys.iter().map(|key| kind.read(key)).collect()
}

/// Returns what the replies to [`reads`] show.
fn view(kind: Kind, keys: &[String], replies: &[Value]) -> View {
    let has_read = |reply: &Value| !reply.is_error() || reply.text().starts_with("WRONGTYPE");
    keys.iter()
        .zip(replies)
        .filter(|(_, reply)| has_read(reply))
        .map(|(key, it)| (key.clone(), kind.parse(it)))
        .collect()
}

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let round = session.round;
    let primary = round.route(session.tag());
    let mut writer = Session::connect(round, primary, false, session.chance.split()).ok();
    session.set_up("CLIENT ACK-POLICY memory")?;
    // The keys and stamps that this connection has read.
    let mut seen = BTreeSet::new();
    while session.next_request() {
        let query = Query::choose(session.chance.pick(&KINDS), &mut session.chance);
        let command = query.command(session.chance.pick(&definitions::names(query.kind)));
        let writes = session.node == primary;
        if round.fleet.plan.shards == 1 && session.chance.once_in(2) {
            search_atomically(session, (&query, command), writes)?;
        } else {
            search_during_writes(session, writer.as_mut(), (&query, command), writes, &mut seen)?;
        }
        kernel::sleep(round.think_time(&mut session.chance));
    }
    Ok(())
}

/// Returns a few changes to any documents.
fn changes(session: &mut Session<'_>) -> Vec<Args> {
    (0..session.chance.within(1..=4))
        .flat_map(|_| documents::change(session.tag(), true, &mut session.chance))
        .collect()
}

/// Returns whether a query has an answer. Panics if its error has no excuse.
fn is_answered(session: &Session<'_>, reply: &Value) -> bool {
    let (round, text) = (&session.round, reply.text());
    let plan = &round.fleet.plan;
    let may_differ = round.redefines.get().is_some() || round.erases_all || !round.faults.is_empty();
    let is_excused = is_rejection(reply)
        || EXCUSES.iter().any(|excuse| text.contains(excuse))
        || plan.is_cluster && UNSETTLED.iter().any(|it| text.contains(it)) && !round.faults.is_empty()
        || plan.is_cluster && text.contains("another definition") && may_differ;
    assert!(!reply.is_error() || is_excused, "FT.SEARCH is answered with {reply:?}");
    !reply.is_error()
}

/// Runs writes, a query and reads in one transaction or script. The reads come last, because they delete what has expired.
fn search_atomically(session: &mut Session<'_>, (query, command): (&Query, Args), writes: bool) -> Result<(), Lost> {
    let tag = session.tag();
    let keys = documents::keys((0..TAGS.len()).filter(|other| *other == tag || !session.round.fleet.plan.is_cluster));
    let count = if writes { session.chance.below(3) } else { 0 };
    let mut commands = Vec::new();
    for _ in 0..count {
        commands.extend(documents::change(session.tag_with(tag), false, &mut session.chance));
    }
    let position = commands.len();
    commands.extend([vec![command], reads(query.kind, &keys)].concat());
    let unit = if session.chance.once_in(3) {
        let is_key = |arg: &str| arg.starts_with("doc:") || arg.starts_with("draft:");
        let style = session.chance.pick(&[Style::Declared, Style::Flagged, Style::Undeclared]);
        vec![script::eval(&commands, is_key, style, "pcall", &mut session.chance)]
    } else {
        transaction(commands)
    };
    let result = session.pipeline(&unit)?.pop().expect("the last reply");
    if let Some([answer, replies @ ..]) = result.items().get(position..)
        && is_answered(session, answer)
        && let Err(problem) = query.check(answer, &view(query.kind, &keys, replies), None)
    {
        panic!("node{} differs from an atomic scan: {problem}\n  {query:?}\n  {answer:?}", session.node);
    }
    Ok(())
}

/// Returns whether the node may go back to earlier data in this round, without closing its connections.
fn may_rewind(session: &Session<'_>) -> bool {
    let round = session.round;
    let stays_primary = round.layout.primaries.contains(&session.node) && !round.may_change_roles();
    let keeps_history = round.keeps_all_writes() && !round.has_operation(Operation::Rechain);
    // With several shards, primaries answer the query, and this node's own reads may lag behind them.
    round.has_fault(|fault| fault == Fault::ClockJump)
        || !stays_primary && (!keeps_history || round.fleet.plan.shards > 1)
}

/// Sends a query directly after a write of its own, while `writer` changes any documents.
fn search_during_writes(
    session: &mut Session<'_>,
    writer: Option<&mut Session<'_>>,
    (query, command): (&Query, Args),
    writes: bool,
    seen: &mut BTreeSet<(String, String)>,
) -> Result<(), Lost> {
    let (kind, keys) = (query.kind, documents::keys(0..TAGS.len()));
    let stamp =
        |key: &String, fields: &Option<documents::Fields>| Some((key.clone(), fields.as_ref()?.get("stamp")?.clone()));
    let mut before = view(kind, &keys, &session.pipeline(&reads(kind, &keys))?);
    seen.extend(before.iter().filter_map(|(key, fields)| stamp(key, fields)));
    let key = &keys[session.chance.below(keys.len() as u64) as usize];
    let written = (!session.chance.once_in(4)).then(|| documents::generate(&mut session.chance));
    let write = written.as_ref().map_or_else(|| args(&format!("DEL {key}")), |fields| kind.write(key, fields));
    let commands = [Vec::from_iter(writes.then_some(write)), vec![command], reads(kind, &keys)].concat();
    session.client.send(&commands)?;
    if let Some(writer) = writer {
        let (changes, gap) = (changes(writer), session.chance.pick(&[20 * US, 100 * US]));
        for change in changes.chunks(1) {
            kernel::sleep(session.chance.below(gap));
            writer.client.send(change)?;
        }
        changes.iter().try_for_each(|_| writer.reply().map(drop))?;
    }
    let mut replies = commands.iter().map(|_| session.reply()).collect::<Result<Vec<_>, _>>()?;
    if writes && !replies.remove(0).is_error() {
        before.insert(key.clone(), written);
    }
    let answer = replies.remove(0);
    if !is_answered(session, &answer) {
        return Ok(());
    }
    if may_rewind(session) {
        before.clear();
    }
    let mut result = query.check(&answer, &before, Some(&view(kind, &keys, &replies)));
    for (key, row) in query.rows(&answer) {
        if let (Some(returned), Some(stored)) = (stamp(&key, &row), before.get(&key))
            && seen.contains(&returned)
            && stamp(&key, stored) != Some(returned)
        {
            result = Err(format!("{key} has a version that was gone before the query"));
        }
    }
    result
        .unwrap_or_else(|problem| panic!("node{} answers wrongly: {problem}\n  {query:?}\n  {answer:?}", session.node));
    Ok(())
}

/// Checks the indexes of idle nodes.
pub fn check(fleet: &Fleet, layout: &Layout, chance: &mut Chance) {
    for line in KINDS.into_iter().flat_map(definitions::create_missing) {
        layout.primaries.iter().for_each(|primary| _ = fleet.run_until_ok(*primary, &line));
    }
    let lasting = KINDS.into_iter().flat_map(|kind| [definitions::names(kind)[0], definitions::wide_name(kind)]);
    let lasting = BTreeSet::from_iter(lasting.map(str::to_owned));
    for node in fleet.nodes() {
        eventually("the temporary index has expired, and the others exist", || {
            let listed = BTreeSet::from_iter(fleet.run(node, "FT._LIST")?.texts());
            if listed == lasting { Ok(()) } else { Err(format!("node{node} has {listed:?}")) }
        });
        for kind in KINDS {
            eventually("the documents stay unchanged", || check_node(fleet, layout, node, kind, chance));
        }
    }
}

/// Panics if an answer is wrong. Fails if there is none, or if keys expire meanwhile.
fn check_node(fleet: &Fleet, layout: &Layout, node: Node, kind: Kind, chance: &mut Chance) -> Result<(), String> {
    let (mut client, index) = (fleet.connect(node)?, definitions::names(kind)[0]);
    if fleet.plan.is_cluster {
        client.run("READONLY")?;
    }
    let mut queries = vec![Query::all(kind)];
    queries.extend((0..IDLE_QUERIES).map(|_| Query::choose(kind, chance)));
    let keys = documents::keys(0..TAGS.len());
    let read_all = |client: &mut Client| -> Result<View, Lost> {
        if fleet.plan.shards == 1 {
            return Ok(view(kind, &keys, &ask(client, &reads(kind, &keys))?));
        }
        let read = |owner: &Node| Ok(view(kind, &keys, &ask(&mut fleet.connect(*owner)?, &reads(kind, &keys))?));
        Ok(layout.primaries.iter().map(read).collect::<Result<Vec<_>, Lost>>()?.into_iter().flatten().collect())
    };
    let before = read_all(&mut client)?;
    let answers = ask(&mut client, &Vec::from_iter(queries.iter().map(|query| query.command(index))))?;
    let listed = list_by_cursor(&mut client, index)?;
    let word = chance.pick(&documents::WORDS);
    let combined = list_by_hybrid(&mut client, index, word)?;
    let after = read_all(&mut client)?;
    if before.len() < keys.len() || before != after || answers.iter().any(Value::is_error) {
        return Err(format!("node{node} answers {answers:?}"));
    }
    for (query, answer) in queries.iter().zip(&answers) {
        if let Err(problem) = query.check(answer, &before, None) {
            panic!("the idle node{node} differs from a scan: {problem}\n  {query:?}\n  {answer:?}");
        }
    }
    let matches = before.iter().filter(|(_, fields)| fields.as_ref().is_some_and(|it| queries[0].rank(it).is_some()));
    assert_eq!(listed, Vec::from_iter(matches.map(|(key, _)| key.clone())), "the cursor of the idle node{node}");
    let is_hit = |key: &&String| {
        let fields = before[*key].as_ref().expect("it is listed");
        fields.contains_key("v") || fields.get("text").is_some_and(|text| text.split(' ').any(|it| it == word))
    };
    assert_eq!(combined, listed.iter().filter(is_hit).cloned().collect(), "FT.HYBRID on the idle node{node}");
    let scan_all = |client: &mut Client| {
        if fleet.plan.shards == 1 {
            return scan(client, kind);
        }
        let mut all = <[BTreeSet<String>; 2]>::default();
        for primary in &layout.primaries {
            for (keys, part) in all.iter_mut().zip(scan(&mut fleet.connect(*primary)?, kind)?) {
                keys.extend(part);
            }
        }
        Ok(all)
    };
    check_wide_index(&mut client, node, kind, scan_all)
}

/// Returns the keys that have a word or a vector.
fn list_by_hybrid(client: &mut Client, index: &str, word: &str) -> Result<BTreeSet<String>, String> {
    let options = format!("KNN 2 K 100 COMBINE RRF 2 WINDOW 100 LIMIT 0 100 PARAMS 2 q {}", documents::vector(0));
    let reply = client.run(&format!("FT.HYBRID {index} SEARCH {word} VSIM @v $q {options}"))?;
    let rows = reply.field("results").ok_or_else(|| format!("{reply:?}"))?.items();
    Ok(rows.iter().map(|row| row.field("__key").expect("a key").text().to_owned()).collect())
}

/// Returns the keys of an index in order, as groups that a cursor hands out.
fn list_by_cursor(client: &mut Client, index: &str) -> Result<Vec<String>, String> {
    let pipeline = "LOAD 1 @__key GROUPBY 1 @__key SORTBY 1 @__key MAX 10000 WITHCURSOR COUNT 7";
    let (mut keys, mut command) = (Vec::new(), format!("FT.AGGREGATE {index} * {pipeline}"));
    loop {
        let reply = client.run(&command)?;
        let [rows, cursor] = reply.items() else { return Err(format!("{reply:?}")) };
        keys.extend(rows.items()[1..].iter().map(|row| row.items()[1].text().to_owned()));
        if cursor.text() == "0" {
            return Ok(keys);
        }
        command = format!("FT.CURSOR READ {index} {}", cursor.text());
    }
}

/// Checks the index that has followed the commands of all other workloads.
fn check_wide_index(
    client: &mut Client,
    node: Node,
    kind: Kind,
    scan: impl Fn(&mut Client) -> Result<[BTreeSet<String>; 2], String>,
) -> Result<(), String> {
    let (index, lacking) = (definitions::wide_name(kind), if kind == Kind::Hash { "ismissing(@a)" } else { "-@a:{x}" });
    let search = |text| args(&format!("FT.SEARCH {index} {text} NOCONTENT LIMIT 0 10000 DIALECT 2"));
    let expected = scan(client)?;
    let answers = ask(client, &["*", lacking].map(search))?;
    if answers.iter().any(Value::is_error) || expected != scan(client)? {
        return Err(format!("node{node} answers {answers:?}"));
    }
    for (answer, keys) in answers.iter().zip(expected) {
        let mut found = Vec::from_iter(answer.texts().skip(1));
        found.sort();
        assert_eq!(found, Vec::from_iter(keys), "{index} of the idle node{node} differs from a scan");
    }
    Ok(())
}

/// Returns the keys of a kind, and those of them that are no hash with the field `a`.
fn scan(client: &mut Client, kind: Kind) -> Result<[BTreeSet<String>; 2], String> {
    let (mut keys, mut cursor) = (BTreeSet::new(), None);
    while cursor.as_deref() != Some("0") {
        let (from, name) = (cursor.as_deref().unwrap_or("0"), if kind == Kind::Hash { "hash" } else { "ReJSON-RL" });
        let reply = client.run(&format!("SCAN {from} COUNT 100000 TYPE {name}"))?;
        let [next, page] = reply.items() else { return Err(format!("{reply:?}")) };
        keys.extend(page.texts());
        cursor = Some(next.text().to_owned());
    }
    let replies = ask(client, &Vec::from_iter(keys.iter().map(|key| vec!["HEXISTS".into(), key.clone(), "a".into()])))?;
    let lacking = keys.iter().zip(replies).filter(|(_, reply)| reply.text() != "1").map(|(key, _)| key.clone());
    Ok([keys.clone(), lacking.collect()])
}
