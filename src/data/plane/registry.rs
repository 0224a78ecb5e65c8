//! Maps command table entries to their handlers.
//!
//! Built at startup, immutable, and shared by all cores.

use crate::commands::{
    acl, client_library, connection, debug, function, introspection, memory as plane_memory, script, server, slots,
};
use crate::cross_core::{migrate, transaction};
use crate::push::{monitor, pubsub, tracking};
use crate::replication::psync;
use crate::request::{Command, Run};
use crate::scripts::run;
use coreslot_command as command;
use coreslot_command::spec::{self, Spec, flag};
use coreslot_resp::Error;
use std::collections::HashMap;

/// All commands of this node.
pub struct Registry {
    commands: Vec<Option<Command>>,
    /// Maps lowercase names changed by `rename-command` to the originals. `None` disables the name.
    renames: HashMap<Vec<u8>, Option<Vec<u8>>>,
}

/// Commands that run in short, roughly constant time, although the command table does not flag them as fast.
const QUICK: &[&str] = &["set", "setex", "psetex", "getset"];

impl Registry {
    /// Builds the registry from the command table and the handler lists.
    ///
    /// # Panics
    ///
    /// If a handler names a command that is not in the table.
    pub fn new() -> Registry {
        let mut commands: Vec<Option<Command>> = spec::all().iter().map(|_| None).collect();
        let mut add = |name: &'static str, run: Run| {
            let spec = by_full_name(name).unwrap_or_else(|| panic!("{name} is not in the command table"));
            let quick = spec.is(flag::FAST) || QUICK.contains(&name);
            commands[spec.id()] = Some(Command {
                spec,
                is_simple: matches!(run, Run::Keyed(_)) && spec.single_key() > 0 && !spec.is(flag::BLOCKING),
                is_of_collection: spec.single_key() == 1 && matches!(spec.group(), "hash" | "set" | "sorted-set"),
                member: match name {
                    "zadd" | "zincrby" => Some(3),
                    "zscore" | "zmscore" | "zrank" | "zrevrank" | "zrem" => Some(2),
                    _ => matches!(spec.group(), "hash" | "set").then_some(2),
                },
                run,
                quick,
                is_subcommand: spec.container().is_some(),
                single_key: spec.single_key(),
            });
        };
        // These subcommands run on the bus core, unless a handler registered below overrides them.
        for spec in ["acl", "cluster", "config"].into_iter().filter_map(by_full_name).flat_map(Spec::subcommands) {
            add(spec.full_name(), Run::Node(server::to_bus));
        }
        for (name, handler) in command::HANDLERS.iter().copied().flatten() {
            add(name, Run::Keyed(*handler));
        }
        for name in run::COMMANDS {
            add(name, Run::Script);
        }
        let session = [
            acl::HANDLERS,
            connection::HANDLERS,
            client_library::HANDLERS,
            transaction::HANDLERS,
            pubsub::HANDLERS,
            server::HANDLERS,
            tracking::HANDLERS,
        ];
        for (name, handler) in session.into_iter().flatten() {
            add(name, Run::Session(*handler));
        }
        let node = [
            acl::NODE_HANDLERS,
            client_library::NODE_HANDLERS,
            connection::NODE_HANDLERS,
            transaction::NODE_HANDLERS,
            pubsub::NODE_HANDLERS,
            tracking::NODE_HANDLERS,
            psync::NODE_HANDLERS,
            server::NODE_HANDLERS,
            slots::NODE_HANDLERS,
            introspection::NODE_HANDLERS,
            plane_memory::NODE_HANDLERS,
            monitor::NODE_HANDLERS,
            debug::NODE_HANDLERS,
            migrate::NODE_HANDLERS,
            script::NODE_HANDLERS,
            function::NODE_HANDLERS,
        ];
        for (name, handler) in node.into_iter().flatten() {
            add(name, Run::Node(*handler));
        }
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
        self.find(args).or_else(|| self.find_original(args))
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

impl Default for Registry {
    fn default() -> Self {
        Registry::new()
    }
}

fn by_full_name(name: &str) -> Option<&'static Spec> {
    spec::all().iter().find(|spec| spec.full_name() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_command_has_only_its_new_name() {
        let mut registry = Registry::new();
        let rename = |old: &str, new: &str| (old.as_bytes().to_vec(), new.as_bytes().to_vec());
        registry.rename(&[rename("CONFIG", "setup"), rename("flushall", ""), rename("get", "set")]);
        let name = |args: &[&[u8]]| registry.find(args).map(|command| command.spec.full_name());
        assert_eq!(name(&[b"Setup", b"get", b"*"]), Some("config|get"));
        assert_eq!(name(&[b"config", b"get", b"*"]), None);
        assert_eq!(name(&[b"flushall"]), None);
        assert_eq!(name(&[b"SET", b"key"]), Some("get"));
        assert_eq!(name(&[b"dbsize"]), Some("dbsize"));
        let refusal = |args: &[&[u8]]| registry.refusal(args).to_string();
        assert_eq!(
            refusal(&[b"flushall", b"async"]),
            "ERR unknown command 'flushall', with args beginning with: 'async' "
        );
        assert_eq!(refusal(&[b"setup", b"nosuch"]), "ERR unknown subcommand 'nosuch'. Try SETUP HELP.");
        assert_eq!(refusal(&[b"config", b"get"]), "ERR unknown command 'config', with args beginning with: 'get' ");
    }
}
