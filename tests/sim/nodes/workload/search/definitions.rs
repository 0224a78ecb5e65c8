//! Creates, alters, aliases and drops indexes. The oracle verifies that every copy gets the same definitions.

use super::super::script::{self, Style};
use super::super::{Session, transaction};
use super::documents::{KINDS, Kind};
use crate::kernel::{self, MS};
use crate::nodes::client::{Lost, args};
use crate::nodes::coverage;
use crate::nodes::grammar::Args;
use crate::nodes::round::TAGS;

/// The name of an index that expires, and deletes some documents.
pub const TEMPORARY: &str = "brief";

/// The ways to drop the index `@`.
const DROPS: [&str; 8] = [
    "FT.DROPINDEX @",
    "FT.DROPINDEX @ DD",
    "FT.DROP @",
    "FT.DROP @ KEEPDOCS",
    "FT._DROPIFX @",
    "FT._DROPIFX @ KEEPDOCS",
    "FT._DROPINDEXIFX @",
    "FT._DROPINDEXIFX @ DD",
];

/// The other changes to the index `@`, whose alias is `&`. `#` is a field that no document has.
const CHANGES: [&str; 6] = [
    "FT.ALTER @ SCHEMA ADD # TAG",
    "FT._ALTERIFNX & SCHEMA ADD # NUMERIC",
    "FT.ALIASDEL &|FT._ALIASADDIFNX & @",
    "FT._ALIASDELIFX &|FT.ALIASADD & @",
    "FT.ALIASUPDATE & @",
    "FT.ALIASUPDATE either @",
];

/// Returns the name and the alias of the index of the workload's documents.
pub fn names(kind: Kind) -> [&'static str; 2] {
    if kind == Kind::Hash { ["hashes", "hashes-alias"] } else { ["objects", "objects-alias"] }
}

/// Returns the name of the index that covers the keys of all workloads. It must never be dropped with its documents.
pub fn wide_name(kind: Kind) -> &'static str {
    if kind == Kind::Hash { "all-hashes" } else { "all-objects" }
}

/// Returns the arguments of FT.CREATE that follow the name.
fn definition(kind: Kind, options: &str) -> String {
    let vector = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
    match kind {
        Kind::Hash => format!("ON HASH {options} SCHEMA tags TAG n NUMERIC text TEXT v {vector}"),
        Kind::Json => format!(
            "ON JSON {options} SCHEMA $.tags[*] AS tags TAG $.n AS n NUMERIC $.text AS text TEXT $.v AS v {vector}"
        ),
    }
}

/// Returns the commands that create those indexes and aliases that are missing.
pub fn create_missing(kind: Kind) -> [String; 3] {
    let ([name, alias], wide) = (names(kind), wide_name(kind));
    let schema = if kind == Kind::Hash { "HASH SCHEMA a TAG INDEXMISSING" } else { "JSON SCHEMA $.absent AS a TAG" };
    [
        format!("FT._CREATEIFNX {name} {}", definition(kind, "PREFIX 1 doc:")),
        format!("FT._ALIASADDIFNX {alias} {name}"),
        format!("FT._CREATEIFNX {wide} ON {schema}"),
    ]
}

fn generate(session: &mut Session<'_>) -> Vec<Args> {
    let (tag, chance) = (TAGS[session.tag()], &mut session.chance);
    let kind = chance.pick(&KINDS);
    let [name, alias] = names(kind);
    let lines = match chance.below(10) {
        0 => format!("FT.CREATE {TEMPORARY} {}", definition(kind, &format!("PREFIX 1 doc:{{{tag}}} TEMPORARY 1"))),
        1 | 2 => format!("{}|FT.CREATE @ {}|FT.ALIASADD & @", chance.pick(&DROPS), definition(kind, "PREFIX 1 doc:")),
        3 => create_missing(kind).join("|"),
        _ => chance.pick(&CHANGES).into(),
    };
    let field = format!("{}extra{}", if kind == Kind::Json { "$." } else { "" }, chance.below(4));
    lines.replace('@', name).replace('&', alias).replace('#', &field).split('|').map(args).collect()
}

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    _ = session.round.redefines.set(());
    while session.next_request() {
        let (commands, chance) = (generate(session), &mut session.chance);
        let pipeline = match chance.below(5) {
            0 => transaction(commands),
            1 => vec![script::eval(&commands, |_| false, Style::Declared, "pcall", chance)],
            _ => [vec![args("FT._LIST")], commands].concat(),
        };
        let replies = session.pipeline(&pipeline)?;
        // The oracle cannot count the drops, because all are logged in one form.
        if let ([_, command, ..], [listed, reply, ..]) = (&pipeline[..], &replies[..])
            && command[0].contains("DROP")
            && listed.texts().any(|name| name == command[1])
            && reply.text() == "OK"
        {
            coverage::count_write(&[command[0].as_bytes(), command[1].as_bytes()]);
        }
        // Let the indexes be used for a while.
        kernel::sleep(session.chance.pick(&[0, 5 * MS, 100 * MS]));
    }
    Ok(())
}
