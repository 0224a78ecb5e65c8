//! Index definitions in snapshots. Each is saved as the command that creates it, and Redis's records are converted to such commands.

use super::indexes::{Author, Indexes, alias_command, create_command};
use crate::request::{borrowed, owned};
use crate::scripts::runtime::Attempt;
use coreslot_base::user_data;
use coreslot_command::spec;
use coreslot_resp::parse::{self, Args, Limits, ParseState, Parsed};
use coreslot_resp::{Error, Proto, Reply};
use coreslot_search::schema::redis;
use coreslot_storage::rdb::keyless::{Record, SEARCH_DEFINITION};
use coreslot_storage::rdb::write;

/// Writes the auxiliary fields of all indexes and aliases.
pub(super) fn write(indexes: &Indexes, out: &mut Vec<u8>) {
    for command in indexes.commands().chain(indexes.stamp_commands()) {
        let mut encoded = Vec::new();
        Reply::new(&mut encoded, Proto::Resp2).bulks(command);
        write::aux(out, SEARCH_DEFINITION, &encoded);
    }
}

/// Returns the FT.CREATE and FT.ALIASADD commands that a record stands for, and an error in place of each that cannot be read.
pub fn search_commands(record: Record<'_>) -> Vec<Result<Vec<Vec<u8>>, Error>> {
    let mut commands = all_commands(record);
    commands.retain(|command| !command.as_ref().is_ok_and(|command| command[0].eq_ignore_ascii_case(b"FT._STAMP")));
    commands
}

/// Like `search_commands`, with the stamps.
fn all_commands(record: Record<'_>) -> Vec<Result<Vec<Vec<u8>>, Error>> {
    match record {
        Record::Library(_) => Vec::new(),
        Record::SearchDefinition(encoded) => vec![decode(encoded).ok_or(Error::new("ERR its definition is corrupt"))],
        Record::RedisIndexes(record) => match redis::read(record) {
            Err(error) => vec![Err(error)],
            Ok(indexes) => {
                let mut commands = Vec::new();
                for redis::Definition { schema, aliases } in indexes {
                    commands.push(Ok(create_command(&schema)));
                    commands.extend(aliases.iter().map(|alias| Ok(alias_command(alias, &schema.name))));
                }
                commands
            }
        },
    }
}

/// Parses a saved command. A file must not be able to make a tool send any other.
fn decode(encoded: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut spans = Args::new();
    let parsed = parse::parse(encoded, &mut ParseState::default(), &Limits::primary(), &mut spans);
    if !matches!(parsed, Parsed::Command { consumed } if consumed == encoded.len()) {
        return None;
    }
    let args = Vec::from_iter(spans.iter().map(|span| span.of(encoded)));
    let spec = spec::lookup(&args).filter(|spec| spec.arity_fits(args.len()))?;
    matches!(spec.full_name(), "ft.create" | "ft.aliasadd" | "ft._stamp").then(|| owned(&args))
}

/// Returns the indexes that `records` define. With `skips`, one that is not supported is left out instead of being an error.
pub(super) fn read<'a>(records: impl Iterator<Item = Record<'a>>, skips: bool, now_ms: u64) -> Result<Indexes, Error> {
    let mut indexes = Indexes::default();
    let mut author = Author { attempt: Attempt::Replay, now_ms, admit: &mut |_, _| Ok(()) };
    for command in records.flat_map(all_commands) {
        let loaded = command.and_then(|command| {
            let name = String::from_utf8_lossy(&command[0]).to_ascii_lowercase();
            indexes.execute(&name, &borrowed(&command), &mut author)
        });
        match loaded {
            Ok(_) => {}
            Err(error) if skips => log::warn!("Skipped a search index: {}", user_data::show(&error)),
            Err(error) => {
                let remedy = "Drop it on the server that has it, or set rdb-skip-unsupported-keys yes";
                let cause = error.to_string();
                let cause = user_data::show(cause.trim_start_matches("ERR "));
                return Err(Error::new(format!("ERR cannot load a search index: {cause}. {remedy}")));
            }
        }
    }
    Ok(indexes)
}
