//! The mark of an unfinished restore: a function library on every primary.
//!
//! A library is saved and replicated in order with the keys, follows migrating slots, and is neither evicted nor flushed.
//! Invariant: a shard gets the mark before its first restored key, and loses it after the last key of the whole restore.

use crate::tools::Result;
use crate::tools::cluster::member::Member;
use crate::tools::progress::in_parallel;

const LIBRARY: &str = "coreslot_unfinished_restore";
const HEADER: &str = "#!lua name=coreslot_unfinished_restore\n-- ";
/// A library must have a function.
const BODY: &str = "\nredis.register_function('coreslot_unfinished_restore', function() return 1 end)";

/// The backup that is being restored.
#[derive(Clone, PartialEq)]
pub struct Mark {
    /// What the operator named, which may be a series.
    pub source: String,
    pub folder: String,
}

impl Mark {
    pub fn to_json(&self) -> String {
        serde_json::json!([self.source, self.folder]).to_string()
    }

    pub fn from_json(text: &[u8]) -> Option<Mark> {
        serde_json::from_slice(text).ok().map(|[source, folder]: [String; 2]| Mark { source, folder })
    }

    /// Returns the mark that the code of a library is.
    pub fn from_code(code: &[u8]) -> Option<Mark> {
        Mark::from_json(code.strip_prefix(HEADER.as_bytes())?.strip_suffix(BODY.as_bytes())?)
    }

    /// Returns the mark of any of the `primaries`.
    pub fn find(primaries: &[Member]) -> Result<Option<Mark>> {
        let find = |node: &Member| Ok(node.libraries()?.get(LIBRARY).and_then(|code| Mark::from_code(code)));
        Ok(in_parallel(primaries, find)?.into_iter().flatten().next())
    }

    pub fn set(&self, primaries: &[Member]) -> Result {
        let code = format!("{HEADER}{}{BODY}", self.to_json());
        in_parallel(primaries, |node| node.load_library(code.as_bytes(), true)).map(drop)
    }

    pub fn clear(primaries: &[Member]) -> Result {
        let clear = |node: &Member| match node.libraries()?.contains_key(LIBRARY) {
            true => node.call(&format!("FUNCTION DELETE {LIBRARY}")).map(drop),
            false => Ok(()),
        };
        in_parallel(primaries, clear).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_mark_is_recognized() {
        let code = "#!lua name=coreslot_unfinished_restore\n-- [\"s3://b\",\"s3://b/line\\nbreak\"]\n\
                    redis.register_function('coreslot_unfinished_restore', function() return 1 end)";
        let mark = Mark::from_code(code.as_bytes()).unwrap();
        assert_eq!([&*mark.source, &mark.folder], ["s3://b", "s3://b/line\nbreak"]);
        assert_eq!(format!("{HEADER}{}{BODY}", mark.to_json()), code);
    }
}
