//! The directives of search.

use crate::config::directive::{Directive, number, special};
use crate::config::value::{Kind, Line};

/// The row that stands for all other directives of Redis's search module.
pub(super) const OTHERS: Directive =
    special("search-...", Kind::Line(Line::Forgotten), "", "The other settings of Redis's search module.")
        .hidden()
        .without_effect("search has no setting other than search-default-dialect");

pub(super) const ROWS: &[Directive] =
    &[number("search-default-dialect", 1, 4, "1", "Dialect of a query without the option DIALECT."), OTHERS];
