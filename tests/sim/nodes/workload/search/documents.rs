//! The documents of the search workload: a few keys that all its clients write, as hashes and as JSON.
//!
//! A reader can tell what has happened to a document between two reads, because the writes keep to these rules:
//!
//! - A write that adds or replaces a field also sets a new `stamp`. Only a write of all fields sets `born` and the [`STEADY`] fields.
//! - A document is renamed only to a higher number, so it never returns to a key.
//! - A TTL that a reader can see is never extended, so nothing that has expired on a replica comes back.

use super::super::transaction;
use crate::chance::Chance;
use crate::nodes::client::args;
use crate::nodes::grammar::Args;
use crate::nodes::round::TAGS;
use crate::nodes::value::Value;
use coreslot::base::simulation::Threshold;
use serde_json::json;
use std::collections::BTreeMap;

pub const KEYS_PER_TAG: u64 = 3;
pub const COLOURS: [&str; 3] = ["red", "green", "blue"];
/// No two have the same stem.
pub const WORDS: [&str; 5] = ["amber", "ambush", "cedar", "cello", "delta"];
/// The fields that keep their values until the document is written again as a whole.
pub const STEADY: [&str; 2] = ["tags", "v"];
/// The vectors are the points of a square grid with this side, so that distances are exact and often equal.
const SIDE: u64 = 4;
pub const POINTS: u64 = SIDE * SIDE;
/// In production, a write leaves a document with more bytes than this to be indexed in steps.
const LARGE: usize = 8 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Hash,
    Json,
}

pub const KINDS: [Kind; 2] = [Kind::Hash, Kind::Json];

/// The fields of a document of either kind. `tags` is a list with commas, and `v` the number of a point.
pub type Fields = BTreeMap<String, String>;

pub fn key(tag: usize, number: u64) -> String {
    format!("doc:{{{}}}{number}", TAGS[tag])
}

pub fn keys(tags: impl IntoIterator<Item = usize>) -> Vec<String> {
    tags.into_iter().flat_map(|tag| (0..KEYS_PER_TAG).map(move |number| key(tag, number))).collect()
}

pub fn coordinates(point: u64) -> [u64; 2] {
    [point % SIDE, point / SIDE]
}

/// Returns a point as FLOAT32 numbers, escaped like the text of a reply.
fn blob(point: u64) -> String {
    coordinates(point).map(|it| (it as f32).to_le_bytes()).as_flattened().escape_ascii().to_string()
}

/// Returns a point as an argument.
pub fn vector(point: u64) -> String {
    format!("\0\"{}\"", blob(point))
}

impl Kind {
    /// Returns the kind that a key mostly has.
    pub fn of_key(tag: usize, number: u64, chance: &mut Chance) -> Kind {
        KINDS[(tag + number as usize + usize::from(chance.once_in(8))) % 2]
    }

    pub fn read(self, key: &str) -> Args {
        vec![if self == Kind::Hash { "HGETALL" } else { "JSON.GET" }.into(), key.into()]
    }

    /// Parses the reply to [`Kind::read`], or the fields of a row. Returns `None` if it has no document of this kind.
    pub fn parse(self, reply: &Value) -> Option<Fields> {
        let mut fields = Fields::new();
        if self == Kind::Hash {
            for (name, value) in reply.pairs().filter(|(name, _)| *name != "distance") {
                let point = || (0..POINTS).find(|it| blob(*it) == value.text()).expect("a point").to_string();
                fields.insert(name.into(), if name == "v" { point() } else { value.text().into() });
            }
            return Some(fields).filter(|fields| !fields.is_empty());
        }
        let text = Some(reply.field("$").unwrap_or(reply)).filter(|it| it.kind() == '$')?.text().replace('\\', "");
        let object: BTreeMap<String, serde_json::Value> = serde_json::from_str(&text).expect("an object");
        let plain = |value: &serde_json::Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        for (name, value) in object {
            let text = match value.as_array() {
                Some(it) if name == "v" => (it[0].as_u64().unwrap() + SIDE * it[1].as_u64().unwrap()).to_string(),
                Some(tags) => Vec::from_iter(tags.iter().map(plain)).join(","),
                None => plain(&value),
            };
            fields.insert(name, text);
        }
        Some(fields)
    }

