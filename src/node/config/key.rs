//! Directive names that are checked against the [table](super::table) at compile time.

use super::directive::Directive;
use super::table::GROUPS;
use super::value::{Kind, Value};

/// Returns the [`Key`] of a parameter, given its canonical name.
///
/// ```
/// # use coreslot_node::config::{Config, key};
/// assert!(!Config::default().flag(key!("appendonly")));
/// ```
///
/// An unknown name does not compile:
///
/// ```compile_fail,E0080
/// # use coreslot_node::config::{Config, key};
/// Config::default().flag(key!("append-only"));
/// ```
///
/// Passing a key to an accessor of the wrong type does not compile either:
///
/// ```compile_fail,E0308
/// # use coreslot_node::config::{Config, key};
/// Config::default().flag(key!("port"));
/// ```
#[macro_export]
macro_rules! config_key {
    ($name:literal) => {
        const { $crate::config::key::Key::<{ $crate::config::key::type_of($name) }>::unchecked($name) }
    };
}

/// The name of a parameter, created by [`key!`](crate::config_key).
///
/// `TYPE` encodes the type of the value, and so determines which `Config` accessor accepts the key. It is a `char` because a
/// const generic parameter cannot be an enum.
#[derive(Clone, Copy, Debug)]
pub struct Key<const TYPE: char> {
    name: &'static str,
    bucket: usize,
}

/// The key of a `yes` or `no` parameter.
pub type Flag = Key<'f'>;
/// The key of an integer.
pub type Number = Key<'n'>;
/// The key of a string.
pub type Text = Key<'t'>;
/// The key of a single keyword.
pub type Choice = Key<'c'>;
/// The key of a set of keywords.
pub type Words = Key<'w'>;
/// The key of a list of addresses.
pub type Addresses = Key<'a'>;
/// A key that can be read only as a [`Value`].
pub type Untyped = Key<'u'>;

impl<const TYPE: char> Key<TYPE> {
    /// Public only for the expansion of `key!`.
    #[doc(hidden)]
    pub const fn unchecked(name: &'static str) -> Self {
        Key { name, bucket: bucket(&INDEX, name) }
    }

    /// Returns the parameter's canonical name.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// Erases the type, so that keys of different types can share a list.
    pub const fn untyped(self) -> Untyped {
        Key { name: self.name, bucket: self.bucket }
    }
}

/// The value of every parameter, in the order of `INDEX`, so that a [`Key`] needs no search.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Values(Box<[Option<Value>]>);

impl Values {
    pub fn defaults() -> Values {
        Values(INDEX.iter().map(|row| row.filter(|row| row.is_parameter()).map(Directive::default_value)).collect())
    }

    pub fn of<const TYPE: char>(&self, key: Key<TYPE>) -> &Value {
        self.0[key.bucket].as_ref().expect("a key names a parameter")
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0[bucket(&INDEX, name)].as_ref()
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Value> {
        self.0[bucket(&INDEX, name)].as_mut()
    }

    /// Returns the previous value.
    pub fn insert(&mut self, name: &str, value: Value) -> Option<Value> {
        self.0[bucket(&INDEX, name)].replace(value)
    }
}

/// Returns the `TYPE` of a parameter's key. `key!` evaluates this at compile time, where a panic is a compile error.
#[doc(hidden)]
pub const fn type_of(name: &str) -> char {
    let Some(row) = INDEX[bucket(&INDEX, name)] else { panic!("no directive has this canonical name") };
    match row.kind {
        Kind::Bool => 'f',
        Kind::Number(..) | Kind::Memory(..) | Kind::Octal(..) => 'n',
        Kind::Text | Kind::Directory | Kind::CpuList => 't',
        Kind::Choice(_) | Kind::OomScoreAdj => 'c',
        Kind::Choices(_) => 'w',
        Kind::Bind => 'a',
        Kind::Line(_) => panic!("this directive is not a parameter"),
        _ => 'u',
    }
}

/// The size of `INDEX`. It must exceed the number of directives, so that probing always terminates.
const BUCKETS: usize = 1024;
type Index = [Option<&'static Directive>; BUCKETS];

/// A hash table of the directives, by name. Constant evaluation is interpreted, so a linear search for each key would slow the
/// build.
static INDEX: Index = {
    let (mut index, mut groups): (Index, _) = ([None; BUCKETS], GROUPS.as_slice());
    while let [group, rest @ ..] = groups {
        let mut rows = group.rows;
        while let [row, rest @ ..] = rows {
            index[bucket(&index, row.name)] = Some(row);
            rows = rest;
        }
        groups = rest;
    }
    index
};

/// Returns the bucket that holds `name`, or the empty one where it belongs.
const fn bucket(index: &Index, name: &str) -> usize {
    let (mut at, mut bytes) = (0, name.as_bytes());
    while let [byte, rest @ ..] = bytes {
        (at, bytes) = ((at * 37 + *byte as usize) % BUCKETS, rest);
    }
    while matches!(index[at], Some(row) if !is_equal(row.name.as_bytes(), name.as_bytes())) {
        at = (at + 1) % BUCKETS;
    }
    at
}

const fn is_equal(left: &[u8], right: &[u8]) -> bool {
    match (left, right) {
        ([one, left @ ..], [other, right @ ..]) => *one == *other && is_equal(left, right),
        _ => left.is_empty() && right.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, table};

    #[test]
    fn every_parameter_is_readable_as_its_key_type() {
        let config = Config::default();
        for name in table::all().filter(|row| row.is_parameter()).map(|row| row.name) {
            match type_of(name) {
                'f' => _ = config.flag(Key::unchecked(name)),
                'n' => _ = config.number::<i128>(Key::unchecked(name)),
                't' => _ = config.text(Key::unchecked(name)),
                'c' => _ = config.choice(Key::unchecked(name)),
                'w' => _ = config.words(Key::unchecked(name)),
                'a' => _ = config.addresses(Key::unchecked(name)),
                _ => _ = config.value(Untyped::unchecked(name)),
            }
        }
    }
}
