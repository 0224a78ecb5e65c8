//! Option parsing for SORT.

use crate::keyspace::slot_of_pattern;
use crate::spec::options::{Parsed, SortOption};
use coreslot_base::number::parse_i64;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use std::ops::Range;

/// The sort key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By<'a> {
    /// The element itself.
    Element,
    /// The value that this pattern refers to.
    Pattern(&'a [u8]),
    /// No sorting: the elements keep their order.
    Nothing,
}

/// The parsed options of SORT or SORT_RO.
#[derive(Debug)]
pub struct Options<'a> {
    /// BY: the sort key.
    pub by: By<'a>,
    /// DESC: sort in descending order.
    pub descending: bool,
    /// ALPHA: sort lexicographically instead of numerically.
    pub alpha: bool,
    /// The patterns of GET.
    pub get: Vec<&'a [u8]>,
    /// STORE: the destination key.
    pub store: Option<&'a [u8]>,
    start: i64,
    count: i64,
}

impl<'a> Options<'a> {
    /// Parses a whole command. In a cluster, a BY or GET pattern must have a hash tag that maps to the slot of the sorted key.
    pub fn parse(args: &[&'a [u8]], may_store: bool, cluster: bool) -> Result<Options<'a>, Error> {
        let mut options = Options {
            by: By::Element,
            descending: false,
            alpha: false,
            get: Vec::new(),
            store: None,
            start: 0,
            count: -1,
        };
        let may_cross_slots = |pattern| cluster && slot_of_pattern(pattern) != Some(Slot::of_key(args[1]).index());
        for parsed in SortOption::scan(args) {
            let Parsed { option, values, .. } = parsed?;
            match option {
                SortOption::Asc => options.descending = false,
                SortOption::Desc => options.descending = true,
                SortOption::Alpha => options.alpha = true,
                SortOption::Limit => {
                    options.start = parse_i64(values[0]).ok_or_else(|| Error::NotAnInteger)?;
                    options.count = parse_i64(values[1]).ok_or_else(|| Error::NotAnInteger)?;
                }
                SortOption::Store if may_store => options.store = Some(values[0]),
                SortOption::Store => return Err(Error::Syntax),
                SortOption::By if !values[0].contains(&b'*') => options.by = By::Nothing,
                SortOption::By if may_cross_slots(values[0]) => {
                    return Err(Error::new("ERR BY option of SORT denied in Cluster mode."));
                }
                // As in Redis, once a BY pattern without `*` has disabled sorting, later BY patterns are ignored.
                SortOption::By if options.by == By::Nothing => {}
                SortOption::By => options.by = By::Pattern(values[0]),
                SortOption::Get if values[0] != b"#" && may_cross_slots(values[0]) => {
                    return Err(Error::new("ERR GET option of SORT denied in Cluster mode."));
                }
                SortOption::Get => options.get.push(values[0]),
            }
        }
        Ok(options)
    }

    /// Returns the range that LIMIT selects from `length` elements.
    pub fn range(&self, length: usize) -> Range<usize> {
        let start = usize::try_from(self.start.max(0)).map_or(length, |start| start.min(length));
        let count = usize::try_from(self.count).unwrap_or(length);
        start..start.saturating_add(count).min(length)
    }
}
