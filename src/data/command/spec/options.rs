//! Option grammars of the commands whose keys are found by parsing their options.
//!
//! A command's handler and its key extraction function both parse options with [`scan`], so they cannot disagree about which
//! arguments are keys. The handler rejects any option that is not listed here with a syntax error.

use coreslot_resp::Error;

/// A command's options. Each entry has the keyword, the value that identifies the option, and the number of arguments after the
/// keyword.
type Grammar<T> = &'static [(&'static str, T, usize)];

/// The value count of an option that takes all remaining arguments.
const REST: usize = usize::MAX;

/// One option of a command.
pub struct Parsed<'s, 'a, T> {
    /// The option that the keyword selects.
    pub option: T,
    /// The argument index of the option's first value.
    pub index: usize,
    /// The option's values.
    pub values: &'s [&'a [u8]],
}

/// Splits `args[next..]` into options. An unknown or truncated option yields a syntax error and is skipped.
pub fn scan<'s, 'a, T: Copy>(
    grammar: Grammar<T>,
    args: &'s [&'a [u8]],
    mut next: usize,
) -> impl Iterator<Item = Result<Parsed<'s, 'a, T>, Error>> {
    std::iter::from_fn(move || {
        let (keyword, rest) = args.get(next..)?.split_first()?;
        let index = next + 1;
        let row = grammar.iter().find(|(name, ..)| keyword.eq_ignore_ascii_case(name.as_bytes()));
        let parsed = row.and_then(|&(_, option, count)| {
            Some(Parsed { option, index, values: if count == REST { rest } else { rest.get(..count)? } })
        });
        next = index + parsed.as_ref().map_or(0, |parsed| parsed.values.len());
        Some(parsed.ok_or_else(|| Error::Syntax))
    })
}

/// Declares an enum of options, with a `scan` function that parses them starting at argument index `$first`.
macro_rules! grammar {
    ($(#[$doc:meta])* $name:ident from $first:literal { $($option:ident: $values:expr),* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs, reason = "each variant is the keyword of its option")]
        pub enum $name { $($option),* }

        impl $name {
            /// Parses the options. `args` is the whole command.
            pub fn scan<'s, 'a>(args: &'s [&'a [u8]]) -> impl Iterator<Item = Result<Parsed<'s, 'a, $name>, Error>> {
                scan(&[$((stringify!($option), $name::$option, $values)),*], args, $first)
            }
        }
    };
}

grammar! {
    /// An option of XREAD and XREADGROUP.
    XreadOption from 1 { Group: 2, Count: 1, Block: 1, Claim: 1, NoAck: 0, Streams: REST }
}

/// Returns whether an XREAD or XREADGROUP has the BLOCK option.
pub fn xread_blocks(args: &[&[u8]]) -> bool {
    XreadOption::scan(args).map_while(Result::ok).any(|parsed| parsed.option == XreadOption::Block)
}

grammar! {
    /// An option of SORT and SORT_RO.
    SortOption from 2 { Asc: 0, Desc: 0, Alpha: 0, Limit: 2, Store: 1, By: 1, Get: 1 }
}

grammar! {
    /// An option of MIGRATE.
    MigrateOption from 6 { Copy: 0, Replace: 0, Auth: 1, Auth2: 2, Keys: REST }
}

/// Returns the argument index of the destination key of GEORADIUS or GEORADIUSBYMEMBER. The options start at index `first`. If
/// there are several STORE or STOREDIST options, the last one applies.
pub fn georadius_destination(args: &[&[u8]], first: usize) -> Option<usize> {
    scan(&[("store", (), 1), ("storedist", (), 1)], args, first).flatten().last().map(|store| store.index)
}