    /// Returns the command that sets these fields. Without `born`, it keeps the others.
    pub fn write(self, key: &str, fields: &Fields) -> Args {
        let point = |value: &str| value.parse().expect("a point");
        if self == Kind::Hash {
            let pair = |(name, it): (&String, &String)| {
                [name.clone(), if name == "v" { vector(point(it)) } else { it.clone() }]
            };
            return ["HSET".into(), key.into()].into_iter().chain(fields.iter().flat_map(pair)).collect();
        }
        let member = |name: &str, value: &str| match name {
            "v" => json!(coordinates(point(value))),
            "tags" => json!(Vec::from_iter(value.split(','))),
            _ => value.parse::<u64>().map_or_else(|_| json!(value), |number| json!(number)),
        };
        let object = serde_json::Value::from_iter(fields.iter().map(|(name, it)| (name.as_str(), member(name, it))));
        let command = if fields.contains_key("born") { "JSON.SET" } else { "JSON.MERGE" };
        vec![command.into(), key.into(), "$".into(), object.to_string()]
    }
}

/// Returns new values for the fields that are not steady.
fn update(chance: &mut Chance) -> Fields {
    let mut text = [(); 2].map(|()| chance.pick(&WORDS)).join(" ");
    let length = if chance.once_in(8) { Threshold::ExpirePerTurn.scale(LARGE) } else { 0 };
    while text.len() < length {
        text = format!("filler{} {text}", chance.below(50));
    }
    let stamp = chance.below(1 << 48);
    // A new word with the prefix of an old one can appear while a pattern is being searched.
    text += &format!(" {}{}", WORDS[stamp as usize % WORDS.len()], stamp % 1000);
    let fields = [("stamp", format!("s{stamp}")), ("n", chance.below(8).to_string()), ("text", text)];
    fields.map(|(name, value)| (name.to_owned(), value)).into()
}

/// Returns a whole document. Some have an invalid number, which keeps them out of the index.
pub fn generate(chance: &mut Chance) -> Fields {
    let mut fields = update(chance);
    let tags = Vec::from_iter((0..chance.within(1..=2)).map(|_| chance.pick(&COLOURS))).join(",");
    let steady = [("born", fields["stamp"].clone()), ("tags", tags), ("v", chance.below(POINTS).to_string())];
    fields.extend(steady.map(|(name, value)| (name.to_owned(), value)));
    fields.extend(chance.once_in(12).then(|| ("n".into(), "invalid".into())));
    fields
}

/// Returns commands that change a document of `tag`. They include MULTI only if `may_transact`.
pub fn change(tag: usize, may_transact: bool, chance: &mut Chance) -> Vec<Args> {
    let number = chance.below(KEYS_PER_TAG);
    let (target, kind) = (key(tag, number), Kind::of_key(tag, number, chance));
    let (ttl, field) = (chance.pick(&[1, 3, 20, 100]), chance.pick(&["tags", "n", "text", "v"]));
    let line = |line: &str| args(&line.replace('@', &target));
    let atomic = |commands| if may_transact { transaction(commands) } else { commands };
    let whole = kind.write(&target, &generate(chance));
    match (chance.below(24), kind) {
        (0, _) => vec![line(&format!("FT.DEL {} @", super::definitions::wide_name(kind))), whole],
        (1..3, _) => vec![line("DEL @"), whole],
        // These can be evicted.
        (3..6, _) => vec![whole, line("PEXPIRE @ 900000000 LT")],
        (6, _) => atomic(vec![line("UNLINK @"), whole, line(&format!("PEXPIRE @ {ttl}")), line("PERSIST @")]),
        (7, _) => {
            let draft = format!("draft:{{{}}}{kind:?}", TAGS[tag]);
            vec![kind.write(&draft, &generate(chance)), line(&format!("RENAME {draft} @"))]
        }
        (8, _) if number > 0 => vec![line(&format!("RENAME {} @", key(tag, chance.below(number))))],
        (9, _) => vec![line(chance.pick(&["DEL @", "UNLINK @", "SET @ text PX 30", "MOVE @ 1"]))],
        (10 | 11, _) => vec![line(&format!("PEXPIRE @ {ttl} LT"))],
        (12 | 13, Kind::Hash) => vec![line(&format!("HPEXPIRE @ {ttl} LT FIELDS 1 {field}"))],
        (14, Kind::Hash) => vec![line(&format!("HPEXPIRE @ {ttl} LT FIELDS 6 born stamp tags n text v"))],
        (15, Kind::Hash) => vec![line(&format!("HDEL @ {field}"))],
        (12 | 13, Kind::Json) => vec![line("JSON.NUMINCRBY @ $.n 1")],
        (14, Kind::Json) => vec![line(&format!("JSON.DEL @ $.{field}"))],
        (16..21, _) => vec![kind.write(&target, &update(chance))],
        _ => vec![whole],
    }
}
