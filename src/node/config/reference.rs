//! Renders the directive table as Markdown, for `coreslot --help-directives`.

use super::directive::{Directive, Meaning};
use super::table::GROUPS;
use std::fmt::Write;

/// Returns the reference page. For each directive that is not hidden, it lists the name, the allowed values, the default, whether
/// CONFIG SET may change it, and a description.
pub fn markdown() -> String {
    let mut page = String::from("# Directive reference\n");
    for group in GROUPS.iter().filter(|group| group.rows.iter().any(|row| !row.hidden)) {
        let _ = write!(
            page,
            "\n## {}\n\n| directive | values | default | CONFIG SET | description |\n|---|---|---|---|---|\n",
            group.title
        );
        for row in group.rows.iter().filter(|row| !row.hidden) {
            page.push_str(&line(row));
        }
    }
    page
}

fn line(row: &Directive) -> String {
    let alias = row.alias.map(|alias| format!(" (`{alias}`)")).unwrap_or_default();
    let values = row.kind.shape().replace('|', " \\| ");
    let default = if row.default.is_empty() { String::new() } else { format!("`{}`", row.default) };
    let mutable = if row.mutable && row.is_parameter() { "yes" } else { "no" };
    let note = match row.meaning {
        Meaning::Active => String::new(),
        Meaning::Accepted(reason) => format!(" *Accepted without effect: {reason}.*"),
        Meaning::Always(how) => format!(" *Always on: {how}.*"),
        Meaning::Refused(reason) => format!(" *Rejected: {reason}.*"),
    };
    format!("| `{}`{alias} | {values} | {default} | {mutable} | {}{note} |\n", row.name, row.doc)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::table;

    #[test]
    fn every_directive_that_is_not_hidden_has_one_line_of_five_cells() {
        let page = markdown();
        for row in table::all().filter(|row| !row.hidden) {
            let start = format!("| `{}`", row.name);
            let lines: Vec<&str> = page.lines().filter(|line| line.starts_with(&start)).collect();
            assert_eq!(lines.len(), 1, "{}", row.name);
            assert_eq!(lines[0].replace("\\|", "").matches('|').count(), 6, "{}", lines[0]);
        }
    }
}
