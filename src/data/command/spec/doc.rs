//! The data for COMMAND DOCS: a command's documentation ([`Doc`]) and its argument grammar ([`Arg`]).

/// The documentation of one command or subcommand.
pub struct Doc {
    /// The command's full name, which must match its row in the command table.
    pub name: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// The time complexity, or empty if unspecified.
    pub complexity: &'static str,
    /// Whether the command is sent only by servers.
    pub internal: bool,
    /// The version that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// The change history, as pairs of version and description.
    pub history: &'static [(&'static str, &'static str)],
    /// The argument grammar.
    pub args: &'static [Arg],
    /// The documentation of the subcommands.
    pub subcommands: &'static [Doc],
}

/// Creates a command's documentation, with all optional fields empty.
pub const fn doc(name: &'static str, since: &'static str, summary: &'static str) -> Doc {
    Doc {
        name,
        since,
        summary,
        complexity: "",
        internal: false,
        deprecated: None,
        history: &[],
        args: &[],
        subcommands: &[],
    }
}

impl Doc {
    /// Sets the time complexity.
    pub const fn complexity(self, complexity: &'static str) -> Doc {
        Doc { complexity, ..self }
    }

    /// Marks the command as sent only by servers.
    pub const fn internal(self) -> Doc {
        Doc { internal: true, ..self }
    }

    /// Sets the version that deprecated the command, and its replacement.
    pub const fn deprecated(self, since: &'static str, replaced_by: &'static str) -> Doc {
        Doc { deprecated: Some((since, replaced_by)), ..self }
    }

    /// Sets the change history.
    pub const fn history(self, history: &'static [(&'static str, &'static str)]) -> Doc {
        Doc { history, ..self }
    }

    /// Sets the argument grammar.
    pub const fn args(self, args: &'static [Arg]) -> Doc {
        Doc { args, ..self }
    }

    /// Sets the documentation of the subcommands.
    pub const fn subcommands(self, subcommands: &'static [Doc]) -> Doc {
        Doc { subcommands, ..self }
    }
}

/// One argument, or a group of them.
pub struct Arg {
    /// The argument's name.
    pub name: &'static str,
    /// The type name shown by COMMAND DOCS.
    pub kind: &'static str,
    /// The index of the key spec that locates this argument.
    pub key_spec: Option<u8>,
    /// The keyword that precedes the argument. A `pure-token` argument consists of this keyword alone.
    pub token: Option<&'static str>,
    /// The version that introduced the argument.
    pub since: Option<&'static str>,
    /// The version that deprecated the argument.
    pub deprecated_since: Option<&'static str>,
    /// A bit mask of `OPTIONAL`, `MULTIPLE` and `MULTIPLE_TOKEN`.
    pub flags: u8,
    /// The members of a group.
    pub members: &'static [Arg],
}

/// The argument may be omitted.
pub const OPTIONAL: u8 = 1 << 0;
/// The argument may be repeated.
pub const MULTIPLE: u8 = 1 << 1;
/// The argument may be repeated, each time with its token.
pub const MULTIPLE_TOKEN: u8 = 1 << 2;

/// The argument flags and their names, in the order in which COMMAND DOCS lists them.
pub const ARG_FLAG_NAMES: &[(u8, &str)] =
    &[(OPTIONAL, "optional"), (MULTIPLE, "multiple"), (MULTIPLE_TOKEN, "multiple_token")];

const fn arg(name: &'static str, kind: &'static str) -> Arg {
    Arg { name, kind, key_spec: None, token: None, since: None, deprecated_since: None, flags: 0, members: &[] }
}

/// A key, located by the key spec at index `key_spec`.
pub const fn key(name: &'static str, key_spec: u8) -> Arg {
    Arg { key_spec: Some(key_spec), ..arg(name, "key") }
}

/// A binary-safe string.
pub const fn string(name: &'static str) -> Arg {
    arg(name, "string")
}

/// An integer.
pub const fn integer(name: &'static str) -> Arg {
    arg(name, "integer")
}

/// A floating-point number.
pub const fn double(name: &'static str) -> Arg {
    arg(name, "double")
}

/// A glob pattern.
pub const fn pattern(name: &'static str) -> Arg {
    arg(name, "pattern")
}

/// A Unix timestamp.
pub const fn unix_time(name: &'static str) -> Arg {
    arg(name, "unix-time")
}

/// A keyword without a value.
pub const fn word(name: &'static str, token: &'static str) -> Arg {
    Arg { token: Some(token), ..arg(name, "pure-token") }
}

/// A choice between the arguments passed to [`of`](Arg::of).
pub const fn one_of(name: &'static str) -> Arg {
    arg(name, "oneof")
}

/// A sequence of the arguments passed to [`of`](Arg::of).
pub const fn block(name: &'static str) -> Arg {
    arg(name, "block")
}

impl Arg {
    /// Marks the argument as optional.
    pub const fn optional(self) -> Arg {
        Arg { flags: self.flags | OPTIONAL, ..self }
    }

    /// Marks the argument as repeatable.
    pub const fn multiple(self) -> Arg {
        Arg { flags: self.flags | MULTIPLE, ..self }
    }

    /// Marks the argument as repeatable, each time with its token.
    pub const fn multiple_token(self) -> Arg {
        Arg { flags: self.flags | MULTIPLE | MULTIPLE_TOKEN, ..self }
    }

    /// Sets the keyword that precedes the argument.
    pub const fn token(self, token: &'static str) -> Arg {
        Arg { token: Some(token), ..self }
    }

    /// Sets the members of a group.
    pub const fn of(self, members: &'static [Arg]) -> Arg {
        Arg { members, ..self }
    }

    /// Sets the version that introduced the argument.
    pub const fn since(self, version: &'static str) -> Arg {
        Arg { since: Some(version), ..self }
    }

    /// Sets the version that deprecated the argument.
    pub const fn deprecated_since(self, version: &'static str) -> Arg {
        Arg { deprecated_since: Some(version), ..self }
    }

    /// Sets the key spec for the keys that this pattern expands to.
    pub const fn key_spec(self, key_spec: u8) -> Arg {
        Arg { key_spec: Some(key_spec), ..self }
    }
}
