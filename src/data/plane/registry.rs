//! Maps command table entries to their handlers.
//!
//! Built at startup, immutable, and shared by all cores.

use crate::commands::{
    acl, client_library, connection, debug, function, introspection, memory as plane_memory, script, search, server,
    slots,
};
use crate::cross_core::{migrate, transaction};
use crate::push::{monitor, pubsub, tracking};
use crate::replication::psync;
use crate::request::{Command, Run};
use crate::scripts::run;
use coreslot_command as command;
use coreslot_command::spec::{self, Spec, flag};

pub use crate::command_table::Registry;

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
            search::NODE_HANDLERS,
        ];
        for (name, handler) in node.into_iter().flatten() {
            add(name, Run::Node(*handler));
        }
        Registry::of(commands)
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
