//! What a row of the table of directives says, and the words rows are written in.
//!
//! A row is built by a `const fn` for its type and refined by chained words:
//! `number("port", 0, 65535, "6379", "...").immutable()`. So a row reads as a sentence and the table
//! is plain static data.

use super::value::Value;
use crate::node::config::value::{Kind, Refusal};

/// A rule beyond the type of a value: the error text if the value breaks it.
pub type Check = fn(&Value) -> Result<(), &'static str>;

/// One row of the table: all that is known of a directive.
pub struct Directive {
    /// Its name.
    pub name: &'static str,
    /// An older name that means the same.
    pub alias: Option<&'static str>,
    /// What newer versions call it. It is understood, and told to nobody who does not ask for it.
    pub later_name: Option<&'static str>,
    /// What its values are.
    pub kind: Kind,
    /// Its default, written as in redis.conf.
    pub default: &'static str,
    /// One sentence that says what it does.
    pub doc: &'static str,
    /// Whether it does anything here.
    pub meaning: Meaning,
    /// Whether CONFIG SET may change it.
    pub mutable: bool,
    /// CONFIG GET tells it only to those who name it in full.
    pub hidden: bool,
    /// Its value is a secret: MONITOR and the slow log must not show it.
    pub sensitive: bool,
    /// CONFIG SET needs `enable-protected-configs`.
    pub protected: bool,
    /// CONFIG SET is refused while the data set is being loaded.
    pub deny_loading: bool,
    /// It names a file whose content counts: setting it to the value it has reads the file again.
    pub of_file: bool,
    /// A rule beyond the type.
    pub check: Option<Check>,
    /// A number within its bounds but beyond these is taken as the nearest of them.
    pub clamp: Option<(i128, i128)>,
}

impl Directive {
    /// Returns its default. It must be a parameter.
    ///
    /// # Panics
    /// If the table is wrong; its tests look at every self.
    pub fn default_value(&self) -> Value {
        let words = default_words(self);
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        let read = self.read_value(&words, None);
        read.unwrap_or_else(|refusal| panic!("the default of {}: {refusal}", self.name))
    }

    /// Reads a value of it from `words`. `old` is the value it changes, for those kinds that a
    /// line only adds to.
    pub fn read_value(&self, words: &[&[u8]], old: Option<&Value>) -> Result<Value, Refusal> {
        let value = Value::read_kind(self.kind, words, old)?;
        let value = match (value, self.clamp) {
            (Value::Number(number), Some((min, max))) => Value::Number(number.clamp(min, max)),
            (value, _) => value,
        };
        if let Some(check) = self.check {
            check(&value)?;
        }
        Ok(value)
    }
}

fn default_words(row: &Directive) -> Vec<&'static str> {
    if row.kind.is_multi() && !row.default.is_empty() { row.default.split(' ').collect() } else { vec![row.default] }
}

/// Whether a directive does anything here.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Meaning {
    /// It does what its documentation says.
    Active,
    /// It is accepted, kept and told, with a warning, but has no effect; the text says why.
    Accepted(&'static str),
    /// What a `yes` asks for is done in any case; the text says how.
    Always(&'static str),
    /// A value that asks for something is an error; the text says why.
    Refused(&'static str),
}

impl Directive {
    /// Returns whether `name` is this directive's name or alias, also that of newer versions, in any case.
    pub fn is_called(&self, name: &[u8]) -> bool {
        self.names().chain(self.later_name).any(|own| own.as_bytes().eq_ignore_ascii_case(name))
    }

    /// Its name, and its alias if it has one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.alias)
    }

    /// Returns whether CONFIG knows it; otherwise it is an order that only a configuration file can give.
    pub fn is_parameter(&self) -> bool {
        !matches!(self.kind, Kind::Line(_))
    }

    /// Also known as `alias`.
    pub(super) const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    /// Called `name` by newer versions.
    pub(super) const fn later_called(mut self, name: &'static str) -> Self {
        self.later_name = Some(name);
        self
    }

    /// Fixed once the node has started.
    pub(super) const fn immutable(mut self) -> Self {
        self.mutable = false;
        self
    }

    /// Not told by CONFIG GET with a pattern.
    pub(super) const fn hidden(mut self) -> Self {
        self.hidden = true;
        self
    }

    /// A secret.
    pub(super) const fn sensitive(mut self) -> Self {
        self.sensitive = true;
        self
    }

    /// The name of a file whose content counts.
    pub(super) const fn of_file(mut self) -> Self {
        self.of_file = true;
        self
    }

    /// Needs `enable-protected-configs`.
    pub(super) const fn protected(mut self) -> Self {
        self.protected = true;
        self
    }

    /// Not to be changed while loading.
    pub(super) const fn not_while_loading(mut self) -> Self {
        self.deny_loading = true;
        self
    }

    /// Accepted, but without effect for this reason.
    pub(super) const fn without_effect(mut self, reason: &'static str) -> Self {
        self.meaning = Meaning::Accepted(reason);
        self
    }

    /// Done whatever the value is: the text says how.
    pub(super) const fn always(mut self, how: &'static str) -> Self {
        self.meaning = Meaning::Always(how);
        self
    }

    /// An error for this reason, unless the value asks for nothing (`no`, 0, empty).
    pub(super) const fn refused(mut self, reason: &'static str) -> Self {
        self.meaning = Meaning::Refused(reason);
        self
    }

    /// A hint: beyond these the nearest is taken.
    pub(super) const fn clamped(mut self, min: i128, max: i128) -> Self {
        self.clamp = Some((min, max));
        self
    }

    /// With a rule beyond its type.
    pub(super) const fn check(mut self, check: Check) -> Self {
        self.check = Some(check);
        self
    }
}

/// A row of any kind.
pub(super) const fn special(name: &'static str, kind: Kind, default: &'static str, doc: &'static str) -> Directive {
    Directive {
        name,
        alias: None,
        later_name: None,
        kind,
        default,
        doc,
        meaning: Meaning::Active,
        mutable: true,
        hidden: false,
        sensitive: false,
        protected: false,
        deny_loading: false,
        of_file: false,
        check: None,
        clamp: None,
    }
}

/// A `yes` or `no`.
pub(super) const fn flag(name: &'static str, default: &'static str, doc: &'static str) -> Directive {
    special(name, Kind::Bool, default, doc)
}

/// A number within bounds.
pub(super) const fn number(
    name: &'static str,
    min: i128,
    max: i128,
    default: &'static str,
    doc: &'static str,
) -> Directive {
    special(name, Kind::Number(min, max), default, doc)
}

/// A number of bytes within bounds.
pub(super) const fn memory(
    name: &'static str,
    min: i128,
    max: i128,
    default: &'static str,
    doc: &'static str,
) -> Directive {
    special(name, Kind::Memory(min, max), default, doc)
}

/// A text.
pub(super) const fn text(name: &'static str, default: &'static str, doc: &'static str) -> Directive {
    special(name, Kind::Text, default, doc)
}

/// One of some words.
pub(super) const fn choice(
    name: &'static str,
    words: &'static [&'static str],
    default: &'static str,
    doc: &'static str,
) -> Directive {
    special(name, Kind::Choice(words), default, doc)
}
