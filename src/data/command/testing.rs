//! A test bench for command handlers: one core's stores, settings and clock, without a socket.
//!
//! It runs command lines in redis-cli syntax, and exposes the reply, the keyspace events and the replicated commands.

use crate::exec::{Effects, Event, Exec, Handler};
use bumpalo::Bump;
use coreslot_base::ids::Db;
use coreslot_base::notify::Class;
use coreslot_contract::settings::Settings;
use coreslot_resp::{Proto, Reply};
use coreslot_storage::key::{Key, KeyHasher};
use coreslot_storage::store::{Store, StoreOptions, Stores};

/// A module's handlers by lower-case name.
pub type Handlers = &'static [(&'static str, Handler)];

/// The time a bench starts at: 2023-11-14 22:13:20 UTC, in milliseconds.
pub const START: u64 = 1_700_000_000_000;

/// The execution environment, which persists across commands.
pub struct Bench {
    /// The stores that the commands run against.
    pub stores: Stores,
    /// The settings that commands run with. Initially, all keyspace events except `overwritten` and `type_changed` are enabled.
    pub settings: Settings,
    /// The current Unix time in milliseconds. It changes only when a test sets it.
    pub now: u64,
    /// The selected database.
    pub db: Db,
    /// The protocol of replies.
    pub proto: Proto,
    /// What the last command changed.
    pub effects: Effects,
    hasher: KeyHasher,
    scratch: Bump,
    handlers: Vec<Handlers>,
}

impl Bench {
    /// Creates a bench with an empty store, which can run the commands in `handlers`.
    pub fn new(handlers: &[Handlers]) -> Bench {
        // Match the server recordings that tests replay, which were made with every event class enabled except these two.
        let notify = Class(!(Class::OVERWRITTEN.0 | Class::TYPE_CHANGED.0));
        let settings = Settings { notify, ..Settings::default() };
        let hasher = KeyHasher::new(0);
        Bench {
            stores: Stores::single(Store::new(StoreOptions { databases: 16, hasher, ..StoreOptions::default() })),
            settings,
            now: START,
            db: Db(0),
            proto: Proto::Resp2,
            effects: Effects::default(),
            hasher,
            scratch: Bump::new(),
            handlers: handlers.to_vec(),
        }
    }

    /// Runs `args` and returns the RESP-encoded reply.
    pub fn run_args(&mut self, args: &[&[u8]]) -> Vec<u8> {
        let name = String::from_utf8_lossy(args[0]).to_lowercase();
        let subcommand = args.get(1).map(|arg| format!("{name}|{}", String::from_utf8_lossy(arg).to_lowercase()));
        let named = |row: &&(&str, Handler)| row.0 == name || subcommand.as_deref() == Some(row.0);
        let handler = self.handlers.iter().copied().flatten().find(named);
        let handler = handler.unwrap_or_else(|| panic!("no handler for '{name}'")).1;
        let mut out = Vec::new();
        self.effects = Effects { logged: true, from_valkey: self.effects.from_valkey, ..Effects::default() };
        let mut exec = Exec {
            stores: &mut self.stores,
            db: self.db,
            now: self.now,
            reply: Reply::new(&mut out, self.proto),
            settings: &self.settings,
            hasher: self.hasher,
            effects: &mut self.effects,
            scratch: &self.scratch,
            may_block: false,
            woken: None,
            routed: None,
            #[cfg(debug_assertions)]
            assert_declared: &super::declared_keys::assertion(super::spec::lookup(args).expect("a table row"), args),
        };
        if let Err(error) = handler(&mut exec, args) {
            exec.reply.truncate(0);
            exec.reply.error(&error);
        }
        #[cfg(debug_assertions)]
        self.stores.iter_mut().for_each(|(_, store)| store.check_invariants());
        out
    }

    /// Returns `bytes` with its slot and hash.
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        self.hasher.key(bytes)
    }

    /// Returns the last command's keyspace events as `event:key`, in order.
    pub fn events(&self) -> Vec<String> {
        let text = |event: &Event| format!("{}:{}", event.event, String::from_utf8_lossy(&event.key));
        self.effects.events.iter().map(text).collect()
    }

    /// Returns the commands replicated in place of the last command, with their arguments joined by spaces.
    pub fn replicated(&self) -> Vec<String> {
        let commands = self.effects.rewritten.iter().map(|command| command.join(&b' '));
        commands.map(|command| String::from_utf8_lossy(&command).into_owned()).collect()
    }
}

/// Runs one command line and returns the RESP-encoded reply.
pub fn run(bench: &mut Bench, line: &str) -> Vec<u8> {
    let args = words(line);
    bench.run_args(&args.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

/// Splits `line` into arguments, as redis-cli does. A double-quoted argument may contain spaces and the escapes `\xHH`, `\n`,
/// `\r`, `\t`, `\"` and `\\`.
pub fn words(line: &str) -> Vec<Vec<u8>> {
    let mut args = Vec::new();
    let mut rest = line.trim_start().as_bytes();
    while let Some(&first) = rest.first() {
        let mut arg = Vec::new();
        if first == b'"' {
            rest = &rest[1..];
            while rest[0] != b'"' {
                let (byte, length) = match rest {
                    [b'\\', b'x', high, low, ..] => {
                        let hex = [*high, *low];
                        (u8::from_str_radix(std::str::from_utf8(&hex).unwrap(), 16).unwrap(), 4)
                    }
                    [b'\\', b'n', ..] => (b'\n', 2),
                    [b'\\', b'r', ..] => (b'\r', 2),
                    [b'\\', b't', ..] => (b'\t', 2),
                    [b'\\', byte, ..] => (*byte, 2),
                    _ => (rest[0], 1),
                };
                arg.push(byte);
                rest = &rest[length..];
            }
            rest = &rest[1..];
        } else {
            let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
            arg.extend_from_slice(&rest[..end]);
            rest = &rest[end..];
        }
        args.push(arg);
        rest = rest.trim_ascii_start();
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_arguments_like_redis_cli() {
        assert_eq!(words(r#" SET a "b \x00\n\"" "" "#), [&b"SET"[..], b"a", b"b \0\n\"", b""]);
    }
}
