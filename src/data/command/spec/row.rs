//! Const builders for declaring commands. Each command is one [`Row`] in its group's file.

use smallvec::SmallVec;

/// The number of keys that a key list holds without allocating.
pub const INLINE_KEYS: usize = 10;

/// The keys of a command.
pub type Keys<'a> = SmallVec<[&'a [u8]; INLINE_KEYS]>;

/// The positions and access flags of a command's keys.
pub type KeyUses = SmallVec<[KeyUse; INLINE_KEYS]>;

/// One argument that is a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyUse {
    /// The argument index. The command name is at index 0.
    pub position: usize,
    /// The key's [`access`](super::access) bits.
    pub access: u16,
}

/// A key extraction function. It receives a command's arguments, and appends the position and access flags of each key to the
/// list.
pub type GetKeys = fn(&[&[u8]], &mut KeyUses);

/// How the replies for the single keys of a *separable* command combine into its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combine {
    /// Their arrays are concatenated.
    Values,
    /// Their integers are added.
    Sum,
    /// They are all OK.
    Ok,
}

/// The layout of a separable call: its name, a group of arguments for each key, and a suffix that applies to all keys.
#[derive(Clone, Copy, Debug)]
pub struct Separable {
    /// The length of a group.
    pub group: usize,
    /// The length of the suffix.
    pub suffix: usize,
    /// How the replies combine.
    pub combine: Combine,
}

/// The declaration of one command or subcommand.
pub struct Row {
    /// The full name, lower case: `get`, `config|get`.
    pub name: &'static str,
    /// The number of arguments, including the command name. A negative value `-n` means at least `n`.
    pub arity: i8,
    /// [`flag`](super::flag) bits.
    pub flags: u32,
    /// The explicit [`acl`](super::acl) categories. The command also belongs to the categories that `flags` implies.
    pub categories: u32,
    /// The key specs.
    pub keys: &'static [KeySpec],
    /// The key extraction function, if the key specs are insufficient.
    pub get_keys: Option<GetKeys>,
    /// Set if the command can be executed one key at a time.
    pub separable: Option<Combine>,
    /// Hints for clients and proxies.
    pub tips: &'static [&'static str],
    /// The subcommands. A command with subcommands is called a container.
    pub subcommands: &'static [Row],
}

/// Declares a command without keys or explicit ACL categories.
pub const fn row(name: &'static str, arity: i8, flags: u32) -> Row {
    Row { name, arity, flags, categories: 0, keys: &[], get_keys: None, separable: None, tips: &[], subcommands: &[] }
}

/// Declares a command that requires a subcommand.
pub const fn container(name: &'static str) -> Row {
    row(name, -2, 0)
}

impl Row {
    /// Adds ACL categories.
    pub const fn acl(self, categories: u32) -> Row {
        Row { categories, ..self }
    }

    /// Sets the key specs.
    pub const fn keys(self, keys: &'static [KeySpec]) -> Row {
        Row { keys, ..self }
    }

    /// Sets the key extraction function, for a command whose key specs are insufficient.
    pub const fn get_keys(self, get_keys: GetKeys) -> Row {
        Row { get_keys: Some(get_keys), ..self }
    }

    /// Declares that the command's work on one key does not depend on its other keys.
    pub const fn separable(self, combine: Combine) -> Row {
        Row { separable: Some(combine), ..self }
    }

    /// Adds hints for clients and proxies.
    pub const fn tips(self, tips: &'static [&'static str]) -> Row {
        Row { tips, ..self }
    }

    /// Adds subcommands.
    pub const fn subcommands(self, subcommands: &'static [Row]) -> Row {
        Row { subcommands, ..self }
    }
}

/// The positions and access flags of a group of key arguments.
pub struct KeySpec {
    /// [`access`](super::access) bits.
    pub access: u16,
    /// The position at which the search for keys begins.
    pub begin: Begin,
    /// The rule that selects the keys, starting at `begin`.
    pub find: Find,
    /// A human-readable note, or empty.
    pub note: &'static str,
}

