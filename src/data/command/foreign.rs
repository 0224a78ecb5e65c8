//! Commands that newer servers write to their replicas and append-only files, and that no client can say here.

use crate::base::user_data;
use crate::data::rdb;

/// The type of key that such a command writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Foreign(&'static str);

impl Foreign {
    /// Returns what the command with this name is about, if it is such a one.
    pub fn of(name: &[u8]) -> Option<Foreign> {
        match name.to_ascii_lowercase().as_slice() {
            b"vadd" | b"vrem" | b"vsetattr" => Some(Foreign("a vector set")),
            b"arset" | b"armset" | b"arinsert" | b"arring" | b"arseek" | b"ardel" | b"ardelrange" => {
                Some(Foreign("an array"))
            }
            name => name.contains(&b'.').then_some(Foreign("a value of a module")),
        }
    }
}

/// Returns what is to be added to the message that a command is unknown.
pub fn explain(words: &[&[u8]]) -> String {
    let (Some(Foreign(what)), Some(key)) = (Foreign::of(words[0]), words.get(1)) else { return String::new() };
    format!(". Key '{}' is {what}, {}", user_data::show(rdb::shown(key)), rdb::NOT_HERE)
}
