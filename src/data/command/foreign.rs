//! Recognizes unsupported commands in the replication streams and AOFs of newer servers.

use super::spec;
use crate::base::user_data;
use crate::data::rdb;

/// The data type that an unsupported command writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Foreign(&'static str);

impl Foreign {
    /// Returns the data type that the command `name` writes, if it is a known unsupported command.
    pub fn of(name: &[u8]) -> Option<Foreign> {
        match name.to_ascii_lowercase().as_slice() {
            b"vadd" | b"vrem" | b"vsetattr" => Some(Foreign("a vector set")),
            b"arset" | b"armset" | b"arinsert" | b"arring" | b"arseek" | b"ardel" | b"ardelrange" => {
                Some(Foreign("an array"))
            }
            name => (name.contains(&b'.') && spec::find(name).is_none()).then_some(Foreign("a value of a module")),
        }
    }
}

/// Returns a suffix for an "unknown command" message. The suffix names the key and its unsupported type. It is empty if the
/// command has no arguments or is not known to write an unsupported type.
pub fn explain(args: &[&[u8]]) -> String {
    let (Some(Foreign(what)), Some(key)) = (Foreign::of(args[0]), args.get(1)) else { return String::new() };
    format!(". Key '{}' is {what}, {}", user_data::show(rdb::shown(key)), rdb::NOT_HERE)
}
