//! Recognizes unsupported commands in the replication streams, AOFs and configuration of other servers.

use super::spec;
use coreslot_base::user_data;
use coreslot_resp::Error;
use coreslot_storage::rdb;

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

/// Returns the error for a search command of Redis that coreslot lacks.
#[doc(hidden)]
pub fn search_refusal(name: &[u8]) -> Option<Error> {
    let name = name.get(..name.len().min(32))?.to_ascii_uppercase();
    let feature = match name.strip_prefix(b"FT.")? {
        b"PROFILE" => "query profiles",
        b"SUGADD" | b"SUGDEL" | b"SUGGET" | b"SUGLEN" => "suggestions",
        b"SPELLCHECK" | b"DICTADD" | b"DICTDEL" | b"DICTDUMP" => "spelling correction",
        b"SYNADD" | b"SYNDUMP" | b"SYNUPDATE" => "synonyms",
        b"TAGVALS" => "listing of tags",
        _ => return None,
    };
    Some(Error::new(format!("ERR {} is not supported: coreslot has no {feature}", name.escape_ascii())))
}

/// The ACL categories and commands of Redis and Valkey that coreslot lacks, except the commands of `MODULE_PREFIXES`.
const ABSENT: &str = "@array @cms @cuckoo @tdigest @timeseries @topk \
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring arscan \
    arseek arset vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim \
    himport host: post stralgo";
const MODULE_PREFIXES: [&str; 9] = ["_ft.", "cf.", "cms.", "ft.", "search.", "tdigest.", "timeseries.", "topk.", "ts."];

/// Returns whether `name` is a command or an `@category` that only other servers have. Their configuration may refer to it.
#[doc(hidden)]
pub fn is_absent(name: &[u8]) -> bool {
    if spec::find_full(name).is_some() {
        return false;
    }
    let name = name.to_ascii_lowercase();
    let is_word =
        |rest: &[u8]| !rest.is_empty() && rest.iter().all(|it| it.is_ascii_alphanumeric() || b"_|".contains(it));
    ABSENT.split(' ').any(|absent| absent.as_bytes() == name)
        || MODULE_PREFIXES.iter().filter_map(|prefix| name.strip_prefix(prefix.as_bytes())).any(is_word)
}
