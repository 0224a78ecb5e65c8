//! The command table: the metadata of every command.
//!
//! `groups/` declares the commands with the builders in `row.rs`, and `docs/` holds the data for COMMAND DOCS. `table.rs`
//! combines them at compile time and looks up commands by name. [`keys`] finds the keys among a command's arguments, and
//! [`introspect`] implements COMMAND. All of it is constant data and pure functions, usable from any thread.
//!
//! The metadata matches COMMAND INFO and COMMAND DOCS of Redis 7.0.15. The command tips for routing match current Redis and
//! Valkey instead, because clients use them to route commands.

pub mod doc;
mod docs;
mod flags;
mod groups;
pub mod introspect;
pub mod keys;
pub mod options;
mod row;
mod table;

pub use doc::{Arg, Doc};
pub use flags::{access, acl, flag};
pub use row::{Begin, Combine, Find, KeyRange, KeySpec, KeyUse, KeyUses, Keys, Separable};
pub use table::{COUNT, TOP_LEVEL, all, commands, find, find_full};

use coreslot_resp::Error;
use row::{INLINE_KEYS, Row};
use smallvec::SmallVec;
use std::fmt;
use table::Folded;

/// A command or subcommand, uniquely identified by its [`id`](Spec::id).
#[derive(Clone, Copy)]
pub struct Spec {
    folded: Folded,
    name: &'static str,
    flags: u32,
    categories: u32,
    id: u16,
    arity: i8,
    range: KeyRange,
    first_subcommand: u16,
    container: Option<u16>,
    row: &'static Row,
    doc: &'static Doc,
    group: &'static str,
}

impl Spec {
    const fn new(row: &'static Row, doc: &'static Doc, group: &'static str, id: usize) -> Spec {
        assert!(str_eq(row.name, doc.name), "a group's docs must be in the same order as its rows");
        let name = short_name(row.name);
        let (range, movable) = KeyRange::of(row.keys);
        Spec {
            folded: Folded::of(name.as_bytes()).expect("names have at most 24 bytes"),
            name,
            flags: row.flags | if movable { flag::MOVABLE_KEYS } else { 0 },
            categories: acl::implied(row.categories, row.flags),
            id: id as u16,
            arity: row.arity,
            range,
            first_subcommand: 0,
            container: None,
            row,
            doc,
            group,
        }
    }

    /// Sets the ID of the first subcommand. The others follow consecutively.
    const fn with_subcommands(self, first: usize) -> Spec {
        Spec { first_subcommand: first as u16, ..self }
    }

    /// Marks this as a subcommand of `container`.
    const fn with_container(self, container: &Spec) -> Spec {
        Spec { container: Some(container.id), ..self }
    }

    /// Returns the key's argument index if the command has exactly one key at a fixed position, or 0 otherwise.
    #[inline]
    pub fn single_key(&self) -> u8 {
        let KeyRange { first, last, .. } = self.range;
        if first > 0 && first == last && !self.has_movable_keys() { first as u8 } else { 0 }
    }

    /// Returns the indexes of all keys in `args`.
    pub fn key_indexes(&self, args: &[&[u8]]) -> SmallVec<[usize; INLINE_KEYS]> {
        keys::key_positions(self, args).iter().map(|key| key.position).collect()
    }

