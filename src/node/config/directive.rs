//! A row of the directive table, and its builder functions.
//!
//! A `const fn` for the value type creates the row, and chained modifiers refine it:
//! `number("port", 0, 65535, "6379", "...").immutable()`. The table is therefore plain static data.

use super::value::Value;
use crate::config::value::{Kind, Refusal};

/// Validates a value beyond its type, and returns an error message if it is invalid.
pub type Check = fn(&Value) -> Result<(), &'static str>;

/// The definition of a directive: one row of the table.
pub struct Directive {
    /// Its name.
    pub name: &'static str,
    /// An older name for the same directive.
    pub alias: Option<&'static str>,
    /// Its name in newer Redis or Valkey versions. CONFIG GET reports this name only for an exact request, not for a pattern.
    pub later_name: Option<&'static str>,
    /// The type of its value.
    pub kind: Kind,
    /// Its default, written as in redis.conf.
    pub default: &'static str,
    /// A one-sentence description.
    pub doc: &'static str,
    /// Whether the directive has any effect in coreslot.
    pub meaning: Meaning,
    /// Whether CONFIG SET may change it.
    pub mutable: bool,
    /// Whether CONFIG GET returns the directive only for its exact name, and not for a pattern.
    pub hidden: bool,
    /// Whether the value is a secret, which MONITOR and the slow log must not show.
    pub sensitive: bool,
    /// Whether CONFIG SET requires `enable-protected-configs`.
    pub protected: bool,
    /// Whether CONFIG SET is rejected while the dataset is loading.
    pub deny_loading: bool,
    /// Whether the value names a file that CONFIG SET reloads even if the value is unchanged.
    pub of_file: bool,
    /// Additional validation.
    pub check: Option<Check>,
    /// The range to which a valid number is clamped.
    pub clamp: Option<(i128, i128)>,
}

impl Directive {
    /// Returns the default value. Call this only if `is_parameter` is true, because other directives have no value.
    ///
    /// # Panics
    /// If the default is invalid. The table's tests check every row.
    pub fn default_value(&self) -> Value {
        let args = default_args(self);
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        let read = self.read_value(&args, None);
        read.unwrap_or_else(|refusal| panic!("the default of {}: {refusal}", self.name))
    }

    /// Parses a value from `args`. `old` is the previous value, for kinds that are updated incrementally.
    pub fn read_value(&self, args: &[&[u8]], old: Option<&Value>) -> Result<Value, Refusal> {
        let value = Value::read_kind(self.kind, args, old)?;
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

fn default_args(row: &Directive) -> Vec<&'static str> {
    if row.kind.is_multi() && !row.default.is_empty() { row.default.split(' ').collect() } else { vec![row.default] }
}

/// Whether a directive has any effect in coreslot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Meaning {
    /// The directive works as documented.
    Active,
    /// The value is stored and reported, but has no effect. The string is the reason, which is shown in a warning.
    Accepted(&'static str),
    /// The behavior is always enabled, regardless of the value. The string describes how coreslot provides it.
    Always(&'static str),
    /// Any value other than `no`, 0 or empty is an error. The string is the reason.
    Refused(&'static str),
}

impl Directive {
    /// Returns whether `name` is this directive's name, alias or newer name, ignoring case.
    pub fn is_called(&self, name: &[u8]) -> bool {
        self.names().chain(self.later_name).any(|own| own.as_bytes().eq_ignore_ascii_case(name))
    }

    /// Returns the directive's name, and its alias if it has one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.alias)
    }

    /// Returns whether the CONFIG command can access this directive. If not, the directive is valid only in a configuration file.
    pub fn is_parameter(&self) -> bool {
        !matches!(self.kind, Kind::Line(_))
    }

    /// Returns whether a line builds on the value of earlier lines.
    pub(super) fn is_cumulative(&self) -> bool {
        matches!(self.kind, Kind::Save | Kind::OutputLimits)
    }

    /// Adds an older name for the directive.
    pub(super) const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    /// Adds the name that newer Redis or Valkey versions use.
    pub(super) const fn newer_alias(mut self, name: &'static str) -> Self {
        self.later_name = Some(name);
        self
    }

    /// Prevents CONFIG SET from changing the value.
    pub(super) const fn immutable(mut self) -> Self {
        self.mutable = false;
        self
    }

    /// Hides the directive from CONFIG GET patterns.
    pub(super) const fn hidden(mut self) -> Self {
        self.hidden = true;
        self
    }

    /// Marks the value as a secret.
    pub(super) const fn sensitive(mut self) -> Self {
        self.sensitive = true;
        self
    }

    /// Marks the value as the name of a file that CONFIG SET always reloads.
    pub(super) const fn of_file(mut self) -> Self {
        self.of_file = true;
        self
    }

    /// Makes CONFIG SET require `enable-protected-configs`.
    pub(super) const fn protected(mut self) -> Self {
        self.protected = true;
        self
    }

    /// Rejects changes while the dataset is loading.
    pub(super) const fn not_while_loading(mut self) -> Self {
        self.deny_loading = true;
        self
    }

    /// Marks the directive as accepted but ignored. `reason` explains why it has no effect.
    pub(super) const fn without_effect(mut self, reason: &'static str) -> Self {
        self.meaning = Meaning::Accepted(reason);
        self
    }

    /// Marks the behavior as always enabled, regardless of the value. `how` describes how coreslot provides it.
    pub(super) const fn always(mut self, how: &'static str) -> Self {
        self.meaning = Meaning::Always(how);
        self
    }

    /// Rejects any value other than `no`, 0 or empty, with `reason` as the explanation.
    pub(super) const fn refused(mut self, reason: &'static str) -> Self {
        self.meaning = Meaning::Refused(reason);
        self
    }

    /// Clamps the value to this range.
    pub(super) const fn clamped(mut self, min: i128, max: i128) -> Self {
        self.clamp = Some((min, max));
        self
    }

    /// Adds a validation function.
    pub(super) const fn check(mut self, check: Check) -> Self {
        self.check = Some(check);
        self
    }
}

/// Defines a directive with any value type.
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

/// Defines a directive that takes `yes` or `no`.
pub(super) const fn flag(name: &'static str, default: &'static str, doc: &'static str) -> Directive {
    special(name, Kind::Bool, default, doc)
}

/// Defines a directive that takes an integer from `min` to `max`.
pub(super) const fn number(
    name: &'static str,
    min: i128,
    max: i128,
    default: &'static str,
    doc: &'static str,
) -> Directive {
    special(name, Kind::Number(min, max), default, doc)
}

/// Defines a directive that takes a size from `min` to `max` bytes.
pub(super) const fn memory(
    name: &'static str,
    min: i128,
    max: i128,
    default: &'static str,
    doc: &'static str,
) -> Directive {
    special(name, Kind::Memory(min, max), default, doc)
}

/// Defines a directive that takes a string.
pub(super) const fn text(name: &'static str, default: &'static str, doc: &'static str) -> Directive {
    special(name, Kind::Text, default, doc)
}

/// Defines a directive that takes one of `choices`.
pub(super) const fn choice(
    name: &'static str,
    choices: &'static [&'static str],
    default: &'static str,
    doc: &'static str,
) -> Directive {
    special(name, Kind::Choice(choices), default, doc)
}
