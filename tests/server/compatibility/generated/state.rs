//! The whole state of a server or cluster: values, key and field TTLs, consumer groups and function libraries.

use super::server::{ask, contents};
use super::value::Value;
use crate::common::Node;
use std::collections::{BTreeMap, BTreeSet};

/// A part of the state that is compared on its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part {
    db: usize,
    pub key: String,
    /// For a stream, names a field of XINFO, a consumer or a pending entry.
    pub path: String,
}

pub struct State(BTreeMap<Part, Value>);

impl State {
    /// Reads the state of a server, or of the primaries of a cluster. `only` restricts the keys.
    pub fn read(nodes: &[&Node], only: Option<&BTreeSet<String>>) -> State {
        let mut parts = BTreeMap::new();
        for node in nodes {
            let mut client = node.connect();
            for db in 0..2 {
                if ask(&mut client, &["SELECT", &db.to_string()]).is_error() {
                    continue;
                }
                let keys = only.cloned().unwrap_or_else(|| ask(&mut client, &["KEYS", "*"]).texts().collect());
                for (key, mut value) in contents(&mut client, &keys) {
                    let mut add = |path, value| _ = parts.insert(Part { db, key: key.clone(), path }, value);
                    if let [stream, _, kind] = value.items_mut()
                        && kind.text() == "stream"
                    {
                        split_stream(&std::mem::replace(stream, Value::note("")), &mut add);
                    }
                    add(String::new(), value);
                }
            }
            for library in ask(&mut client, &["FUNCTION", "LIST", "WITHCODE"]).items() {
                let [name, code] = ["library_name", "library_code"].map(|field| library.field(field).expect(field));
                parts.insert(Part { db: 0, key: name.text().into(), path: "library".into() }, code.clone());
            }
        }
        State(parts)
    }

    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.0.keys()
    }

    /// Describes how `part` differs in `other`, if it does.
    pub fn difference(&self, other: &State, part: &Part) -> Option<String> {
        let missing = Value::note("nothing");
        let [ours, theirs] = [self, other].map(|state| state.0.get(part).unwrap_or(&missing));
        (!ours.matches(theirs)).then(|| ours.difference(theirs))
    }
}

fn split_stream(stream: &Value, add: &mut impl FnMut(String, Value)) {
    let [entries, groups] = ["entries", "groups"].map(|field| stream.field(field).expect(field).items());
    stream.pairs().filter(|(field, _)| *field != "groups").for_each(|(field, value)| add(field.into(), value.clone()));
    for group in groups {
        let mut add = |path: &str, value: &Value| add(format!("{} {path}", group.items()[1].text()), value.clone());
        for (field, value) in group.pairs() {
            match field {
                "pel-count" => {}
                "consumers" => {
                    value.items().iter().map(|it| &it.items()[1]).for_each(|it| add(&format!("{it:?} consumer"), it))
                }
                "pending" => {
                    for pending in value.items() {
                        let id = &pending.items()[0];
                        let exists = entries.iter().any(|entry| entry.items()[0] == *id);
                        add(&format!("{id:?} {}", if exists { "pending" } else { "pending-but-removed" }), pending);
                    }
                }
                _ => add(field, value),
            }
        }
    }
}
