//! Reads commands from an AOF or a replication stream.

use super::Result;
use crate::data::command::spec::{self, Spec};
use crate::resp::parse::{Args, Limits, ParseState, Parsed, parse};

/// A command parsed from an AOF or a replication stream.
pub struct Logged<'a> {
    pub args: Vec<&'a [u8]>,
    /// The RESP encoding of the command.
    pub bytes: &'a [u8],
    /// The offset of the command's end in the input.
    pub end: usize,
    /// The command table entry. `None` if the command is unknown or has the wrong number of arguments.
    pub spec: Option<&'static Spec>,
}

impl<'a> Logged<'a> {
    /// Returns the command's full name, such as `function|load`, or an empty string if `spec` is `None`.
    pub fn name(&self) -> &'static str {
        self.spec.map_or("", Spec::full_name)
    }

    pub fn keys(&self) -> Vec<&'a [u8]> {
        self.spec.into_iter().flat_map(|spec| spec.key_indexes(&self.args)).map(|at| self.args[at]).collect()
    }

    pub fn number(&self, index: usize) -> Option<u32> {
        str::from_utf8(self.args.get(index)?).ok()?.parse().ok()
    }

    /// Returns one chunk of arguments per key, if the command sets or deletes each key regardless of its old value. Returns
    /// `None` for other commands.
    pub fn independent_keys(&self) -> Option<std::slice::Chunks<'_, &'a [u8]>> {
        let size = match (self.name(), &self.args[1..]) {
            ("del" | "unlink", _) => 1,
            ("mset", _) | ("set", [_, _]) => 2,
            ("set", [_, _, option, _]) if option.eq_ignore_ascii_case(b"PXAT") => 4,
            _ => return None,
        };
        Some(self.args[1..].chunks(size))
    }

    /// Returns whether the command can access undeclared keys.
    pub fn has_hidden_keys(&self) -> bool {
        matches!(self.name(), "eval" | "evalsha" | "fcall")
            || self.spec.is_some_and(|it| it.reaches_any_key(&self.args))
    }
}

/// Calls `visit` for each complete command at the start of `input`. Returns the number of bytes consumed.
pub fn for_each<'a>(input: &'a [u8], mut visit: impl FnMut(Logged<'a>) -> Result) -> Result<usize> {
    let (mut end, mut spans) = (0, Args::new());
    loop {
        let rest = &input[end..];
        match parse(rest, &mut ParseState::default(), &Limits::primary(), &mut spans) {
            Parsed::Command { consumed } => {
                end += consumed;
                let args = Vec::from_iter(spans.drain(..).map(|span| span.of(rest)));
                let spec = spec::lookup_logged(&args).filter(|spec| spec.arity_fits(args.len()));
                visit(Logged { args, bytes: &rest[..consumed], end, spec })?;
            }
            Parsed::Empty { consumed } => end += consumed,
            Parsed::Incomplete { .. } => return Ok(end),
            Parsed::Inline { .. } | Parsed::Error(_) => return Err("the stream of commands is malformed".into()),
        }
    }
}