    /// Returns the keys in `args`.
    #[inline]
    pub fn keys_in<'a>(&self, args: &[&'a [u8]]) -> Keys<'a> {
        match usize::from(self.single_key()) {
            0 => self.key_indexes(args).iter().map(|index| args[*index]).collect(),
            only => args.get(only).copied().filter(|_| self.arity_fits(args.len())).into_iter().collect(),
        }
    }

    /// Returns the layout of a call with `argc` arguments, if it is complete and can be executed one key at a time.
    pub fn separable(&self, argc: usize) -> Option<Separable> {
        let combine = self.row.separable.filter(|_| self.arity_fits(argc))?;
        let (group, suffix) = (self.range.step as usize, (-1 - self.range.last) as usize);
        (argc - 1 - suffix).is_multiple_of(group).then_some(Separable { group, suffix, combine })
    }

    /// Returns whether the command may read keys that are not in `args`, as SORT does with a pattern.
    pub fn reaches_any_key(&self, args: &[&[u8]]) -> bool {
        matches!(self.full_name(), "sort" | "sort_ro") && keys::has_sort_pattern(args)
    }

    /// Returns a dense ID for indexing arrays: less than [`COUNT`], and less than [`TOP_LEVEL`] for a top-level command.
    #[inline]
    pub fn id(&self) -> usize {
        self.id.into()
    }

    /// Returns the full lower-case name used in errors and replies: `get`, `config|get`.
    pub fn full_name(&self) -> &'static str {
        self.row.name
    }

    /// Returns the lower-case name without the parent command: `get` for both GET and CONFIG GET.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the number of arguments, including the command name. A negative value `-n` means at least `n`.
    pub fn arity(&self) -> i8 {
        self.arity
    }

    /// Returns the [`flag`] bits.
    #[inline]
    pub fn flags(&self) -> u32 {
        self.flags
    }

    /// Returns whether the command has any of the given [`flag`] bits.
    #[inline]
    pub fn is(&self, flags: u32) -> bool {
        self.flags & flags != 0
    }

    /// Returns the [`acl`] categories.
    pub fn categories(&self) -> u32 {
        self.categories
    }

    /// Returns the range of the keys at fixed positions. A command with movable keys may have others.
    pub fn key_range(&self) -> KeyRange {
        self.range
    }

    /// Returns the key specs, which give the positions and access flags of the keys.
    pub fn key_specs(&self) -> &'static [KeySpec] {
        self.row.keys
    }

    /// Returns whether some keys may be outside the fixed range.
    #[inline]
    pub fn has_movable_keys(&self) -> bool {
        self.is(flag::MOVABLE_KEYS)
    }

    /// Returns whether the command can have keys. Shard channels are not considered keys.
    pub fn has_keys(&self) -> bool {
        self.row.get_keys.is_some() || self.row.keys.iter().any(|keys| keys.access & access::NOT_KEY == 0)
    }

    /// Returns the key extraction function, for a command whose key specs are insufficient.
    fn get_keys(&self) -> Option<row::GetKeys> {
        self.row.get_keys
    }

    /// Returns the command tips, which are hints for clients and proxies.
    pub fn tips(&self) -> &'static [&'static str] {
        self.row.tips
    }

    /// Returns the name of the command's group, such as `string`.
    pub fn group(&self) -> &'static str {
        self.group
    }

    /// Returns the documentation.
    pub fn doc(&self) -> &'static Doc {
        self.doc
    }

    /// Returns the subcommands.
    pub fn subcommands(&self) -> &'static [Spec] {
        let first = usize::from(self.first_subcommand);
        &all()[first..first + self.row.subcommands.len()]
    }

    /// Looks up a subcommand by name, ignoring case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        let folded = Folded::of(name)?;
        self.subcommands().iter().find(|sub| sub.folded == folded)
    }

    /// Returns the parent command of a subcommand.
    pub fn container(&self) -> Option<&'static Spec> {
        self.container.map(|id| &all()[usize::from(id)])
    }

    /// Returns whether `argc` is a valid argument count. The count includes the command and subcommand names.
    #[inline]
    pub fn arity_fits(&self, argc: usize) -> bool {
        argc as isize == isize::from(self.arity) || self.arity < 0 && argc >= usize::from(self.arity.unsigned_abs())
    }

    /// Returns an error if the argument count is invalid.
    #[inline]
    pub fn check_arity(&self, argc: usize) -> Result<(), Error> {
        if self.arity_fits(argc) { Ok(()) } else { Err(Error::Arity(self.full_name().into())) }
    }
}

impl fmt::Debug for Spec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Spec").field(&self.full_name()).finish()
    }
}

/// Looks up the command or subcommand in `args` and checks its arity. `visible` selects the commands available on this node.
#[inline]
pub fn resolve(args: &[&[u8]], visible: impl Fn(&Spec) -> bool) -> Result<&'static Spec, Error> {
    let spec = lookup(args).filter(|spec| visible(spec)).ok_or_else(|| unknown(args, &visible))?;
    spec.check_arity(args.len())?;
    Ok(spec)
}

/// Looks up the command or subcommand in `args`. A container command without arguments resolves to the container itself.
#[inline]
pub fn lookup(args: &[&[u8]]) -> Option<&'static Spec> {
    let spec = find(args.first()?)?;
    match args.get(1) {
        Some(name) if !spec.row.subcommands.is_empty() => spec.subcommand(name),
        _ => Some(spec),
    }
}

