//! Translates the names that `rename-command` leaves in an AOF.

use crate::data::plane::registry::Registry;
use crate::node::simple_client::write_command;
use crate::tools::{Result, commands};
use clap::{Arg, ArgAction, ArgMatches};
use std::borrow::Cow;
use std::cell::{Cell, RefCell};

/// Asks a server for the original name of a command.
type Lookup = Box<dyn Fn(&[u8]) -> Option<Vec<u8>>>;

pub struct Renames {
    registry: RefCell<Registry>,
    is_empty: Cell<bool>,
    lookup: Lookup,
}

impl Renames {
    /// Takes pairs of an old and a new name.
    pub fn new(pairs: &[(Vec<u8>, Vec<u8>)]) -> Renames {
        let mut registry = Registry::new();
        registry.rename(pairs);
        Renames { registry: registry.into(), is_empty: pairs.is_empty().into(), lookup: Box::new(|_| None) }
    }

    pub fn argument() -> Arg {
        Arg::new("rename-command")
            .long("rename-command")
            .value_names(["COMMAND", "NAME"])
            .action(ArgAction::Append)
            .help("A rename-command directive of the server that wrote the AOF")
    }

    pub fn from_options(options: &ArgMatches) -> Renames {
        let names = Vec::from_iter(options.get_many::<String>("rename-command").into_iter().flatten());
        Renames::new(&Vec::from_iter(names.chunks(2).map(|pair| (pair[0].clone().into(), pair[1].clone().into()))))
    }

    /// Sets the function that resolves otherwise unknown names.
    pub fn or_ask(self, lookup: impl Fn(&[u8]) -> Option<Vec<u8>> + 'static) -> Renames {
        Renames { lookup: Box::new(lookup), ..self }
    }

    /// Returns whether a command exists, under its original or its new name.
    pub fn resolve(&self, args: &[&[u8]]) -> bool {
        let mut registry = self.registry.borrow_mut();
        if registry.find_logged(args).is_some() {
            return true;
        }
        let Some(original) = (self.lookup)(args[0]) else { return false };
        registry.rename(&[(original, args[0].to_vec())]);
        self.is_empty.set(false);
        registry.find_logged(args).is_some()
    }

    /// Gives resolved commands their original names.
    pub fn undo<'a>(&self, encoded: &'a [u8]) -> Result<Cow<'a, [u8]>> {
        if self.is_empty.get() {
            return Ok(encoded.into());
        }
        let (registry, mut bytes) = (self.registry.borrow(), Vec::new());
        commands::for_each(encoded, |command| {
            let name = registry.real_name(command.args[0]).unwrap_or(command.args[0]);
            write_command(&mut bytes, &[&[name], &command.args[1..]].concat());
            Ok(())
        })?;
        Ok(bytes.into())
    }
}
