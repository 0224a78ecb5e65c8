//! The table of all directives, Redis 7.0.15's and coreslot's own, grouped by topic.
//!
//! The command line and its help, the file parser, CONFIG GET, SET and REWRITE, and the reference are all derived from these
//! rows. Names, types, defaults and bounds follow Redis 7.0.15. A row that has no effect gives the reason in `without_effect`;
//! remove that call when implementing the directive.

mod bloom;
mod clients;
mod cluster;
mod cores;
mod diagnostics;
mod encodings;
mod files;
mod memory;
mod network;
mod newer;
mod persistence;
mod process;
mod replication;
mod search;
mod tls;

use super::directive::Directive;
use coreslot_base::hash::HashMap;
use std::sync::LazyLock;

/// The directives on one topic.
pub struct Group {
    /// The group's heading.
    pub title: &'static str,
    /// The group's directives.
    pub rows: &'static [Directive],
}

/// All groups, in the order in which the help text and the reference list them.
pub static GROUPS: [Group; 15] = [
    Group { title: "Cores", rows: cores::ROWS },
    Group { title: "Network", rows: network::ROWS },
    Group { title: "Process and log", rows: process::ROWS },
    Group { title: "Clients and access", rows: clients::ROWS },
    Group { title: "Memory and expiry", rows: memory::ROWS },
    Group { title: "Encodings", rows: encodings::ROWS },
    Group { title: "Bloom filters", rows: bloom::ROWS },
    Group { title: "Search", rows: search::ROWS },
    Group { title: "Cluster", rows: cluster::ROWS },
    Group { title: "Replication", rows: replication::ROWS },
    Group { title: "Persistence", rows: persistence::ROWS },
    Group { title: "Diagnostics", rows: diagnostics::ROWS },
    Group { title: "TLS", rows: tls::ROWS },
    Group { title: "Configuration files", rows: files::ROWS },
    Group { title: "Newer Redis and Valkey versions", rows: newer::ROWS },
];

/// Returns the rows of all groups.
pub fn all() -> impl Iterator<Item = &'static Directive> {
    GROUPS.iter().flat_map(|group| group.rows)
}

/// Finds a row by name or alias, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Directive> {
    static BY_NAME: LazyLock<HashMap<&[u8], &Directive>> = LazyLock::new(|| {
        all().flat_map(|row| row.names().chain(row.later_name).map(move |name| (name.as_bytes(), row))).collect()
    });
    BY_NAME.get(name).copied().or_else(|| all().find(|row| row.is_called(name)))
}

/// Finds the row for a line of a file, which may also have any directive of Redis's search module.
pub(super) fn find_for_line(name: &[u8]) -> Option<&'static Directive> {
    find(name).or_else(|| name.to_ascii_lowercase().starts_with(b"search-").then_some(&search::OTHERS))
}

/// Returns the most similar directive name, if it is close enough to suggest.
pub fn nearest(name: &[u8]) -> Option<&'static str> {
    const MIN_SIMILARITY: f64 = 0.75;
    let name = String::from_utf8_lossy(name).to_lowercase();
    all()
        .filter(|row| !row.hidden)
        .flat_map(|row| row.names())
        // Arbitrary input may contain very long names, and the comparison needs memory proportional to the length.
        .filter(|candidate| name.len() <= 2 * candidate.len())
        .map(|candidate| (strsim::normalized_damerau_levenshtein(&name, candidate), candidate))
        .filter(|(similarity, _)| *similarity >= MIN_SIMILARITY)
        .max_by(|one, other| one.0.total_cmp(&other.0))
        .map(|(_, candidate)| candidate)
}

// Bounds, named after C types.
const INT: i128 = i32::MAX as i128;
const INT_MIN: i128 = i32::MIN as i128;
const UINT: i128 = u32::MAX as i128;
const LONG: i128 = i64::MAX as i128;
const ULONG: i128 = u64::MAX as i128;
const PORT: i128 = u16::MAX as i128;
const MIB: i128 = 1024 * 1024;

// Reasons why a directive has no effect, shared between rows.
const FREED_IN_STEPS: &str = "coreslot always frees memory incrementally";
const NO_MODULES: &str = "coreslot has no modules";
const NO_FORK: &str = "coreslot never forks";
const OWN_THREADS: &str = "coreslot has its own threads; see data-cores, cpu-list and bus-cpu";
const OWN_SCHEDULING: &str = "coreslot schedules its own background work";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::value::Kind;
    use std::collections::HashSet;

    #[test]
    fn names_are_unique() {
        let mut seen = HashSet::new();
        for name in all().flat_map(Directive::names) {
            assert!(seen.insert(name.to_lowercase()), "{name}");
        }
    }

    #[test]
    fn every_default_is_valid() {
        for row in all().filter(|row| row.is_parameter()) {
            let value = row.default_value();
            if !matches!(row.kind, Kind::Directory | Kind::Memory(..) | Kind::OutputLimits) {
                assert_eq!(String::from_utf8(value.show()).unwrap(), row.default, "{}", row.name);
            }
        }
    }

    #[test]
    fn every_row_is_one_documented_sentence() {
        for row in all() {
            assert!(row.doc.len() > 15 && row.doc.ends_with('.'), "{}: {}", row.name, row.doc);
        }
    }

    #[test]
    fn misspelled_name_gets_suggestion() {
        assert_eq!(nearest(b"maxmemroy"), Some("maxmemory"));
        assert_eq!(nearest(b"Cluster-Enable"), Some("cluster-enabled"));
        assert_eq!(nearest(b"frobnicate"), None);
    }

    #[test]
    fn huge_name_gets_no_suggestion() {
        assert_eq!(nearest(&vec![b'a'; 50_000_000]), None);
    }

    /// The expected defaults are the reply of redis-server 7.0.15 to `CONFIG GET *`.
    #[test]
    fn defaults_match_redis() {
        let redis = include_str!("../testdata/redis-7.0.15.txt");
        for line in redis.lines() {
            let (name, default) = line.split_once(' ').unwrap_or((line, ""));
            let row = find(name.as_bytes()).unwrap_or_else(|| panic!("{name} is missing"));
            assert!(row.is_parameter() && !row.hidden, "{name}");
            let default = match name {
                "activedefrag" => "yes",
                "active-defrag-ignore-bytes" => "1048576",
                _ => default,
            };
            assert_eq!(String::from_utf8(row.default_value().show()).unwrap(), default, "{name}");
        }
    }
}
