//! Database permissions: `db=`, `alldbs` and `resetdbs`.

use crate::spec::{Spec, acl};
use coreslot_base::ids::{Db, DbContext};
use coreslot_base::number::parse_i64;
use std::collections::BTreeSet;

/// The databases that a selector allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Databases {
    /// No rule mentions databases, so all are allowed.
    Unspecified,
    All,
    Only(BTreeSet<usize>),
}

impl Databases {
    /// Returns the position of the first argument that names a forbidden database, or 0 if the command uses a forbidden
    /// database without naming it. Returns `None` if access is allowed.
    pub(super) fn violation(&self, spec: &Spec, args: &[&[u8]], context: DbContext) -> Option<usize> {
        let Databases::Only(allowed) = self else { return None };
        // An invalid database number is not an ACL violation, because the command itself rejects it.
        let is_forbidden = |at: &usize| {
            let db = args.get(*at).and_then(|arg| Db::named(parse_i64(arg)?, context.count));
            db.is_some_and(|db| !allowed.contains(&db.index()))
        };
        let selected = (!allowed.contains(&context.selected.index())).then_some(0);
        match spec.full_name() {
            "select" | "swapdb" => (1..3).find(is_forbidden),
            "move" => Some(2).filter(is_forbidden).or(selected),
            "copy" => (4..args.len()).find(is_forbidden).or(selected),
            "flushall"
            | "trimslots"
            | "cluster|flushslot"
            | "cluster|migrateslots"
            | "cluster|migration"
            | "cluster|cancelslotmigrations" => (allowed.range(..context.count).count() < context.count).then_some(0),
            "clusterscan" | "cluster|getkeysinslot" | "cluster|countkeysinslot" => selected,
            _ if spec.has_keys() || spec.categories() & (acl::KEYSPACE | acl::READ | acl::WRITE) != 0 => selected,
            _ => None,
        }
    }

    /// Returns the rule that restricts a new selector to these databases, if one is needed.
    pub(super) fn rule(&self) -> Option<Vec<u8>> {
        let Databases::Only(allowed) = self else { return None };
        let list = allowed.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
        Some(if list.is_empty() { b"resetdbs".to_vec() } else { format!("db={list}").into_bytes() })
    }
}
