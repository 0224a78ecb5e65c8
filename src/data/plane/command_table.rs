//! Finds commands by name or ID. [`registry`](crate::registry) fills the table with handlers.

use crate::request::Command;
use coreslot_command::foreign;
use coreslot_command::spec::{self, Spec};
use coreslot_resp::Error;
use std::collections::HashMap;

/// All commands of this node.
pub struct Registry {
    commands: Vec<Option<Command>>,
    /// Maps lowercase names changed by `rename-command` to the originals. `None` disables the name.
    renames: HashMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Registry {
    /// Takes the handler of each command, by ID.
    pub(crate) fn of(commands: Vec<Option<Command>>) -> Registry {
        Registry { commands, renames: HashMap::new() }
    }

    /// Applies renames in order. An empty new name disables the command.
    pub fn rename(&mut self, renames: &[(Vec<u8>, Vec<u8>)]) {
        for (old, new) in renames {
            let (old, new) = (old.to_ascii_lowercase(), new.to_ascii_lowercase());
            let real = self.real_name(&old).map(<[u8]>::to_vec);
            self.renames.insert(old, None);
            if !new.is_empty() {
                self.renames.insert(new, real);
            }
        }
    }

    /// Resolves a possibly renamed command to its original name.
    pub fn real_name<'n>(&'n self, name: &'n [u8]) -> Option<&'n [u8]> {
        match self.renames.get(&name.to_ascii_lowercase()) {
            Some(real) => real.as_deref(),
            None => Some(name),
        }
    }

    /// Looks up the command in `args`.
    #[inline]
    pub fn find(&self, args: &[&[u8]]) -> Option<&Command> {
        if !self.renames.is_empty() {
            return self.find_renamed(args);
        }
        self.find_original(args)
    }

    /// Looks up a command by its original name, regardless of `rename-command`.
    #[inline]
    pub fn find_original(&self, args: &[&[u8]]) -> Option<&Command> {
        self.commands[spec::lookup(args)?.id()].as_ref()
    }

    #[cold]
    fn find_renamed(&self, args: &[&[u8]]) -> Option<&Command> {
        let (name, rest) = args.split_first()?;
        let names = [self.real_name(name)?, rest.first().copied().unwrap_or_default()];
        self.commands[spec::lookup(&names[..args.len().min(2)])?.id()].as_ref()
    }

    /// Looks up a command from the AOF or the primary, by its current name or its name before `rename-command`. Both names are
    /// accepted because commands that the server generates (MULTI, DEL) are logged under their original names, and the AOF may
    /// predate a rename.
    pub fn find_logged(&self, args: &[&[u8]]) -> Option<&Command> {
        self.find(args).or_else(|| self.commands[spec::lookup_logged(args)?.id()].as_ref())
    }

    /// Resolves a possibly renamed `command` or `command|subcommand` to its original name.
    pub fn full_name(&self, name: &[u8]) -> Option<Vec<u8>> {
        let end = name.iter().position(|byte| *byte == b'|').unwrap_or(name.len());
        let (container, rest) = name.split_at(end);
        Some([self.real_name(container)?, rest].concat())
    }

    /// Returns the command for an ID obtained from a [`Command`].
    pub fn by_id(&self, id: u16) -> &Command {
        self.commands[id as usize].as_ref().expect("the ID belongs to a registered command")
    }

    /// Looks up a table entry by full name, ignoring case.
    pub fn find_by_full_name(&self, name: &[u8]) -> Option<&'static Spec> {
        spec::all().iter().find(|spec| name.eq_ignore_ascii_case(spec.full_name().as_bytes()))
    }

    /// Returns whether this table entry itself has a handler, regardless of its subcommands.
    pub fn runs(&self, spec: &Spec) -> bool {
        self.commands[spec.id()].is_some()
    }

    /// Returns whether this node has this command, or any of its subcommands.
    pub fn has(&self, spec: &Spec) -> bool {
        self.commands[spec.id()].is_some() || spec.subcommands().iter().any(|sub| self.commands[sub.id()].is_some())
    }

    /// Returns the error for an unknown command or subcommand.
    pub fn refusal(&self, args: &[&[u8]]) -> Error {
        let Some((name, rest)) = args.split_first() else { return Error::unknown_command(b"", &[]) };
        let Some(real) = self.real_name(name) else { return Error::unknown_command(name, rest) };
        if let Some(error) = foreign::search_refusal(real) {
            return error;
        }
        let called = [&[real], rest].concat();
        if let Some(subcommand) = rest.first().filter(|_| real != *name && spec::lookup(&called).is_none()) {
            // Report the name that the client used.
            return Error::unknown_subcommand(name, subcommand);
        }
        match spec::resolve(&called, |spec| self.has(spec)) {
            Err(error) => error,
            // A container command, such as CONFIG, was sent without a subcommand.
            Ok(spec) => Error::Arity(spec.full_name().into()),
        }
    }
}