/// Where the search for keys begins.
pub enum Begin {
    /// At a fixed argument index.
    Index(i8),
    /// After a keyword. The search for the keyword starts at the given index. A negative index counts from the end of the
    /// command, and the search then runs backwards.
    Keyword(&'static str, i8),
    /// Cannot be expressed as a key spec.
    Unknown,
}

/// Selects the keys, relative to the position where the search begins.
pub enum Find {
    /// A range of arguments.
    Range {
        /// The index of the last key, relative to the first. A negative value counts from the end of the command.
        last: i8,
        /// The distance between consecutive keys.
        step: u8,
        /// If greater than 1, only the first `1 / limit` of the remaining arguments are keys.
        limit: u8,
    },
    /// An argument gives the number of keys.
    Counted {
        /// The relative index of the key count.
        count: i8,
        /// The relative index of the first key.
        first: i8,
        /// The distance between consecutive keys.
        step: u8,
    },
    /// Cannot be expressed as a key spec.
    Unknown,
}

/// One key, at `index`.
pub const fn at(index: i8, access: u16) -> KeySpec {
    range(index, 0, 1, access)
}

/// Keys from `index` to the last argument.
pub const fn from(index: i8, access: u16) -> KeySpec {
    range(index, -1, 1, access)
}

/// Keys every `step` arguments, from `index` to `index + last`. A negative `last` counts from the end of the command.
pub const fn range(index: i8, last: i8, step: u8, access: u16) -> KeySpec {
    KeySpec { access, begin: Begin::Index(index), find: Find::Range { last, step, limit: 0 }, note: "" }
}

/// A key count at `index`, followed by that many keys.
pub const fn counted(index: i8, access: u16) -> KeySpec {
    let find = Find::Counted { count: 0, first: 1, step: 1 };
    KeySpec { access, begin: Begin::Index(index), find, note: "" }
}

/// `last + 1` keys after `keyword`, or all remaining arguments if `last` is -1. The search for the keyword begins at index
/// `start`.
pub const fn after(keyword: &'static str, start: i8, last: i8, access: u16) -> KeySpec {
    KeySpec { access, begin: Begin::Keyword(keyword, start), find: Find::Range { last, step: 1, limit: 0 }, note: "" }
}

/// Keys whose positions a key spec cannot express. The command needs a key extraction function.
pub const fn unknown(access: u16) -> KeySpec {
    KeySpec { access, begin: Begin::Unknown, find: Find::Unknown, note: "" }
}

impl KeySpec {
    /// Limits the keys to the first half of the remaining arguments.
    pub const fn first_half(self) -> KeySpec {
        KeySpec { find: Find::Range { last: -1, step: 1, limit: 2 }, ..self }
    }

    /// Sets the distance between the keys that follow a key count.
    pub const fn every(self, step: u8) -> KeySpec {
        KeySpec { find: Find::Counted { count: 0, first: 1, step }, ..self }
    }

    /// Adds a human-readable note.
    pub const fn note(self, note: &'static str) -> KeySpec {
        KeySpec { note, ..self }
    }
}

/// The legacy key range of COMMAND INFO: first key, last key and step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The index of the first key, or 0 if no key has a fixed position.
    pub first: i8,
    /// The index of the last key. A negative value counts from the end.
    pub last: i8,
    /// The distance between consecutive keys.
    pub step: i8,
}

impl KeyRange {
    /// Returns the legacy range for `specs`, and whether it misses some keys (the `movablekeys` flag).
    ///
    /// Adjacent ranges with step 1 are merged. Other combinations cannot be expressed as a single range.
    pub const fn of(specs: &[KeySpec]) -> (KeyRange, bool) {
        if let [KeySpec { begin: Begin::Index(first), find: Find::Range { last, step, .. }, access, .. }] = specs {
            let range = KeyRange { first: *first, last: absolute(*first, *last), step: *step as i8 };
            return (range, *access & super::access::INCOMPLETE != 0);
        }
        let (mut whole, mut movable) = (KeyRange { first: 0, last: 0, step: 0 }, false);
        let mut i = 0;
        while i < specs.len() {
            movable |= specs[i].access & super::access::INCOMPLETE != 0;
            match (&specs[i].begin, &specs[i].find) {
                (Begin::Index(first), Find::Range { last, step: 1, .. })
                    if whole.first == 0 || whole.last == *first - 1 =>
                {
                    let from = if whole.first == 0 { *first } else { whole.first };
                    whole = KeyRange { first: from, last: absolute(*first, *last), step: 1 };
                }
                _ => movable = true,
            }
            i += 1;
        }
        (whole, movable)
    }
}

/// Converts a relative `last` to an argument index. A negative value counts from the end and is unchanged.
const fn absolute(first: i8, last: i8) -> i8 {
    if last >= 0 { first + last } else { last }
}
