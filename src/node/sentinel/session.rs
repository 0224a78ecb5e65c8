//! The protocol state of one client of the discovery port.

use super::commands::{self, NO_PRIMARY};
use super::view::{Login, View};
use coreslot_base::glob::{self, Case};
use coreslot_base::limits::REDIS_VERSION;
use coreslot_command::acl::DEFAULT;
use coreslot_resp::parse::{Limits, ParseState, Parsed, parse};
use coreslot_resp::{Error, Proto, Reply};
use std::net::SocketAddr;

/// The size limit of a command.
const MAX_COMMAND: usize = 4096;
/// No command runs while this much output is pending.
const OUTPUT_BATCH: usize = 4096;
const MAX_SUBSCRIPTIONS: usize = 64;
/// The length limit of a channel or pattern.
const MAX_CHANNEL: usize = 128;

const DENIED: &str = "DENIED The discovery port is in protected mode, and accepts only loopback connections. Set \
                      sentinel-password or a password for the default user, or set protected-mode no.";
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you \
                           sure your configuration is correct?";
const NO_FAILOVER: &str =
    "NOPERM SENTINEL FAILOVER needs AUTH with sentinel-password, or as a user that may run the 'failover' command";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Open,
    /// SENTINEL FAILOVER must be passed to the bus core.
    WantsFailover,
    /// Later commands wait for the bus core's answer.
    AwaitsFailover,
    /// The connection closes once its output is sent.
    Closing,
}

#[derive(PartialEq, Eq)]
struct Subscription {
    is_pattern: bool,
    name: Vec<u8>,
}

pub(super) struct Session {
    pub state: State,
    pub input: Vec<u8>,
    pub output: Vec<u8>,
    id: u64,
    /// The address to which the client has connected.
    own_host: String,
    port: u16,
    parser: ParseState,
    proto: Proto,
    /// As on a data port, a later change of the password does not reset this.
    is_admitted: bool,
    /// Checked again by each SENTINEL FAILOVER.
    login: Option<Login>,
    name: Vec<u8>,
    subscriptions: Vec<Subscription>,
}

impl Session {
    pub fn new(id: u64, peer: SocketAddr, local: SocketAddr, view: &View) -> Session {
        let mut session = Session {
            state: State::Open,
            input: Vec::new(),
            output: Vec::new(),
            id,
            own_host: local.ip().to_canonical().to_string(),
            port: local.port(),
            parser: ParseState::default(),
            proto: Proto::Resp2,
            is_admitted: view.access.password.is_empty(),
            login: None,
            name: Vec::new(),
            subscriptions: Vec::new(),
        };
        if view.access.is_protected() && !peer.ip().to_canonical().is_loopback() {
            session.close_with(&Error::new(DENIED));
        }
        session
    }

    pub fn is_subscribed(&self) -> bool {
        !self.subscriptions.is_empty()
    }

    pub fn is_admitted(&self) -> bool {
        self.is_admitted && self.state != State::Closing
    }

