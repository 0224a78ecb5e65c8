//! Commands that newer servers write to their replicas and append-only files, and that no client can say here.

use crate::data::rdb;

/// What such a command is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    /// A stream's memory of producers, of which nothing is kept.
    Producers,
    /// A key of this type.
    Key(&'static str),
}

impl Foreign {
    /// Returns what the command with this name is about, if it is such a one.
    pub fn of(name: &[u8]) -> Option<Foreign> {
        match name.to_ascii_lowercase().as_slice() {
            b"xcfgset" | b"xidmprecord" => Some(Foreign::Producers),
            b"vadd" | b"vrem" | b"vsetattr" => Some(Foreign::Key("a vector set")),
            b"arset" | b"armset" | b"arinsert" | b"arring" | b"arseek" | b"ardel" | b"ardelrange" => {
                Some(Foreign::Key("an array"))
            }
            name => name.contains(&b'.').then_some(Foreign::Key("a value of a module")),
        }
    }

    /// Returns whether it is passed over, by `rdb-skip-unsupported-keys`.
    pub fn is_passed(self, skips_keys: bool) -> bool {
        self == Foreign::Producers || skips_keys
    }
}

/// Returns what is to be added to the message that a command is unknown.
pub fn explain(words: &[&[u8]]) -> String {
    let (Some(Foreign::Key(what)), Some(key)) = (Foreign::of(words[0]), words.get(1)) else { return String::new() };
    format!(". Key '{}' is {what}, {}", rdb::shown(key), rdb::NOT_HERE)
}
