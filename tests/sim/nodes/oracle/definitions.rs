//! Replays the commands on search indexes. The oracle keeps each index and alias as the command that creates it, in the same list as
//! the function libraries. It shares the parser of a schema with a node, but not the catalogue.

use coreslot::data::plane::catalogue::search_commands;
use coreslot::data::rdb::keyless::Record;
use coreslot_search::schema::Schema;

const CREATE: &[u8] = b"FT.CREATE";
const ALIAS: &[u8] = b"FT.ALIASADD";

/// Returns the entry for a command. The workload has no spaces in its definitions.
pub fn entry(command: &[Vec<u8>]) -> Vec<u8> {
    command.join(&b' ')
}

/// Returns the entries for the records of a snapshot.
pub fn of_records(records: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let entries = records.iter().flat_map(|record| match Record::of_entry(record) {
        Record::Library(code) => vec![code.to_vec()],
        record => Vec::from_iter(search_commands(record).into_iter().map(|it| entry(&it.expect("a definition")))),
    });
    entries.collect()
}

pub fn is_definition(entry: &[u8]) -> bool {
    entry.starts_with(b"FT.")
}

fn words(entry: &[u8]) -> Vec<&[u8]> {
    entry.split(|byte| *byte == b' ').collect()
}

fn of_schema(schema: &Schema) -> Vec<u8> {
    entry(&[vec![CREATE.to_vec()], schema.to_args()].concat())
}

/// Executes a logged command, which must change something. `name` is its name in lower case.
pub fn apply(entries: &mut Vec<Vec<u8>>, name: &str, args: &[&[u8]]) -> Result<(), String> {
    if name == "ft._stamp" {
        crate::nodes::coverage::count_write(args);
        return Ok(());
    }
    let find = |kind: &[u8], name: &[u8]| entries.iter().position(|entry| words(entry).starts_with(&[kind, name]));
    let (index, alias) = (find(CREATE, args[1]), find(ALIAS, args[1]));
    let resolved = index.or_else(|| find(CREATE, words(&entries[alias?])[2]));
    let parse = |args: &[&[u8]]| Schema::parse(args).map_err(|error| error.to_string());
    match (name, resolved, alias) {
        ("ft.create" | "ft._createifnx", ..) if index.is_none() => entries.push(of_schema(&parse(&args[1..])?)),
        ("ft.alter" | "ft._alterifnx", Some(at), _) => {
            let schema = parse(&words(&entries[at])[1..])?.altered(&args[2..]);
            entries[at] = of_schema(&schema.map_err(|error| error.to_string())?);
        }
        ("ft.aliasadd" | "ft._aliasaddifnx", _, None) | ("ft.aliasupdate", ..) if find(CREATE, args[2]).is_some() => {
            if let Some(at) = alias {
                entries.remove(at);
            }
            entries.push([ALIAS, args[1], args[2]].join(&b' '));
        }
        ("ft.aliasdel" | "ft._aliasdelifx", _, Some(at)) => _ = entries.remove(at),
        // Every drop is logged in this form, after the deletions of its documents.
        ("ft._dropindexifx", Some(at), None) if args[2..] == [b"_FORCEKEEPDOCS"] => {
            entries.remove(at);
            entries.retain(|entry| !matches!(words(entry)[..], [ALIAS, _, index] if index == args[1]));
        }
        _ => return Err("it does not fit the definitions".into()),
    }
    Ok(())
}
