//! Copies and compares the definitions of search indexes.

use super::Result;
use super::member::{Member, Request};
use crate::node::simple_client::Reply;
use crate::tools::progress::print;
use std::collections::BTreeMap;

/// Runs commands that change definitions. Only warns if one fails, because the keys matter more.
pub fn define(primaries: &[Member], commands: &[Request]) -> Result {
    if commands.is_empty() {
        return Ok(());
    }
    for (position, node) in primaries.iter().enumerate() {
        // The others have received them from the first.
        if position > 0 && node.info()?.is_coreslot() && primaries[0].info()?.is_coreslot() {
            continue;
        }
        for (command, reply) in commands.iter().zip(node.pipeline(commands)?) {
            if let Reply::Error(error) = reply {
                let (verb, name) = (command[0].escape_ascii(), command[1].escape_ascii());
                print(format!("warning: {verb} {name} failed on {node}: {error}"));
            }
        }
    }
    Ok(())
}

/// The changes of definitions that an import has yet to make on its target.
#[derive(Default)]
pub struct Changes(Vec<Request>);

impl Changes {
    /// Adds a command of the source's snapshot or stream.
    pub fn push(&mut self, name: &str, mut command: Request) {
        let options = command.iter().position(|arg| arg.eq_ignore_ascii_case(b"SCHEMA")).unwrap_or(0);
        let find = |word: &[u8]| (2..options).find(|at| command[*at].eq_ignore_ascii_case(word));
        match name {
            "ft._stamp" => return,
            // The documents that a drop deletes arrive as deletions.
            "ft.drop" | "ft.dropindex" | "ft._dropifx" | "ft._dropindexifx" => {
                command = vec![b"FT._DROPINDEXIFX".to_vec(), command.swap_remove(1), b"_FORCEKEEPDOCS".to_vec()];
            }
            // Nothing uses it on the target, so it would expire there, and delete its documents.
            "ft.create" | "ft._createifnx" if find(b"TEMPORARY").is_some() => {
                return print(format!("warning: the temporary index {} is not copied", command[1].escape_ascii()));
            }
            // The keys that follow it in the stream may precede it on the target.
            "ft.create" | "ft._createifnx" if let Some(at) = find(b"SKIPINITIALSCAN") => _ = command.remove(at),
            _ => {}
        }
        self.0.push(command);
    }

    pub fn apply(&mut self, primaries: &[Member]) -> Result {
        define(primaries, &std::mem::take(&mut self.0))
    }
}

/// Returns the names of a node's indexes. A server without search has none.
pub fn names(node: &Member) -> Vec<Vec<u8>> {
    let listed = node.call("FT._LIST");
    listed.iter().flat_map(Reply::list).map(|name| name.bytes().to_vec()).collect()
}

/// What all servers report alike of an index: its type of keys with its prefixes, and then each field's path, name and type.
pub type Outline = Vec<Vec<Vec<u8>>>;

/// Returns the outline of each index, by its name.
pub fn outlines(node: &Member) -> Result<BTreeMap<Vec<u8>, Outline>> {
    let names = names(node);
    if names.is_empty() && node.info()?.number("search_number_of_indexes") > 0 {
        node.call("FT._LIST")?;
    }
    let replies = node.pipeline(&Vec::from_iter(names.iter().map(|name| vec![b"FT.INFO".to_vec(), name.clone()])))?;
    let outline = |info: &Reply| {
        let texts = |replies: &[&Reply]| Vec::from_iter(replies.iter().map(|reply| reply.bytes().to_vec()));
        let definition = info.field("index_definition")?;
        let prefixes = definition.field("prefixes")?.list().iter().filter(|prefix| !prefix.bytes().is_empty());
        let mut lines = vec![texts(&Vec::from_iter([definition.field("key_type")?].into_iter().chain(prefixes)))];
        for field in info.field("attributes")?.list() {
            lines.push(texts(&[field.field("identifier")?, field.field("attribute")?, field.field("type")?]));
        }
        lines[1..].sort();
        Some(lines)
    };
    let described = |(name, reply): (Vec<u8>, Reply)| match (outline(&reply), reply) {
        (Some(outline), _) => Ok((name, outline)),
        (None, Reply::Error(error)) => Err(format!("{node} answers FT.INFO with {error}")),
        (None, _) => Err(format!("the reply of {node} to FT.INFO has an unknown form")),
    };
    names.into_iter().zip(replies).map(described).collect()
}

/// Warns if a cluster with indexes will have primaries both of coreslot and of another server, even for a while.
pub fn warn_if_mixed(entry: &Member, primaries: &[&Member]) -> Result {
    if primaries.is_empty() || names(entry).is_empty() {
        return Ok(());
    }
    let is_coreslot = entry.info()?.is_coreslot();
    for node in primaries {
        if node.info()?.is_coreslot() != is_coreslot {
            print(format!(
                "warning: queries of the search indexes will fail while {entry} and {node} both serve slots, because \
                coreslot and other servers exchange queries in different ways. To avoid that, use coreslot cluster import"
            ));
            break;
        }
    }
    Ok(())
}