/// Like [`lookup`], for a command from a primary or an AOF. Redis writes its search commands there with a leading underscore.
#[doc(hidden)]
pub fn lookup_logged(args: &[&[u8]]) -> Option<&'static Spec> {
    lookup(args).or_else(|| find(args.first()?.strip_prefix(b"_")?).filter(|spec| spec.group() == "search"))
}

#[cold]
fn unknown(args: &[&[u8]], visible: &impl Fn(&Spec) -> bool) -> Error {
    let name = args.first().copied().unwrap_or_default();
    match (find(name).filter(|spec| visible(spec)), args.get(1)) {
        (Some(_), Some(subcommand)) => Error::unknown_subcommand(name, subcommand),
        _ => Error::unknown_command(name, args.get(1..).unwrap_or_default()),
    }
}

/// Returns the part of `full_name` after `|`, or the whole name if there is no `|`.
const fn short_name(full_name: &str) -> &str {
    let bytes = full_name.as_bytes();
    let mut start = bytes.len();
    while start > 0 && bytes[start - 1] != b'|' {
        start -= 1;
    }
    full_name.split_at(start).1
}

/// Compares two strings in a const context.
const fn str_eq(a: &str, b: &str) -> bool {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let mut i = 0;
    while i < a.len() && i < b.len() && a[i] == b[i] {
        i += 1;
    }
    i == a.len() && i == b.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_error(line: &str) -> String {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        resolve(&args, |_| true).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn resolves_commands_and_subcommands() {
        let full_name = |args: &[&[u8]]| resolve(args, |_| true).map(Spec::full_name);
        assert_eq!(full_name(&[b"Get", b"key"]), Ok("get"));
        assert_eq!(full_name(&[b"CONFIG", b"GET", b"*"]), Ok("config|get"));
        assert_eq!(full_name(&[b"COMMAND"]), Ok("command"));
    }

    #[test]
    fn arity_error_uses_full_name() {
        assert_eq!(resolve_error("GET"), "ERR wrong number of arguments for 'get' command");
        assert_eq!(resolve_error("CONFIG GET"), "ERR wrong number of arguments for 'config|get' command");
        assert_eq!(resolve_error("CONFIG"), "ERR wrong number of arguments for 'config' command");
    }

    #[test]
    fn unknown_command_and_subcommand_errors() {
        assert_eq!(resolve_error("foo a"), "ERR unknown command 'foo', with args beginning with: 'a' ");
        assert_eq!(resolve_error("config foo"), "ERR unknown subcommand 'foo'. Try CONFIG HELP.");
    }

    #[test]
    fn hidden_commands_are_unknown() {
        let hidden = |name| move |spec: &Spec| spec.full_name() != name;
        let text = |args: &[&[u8]], name| resolve(args, hidden(name)).err().map(|error| error.to_string());
        let unknown = |text: &str| Some(text.to_string());
        assert_eq!(text(&[b"GET", b"a"], "get"), unknown("ERR unknown command 'GET', with args beginning with: 'a' "));
        assert_eq!(
            text(&[b"CONFIG", b"GET", b"a"], "config|get"),
            unknown("ERR unknown subcommand 'GET'. Try CONFIG HELP.")
        );
    }

    #[test]
    fn categories_follow_from_flags() {
        let categories = |name: &[u8]| find(name).map(Spec::categories);
        assert_eq!(categories(b"get"), Some(acl::STRING | acl::READ | acl::FAST));
        assert_eq!(categories(b"blpop"), Some(acl::LIST | acl::WRITE | acl::BLOCKING | acl::SLOW));
        assert_eq!(categories(b"eval_ro"), Some(acl::SCRIPTING | acl::SLOW), "scripts are not in @read");
        assert_eq!(categories(b"monitor"), Some(acl::ADMIN | acl::DANGEROUS | acl::SLOW));
    }

    #[test]
    fn legacy_range_from_key_specs() {
        let range = |name: &[u8]| {
            let spec = find(name).expect("a command");
            let KeyRange { first, last, step } = spec.key_range();
            (first, last, step, spec.has_movable_keys())
        };
        assert_eq!(range(b"get"), (1, 1, 1, false));
        assert_eq!(range(b"mset"), (1, -1, 2, false));
        assert_eq!(range(b"bitop"), (2, -1, 1, false));
        assert_eq!(range(b"rename"), (1, 2, 1, false));
        assert_eq!(range(b"sort"), (1, 1, 1, true));
        assert_eq!(range(b"zunionstore"), (1, 1, 1, true));
        assert_eq!(range(b"eval"), (0, 0, 0, true));
    }
}