    /// Executes the complete commands of the input, until a batch of output is pending.
    pub fn process(&mut self, view: &View) {
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..];
        while self.state == State::Open && self.output.len() < OUTPUT_BATCH {
            let mut spans = Vec::new();
            match parse(rest, &mut self.parser, &Limits::new(MAX_COMMAND as u64, self.is_admitted), &mut spans) {
                Parsed::Command { consumed } => {
                    self.run(&Vec::from_iter(spans.iter().map(|span| span.of(rest))), view);
                    rest = &rest[consumed..];
                }
                Parsed::Inline { consumed, args } => {
                    self.run(&Vec::from_iter(args.iter().map(Vec::as_slice)), view);
                    rest = &rest[consumed..];
                }
                Parsed::Empty { consumed } => rest = &rest[consumed..],
                Parsed::Incomplete { .. } if rest.len() < MAX_COMMAND => break,
                Parsed::Incomplete { .. } => self.close_with(&Error::new("ERR Protocol error: too big request")),
                Parsed::Error(error) => self.close_with(&error.into()),
            }
        }
        self.input = rest.to_vec();
    }

    /// Replies to SENTINEL FAILOVER.
    pub fn finish_failover(&mut self, result: Result<(), Error>) {
        self.state = State::Open;
        match result {
            Ok(()) => self.reply().ok(),
            Err(error) => self.reply().error(&error),
        }
    }

    /// Sends a subscriber the events between two views.
    pub fn notify(&mut self, old: &View, new: &View) {
        let mut reply = Reply::new(&mut self.output, self.proto);
        for (channel, text) in new.events_since(old, &self.own_host) {
            for Subscription { is_pattern, name } in &self.subscriptions {
                if *is_pattern && glob::matches(name, channel.as_bytes(), Case::Sensitive) {
                    reply.push(4);
                    reply.field("pmessage").field(name).field(channel).bulk(text.as_bytes());
                } else if !is_pattern && name == channel.as_bytes() {
                    reply.push(3);
                    reply.field("message").field(channel).bulk(text.as_bytes());
                }
            }
        }
    }

    fn reply(&mut self) -> Reply<'_> {
        Reply::new(&mut self.output, self.proto)
    }

    fn close_with(&mut self, error: &Error) {
        self.reply().error(error);
        self.state = State::Closing;
    }

    fn run(&mut self, args: &[&[u8]], view: &View) {
        if let [name, args @ ..] = args
            && let Err(error) = self.execute(name, args, view)
        {
            self.reply().error(&error);
        }
    }

    fn execute(&mut self, name: &[u8], args: &[&[u8]], view: &View) -> Result<(), Error> {
        let command = String::from_utf8_lossy(name).to_ascii_lowercase();
        let only_pubsub = self.is_subscribed() && self.proto == Proto::Resp2;
        let mut reply = Reply::new(&mut self.output, self.proto);
        match (&*command, args) {
            // A web page can make a browser send commands in the body of an HTTP request.
            ("post" | "host:", _) => self.state = State::Closing,
            ("quit", _) => {
                reply.ok();
                self.state = State::Closing;
            }
            (other, _) if !self.is_admitted && !matches!(other, "auth" | "hello") => {
                return Err(Error::new("NOAUTH Authentication required."));
            }
            ("subscribe" | "psubscribe", [_, ..]) => self.subscribe(&command, args, view)?,
            ("unsubscribe" | "punsubscribe", _) => self.unsubscribe(&command, args),
            ("ping", [] | [_]) if only_pubsub => reply.bulks([b"pong", args.first().copied().unwrap_or_default()]),
            ("ping", []) => reply.simple("PONG"),
            ("ping", [text]) => reply.bulk(text),
            _ if only_pubsub => {
                let allowed = "only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context";
                return Err(Error::new(format!("ERR Can't execute '{command}': {allowed}")));
            }
            ("auth", [_]) if view.access.user(None).is_some() => return Err(Error::new(NO_PASSWORD)),
            ("auth", [password]) => self.log_in(DEFAULT, password, view).map(|()| self.reply().ok())?,
            ("auth", [user, password]) => self.log_in(user, password, view).map(|()| self.reply().ok())?,
            ("hello", _) => self.hello(args, view)?,
            ("client", [subcommand, args @ ..]) => self.client(subcommand, args)?,
            ("info", _) => reply.verbatim(commands::info(args, view, &self.own_host, self.port).as_bytes()),
            ("role", []) => {
                reply.array(2);
                reply.field("sentinel").bulks([&view.name]);
            }
            ("sentinel", [subcommand, args @ ..]) if subcommand.eq_ignore_ascii_case(b"failover") => {
                self.fail_over(args, view)?;
            }
            ("sentinel", [subcommand, args @ ..]) => {
                commands::sentinel(subcommand, args, view, &self.own_host, &mut reply)?;
            }
            ("auth" | "client" | "ping" | "psubscribe" | "role" | "sentinel" | "subscribe", _) => {
                return Err(Error::Arity(command.into()));
            }
            _ => return Err(Error::unknown_command(name, args)),
        }
        Ok(())
    }

    fn log_in(&mut self, user: &[u8], password: &[u8], view: &View) -> Result<(), Error> {
        let login = Some((user.to_vec(), password.to_vec()));
        if view.access.user(login.as_ref()).is_none() {
            return Err(Error::new("WRONGPASS invalid username-password pair or user is disabled."));
        }
        self.login = login;
        self.is_admitted = true;
        Ok(())
    }

    fn hello(&mut self, args: &[&[u8]], view: &View) -> Result<(), Error> {
        let (proto, mut options) = match args {
            [] => (self.proto, args),
            [b"2", options @ ..] => (Proto::Resp2, options),
            [b"3", options @ ..] => (Proto::Resp3, options),
            _ => return Err(Error::new("NOPROTO unsupported protocol version")),
        };
        while !options.is_empty() {
            options = match options {
                [option, user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                    self.log_in(user, password, view)?;
                    rest
                }
                [option, name, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                    self.name = name.to_vec();
                    rest
                }
                _ => return Err(Error::Syntax),
            };
        }
        if !self.is_admitted {
            return Err(Error::new("NOAUTH HELLO must be called with the client already authenticated, or with AUTH"));
        }
        if view.primary().is_none() {
            // Lettuce asks only the first Sentinel that completes the handshake. redis-py takes this code for a failed connection.
            return Err(Error::new(format!("LOADING {NO_PRIMARY}")));
        }
        self.proto = proto;
        let mut reply = Reply::new(&mut self.output, proto);
        reply.map(6);
        reply.field("server").bulk(b"redis");
        reply.field("version").bulk(REDIS_VERSION.as_bytes());
        reply.field("proto").int(if proto == Proto::Resp3 { 3 } else { 2 });
        reply.field("id").int(self.id as i64);
        reply.field("mode").bulk(b"sentinel");
        reply.field("modules").array(0);
        Ok(())
    }

    fn client(&mut self, subcommand: &[u8], args: &[&[u8]]) -> Result<(), Error> {
        let mut reply = Reply::new(&mut self.output, self.proto);
        match (&subcommand.to_ascii_lowercase()[..], args) {
            (b"id", []) => reply.int(self.id as i64),
            (b"getname", []) => reply.bulk_or_null(Some(&self.name[..]).filter(|name| !name.is_empty())),
            (b"setname", [name]) => {
                self.name = name.to_vec();
                reply.ok();
            }
            (b"setinfo", [_, _]) | (b"capa", [_, ..]) => reply.ok(),
            _ => return Err(Error::unknown_subcommand(b"client", subcommand)),
        }
        Ok(())
    }

    fn fail_over(&mut self, args: &[&[u8]], view: &View) -> Result<(), Error> {
        match args {
            [name] => commands::check_name(name, view)?,
            // Valkey's option asks for what every switch does.
            [name, option] if option.eq_ignore_ascii_case(b"coordinated") => commands::check_name(name, view)?,
            _ => return Err(Error::Arity("sentinel|failover".into())),
        }
        if !view.access.may_fail_over(self.login.as_ref()) {
            return Err(Error::new(NO_FAILOVER));
        }
        commands::primary(view)?;
        self.state = State::WantsFailover;
        Ok(())
    }

    fn subscribe(&mut self, command: &str, names: &[&[u8]], view: &View) -> Result<(), Error> {
        if let Err(error) = commands::primary(view) {
            // The client would wait for events that this node does not see.
            self.state = State::Closing;
            return Err(error);
        }
        for name in names {
            let subscription = Subscription { is_pattern: command.starts_with('p'), name: name.to_vec() };
            if !self.subscriptions.contains(&subscription) {
                if self.subscriptions.len() == MAX_SUBSCRIPTIONS || name.len() > MAX_CHANNEL {
                    let limits = format!("at most {MAX_SUBSCRIPTIONS} subscriptions of {MAX_CHANNEL} bytes each");
                    return Err(Error::new(format!("ERR The discovery port allows {limits}")));
                }
                self.subscriptions.push(subscription);
            }
            self.confirm(command, Some(name));
        }
        Ok(())
    }

    fn unsubscribe(&mut self, command: &str, names: &[&[u8]]) {
        let is_pattern = command.starts_with('p');
        let names: Vec<Vec<u8>> = match names {
            [] => {
                self.subscriptions.iter().filter(|it| it.is_pattern == is_pattern).map(|it| it.name.clone()).collect()
            }
            names => names.iter().map(|name| name.to_vec()).collect(),
        };
        if names.is_empty() {
            self.confirm(command, None);
        }
        for name in names {
            self.subscriptions.retain(|it| it.is_pattern != is_pattern || it.name != name);
            self.confirm(command, Some(&name));
        }
    }

    fn confirm(&mut self, command: &str, name: Option<&[u8]>) {
        let count = self.subscriptions.len();
        let mut reply = self.reply();
        reply.push(3);
        reply.field(command).bulk_or_null(name);
        reply.int(count as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sentinel::view::Access;
    use coreslot_cluster::group::GroupStatus;
    use coreslot_command::acl::Users;
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn protected_mode_refuses_remote_clients_only_without_any_password() {
        let cases = [
            ("192.0.2.1:1", true, "", "", "-DENIED"),
            ("[::ffff:127.0.0.1]:1", true, "", "", "+PONG"),
            ("192.0.2.1:1", false, "", "", "+PONG"),
            ("192.0.2.1:1", true, "secret", "", "+PONG"),
            ("192.0.2.1:1", true, "", "secret", "-NOAUTH"),
        ];
        for (peer, protected_mode, requirepass, password, expected) in cases {
            let users = Arc::new(Users::new(requirepass.as_bytes()));
            let view = View {
                name: "orders".into(),
                status: GroupStatus { epoch: 0, quorum: 1, has_majority: false, primary: None, nodes: Vec::new() },
                node_timeout: Duration::ZERO,
                access: Access { password: password.into(), users, protected_mode },
            };
            let mut session = Session::new(1, peer.parse().unwrap(), "192.0.2.2:1".parse().unwrap(), &view);
            session.input.extend(b"PING\r\n");
            session.process(&view);
            let output = String::from_utf8_lossy(&session.output);
            assert!(output.starts_with(expected) && output.lines().count() == 1, "{peer}: {output}");
        }
    }
}
