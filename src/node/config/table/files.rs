//! File-only directives, which are not parameters and are not available through CONFIG.

use crate::config::directive::{Directive, special};
use crate::config::value::{Kind, Line};

const OBSOLETE: &str = "Redis 7.0 ignores it too";

pub(super) const ROWS: &[Directive] = &[
    special("include", Kind::Line(Line::Include), "", "Include a file, or all files that match a glob pattern."),
    special("rename-command", Kind::Line(Line::RenameCommand), "", "Rename a command; an empty name disables it."),
    special("user", Kind::Line(Line::User), "", "Define an ACL user by its name and rules."),
    special("sentinel", Kind::Line(Line::Sentinel), "", "Configure Sentinel.").refused("coreslot has no Sentinel mode"),
    special(
        "loadmodule",
        Kind::Line(Line::LoadModule),
        "",
        "Accepted for the built-in JSON, Bloom and search modules only.",
    ),
    special("list-max-ziplist-entries", Kind::Line(Line::Forgotten), "", "An obsolete limit of lists.")
        .hidden()
        .without_effect(OBSOLETE),
    special("list-max-ziplist-value", Kind::Line(Line::Forgotten), "", "An obsolete limit of lists.")
        .hidden()
        .without_effect(OBSOLETE),
    special("lua-replicate-commands", Kind::Line(Line::Forgotten), "", "An obsolete switch of script replication.")
        .hidden()
        .without_effect(OBSOLETE),
    special("gopher-enabled", Kind::Line(Line::Forgotten), "", "An obsolete switch of the Gopher protocol.")
        .hidden()
        .without_effect("Redis 7.0 removed Gopher"),
];
