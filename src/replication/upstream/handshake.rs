//! The replica's handshake: PING, AUTH, CLUSTER MYID, REPLCONF and PSYNC.
//!
//! A cluster replica verifies its primary's node ID before PSYNC, because another server may have taken over the address.
//! If CLUSTER MYID is unavailable, as for a `masteruser` with minimal permissions, the primary must instead answer a ping on
//! the cluster bus while the replication connection is open.

use crate::options::Options;
use coreslot_contract::topology::NodeId;
use std::collections::VecDeque;

/// The Valkey version that this node announces, and whose snapshots it can read. Valkey sends no hash field TTLs to a replica
/// that announces no version.
const VALKEY_VERSION: &[u8] = b"9.0.0";

/// A handshake command. The variant names appear in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Ping,
    Auth,
    Identity,
    Port,
    Address,
    Capabilities,
    Psync,
}

/// The verification of the primary's node ID.
#[derive(Clone, Copy, Debug, Default)]
enum Identity {
    /// The ID is verified, or needs no verification because this node is not in a cluster.
    #[default]
    Accepted,
    /// CLUSTER MYID must return this ID.
    Expected(NodeId),
    /// CLUSTER MYID is unavailable.
    Unknown,
    /// The primary must answer a cluster bus ping whose sequence number is higher than this value.
    Pinged(u64),
}

/// What the caller must do after a reply.
pub(super) enum Step {
    Wait,
    SendPsync,
    HandlePsyncReply { is_valkey: bool },
}

/// The handshake's state. Its methods pass each outgoing command to `send`.
#[derive(Default)]
pub(super) struct Handshake {
    /// The commands that await a reply, in order.
    pending: VecDeque<Request>,
    identity: Identity,
    is_valkey: bool,
}

impl Handshake {
    pub fn expect_primary(&mut self, id: NodeId) {
        self.identity = Identity::Expected(id);
    }

    pub fn has_sent_psync(&self) -> bool {
        self.pending.front() == Some(&Request::Psync)
    }

    /// Starts the handshake on a new connection.
    pub fn start(&mut self, mut send: impl FnMut(&[&[u8]])) {
        self.pending = [Request::Ping].into();
        self.is_valkey = false;
        send(&[b"PING"]);
    }

    /// Handles a line of a reply. Returns an error with the reason if the connection must be closed.
    pub fn handle_reply(&mut self, line: &str, options: &Options, send: impl FnMut(&[&[u8]])) -> Result<Step, String> {
        let request = self.pending.pop_front().ok_or("unexpected reply from the primary")?;
        match (request, line.strip_prefix('-')) {
            (Request::Ping, Some(error)) if !is_auth_error(error) => {
                return Err(format!("Error reply to PING from master: '{line}'"));
            }
            (Request::Ping, _) => self.send_configuration(options, send),
            (Request::Auth, Some(_)) => return Err(format!("Unable to AUTH to MASTER: {line}")),
            (Request::Identity, _) => self.check_identity(line)?,
            (Request::Psync, _) => return Ok(Step::HandlePsyncReply { is_valkey: self.is_valkey }),
            // Ignore a rejected `version` option: only Valkey supports it, and only Valkey's snapshots depend on it.
            (Request::Capabilities, Some(error)) if error.ends_with(": version") => {}
            // A plain `+OK` identifies a Valkey stream: Redis rejects the `version` option, and coreslot replies `+OK coreslot`
            // unless it relays Valkey's stream. Older coreslot versions also reply `+OK`, and are mistaken for Valkey. That is
            // harmless, because the distinction affects only JSON commands, which those versions lack.
            (Request::Capabilities, None) => self.is_valkey = line == "+OK",
            (_, Some(error)) => log::info!("(Non critical) Master does not understand REPLCONF ({request:?}): {error}"),
            (_, None) => {}
        }
        let is_ready = self.pending.is_empty() && matches!(self.identity, Identity::Accepted);
        Ok(if is_ready { Step::SendPsync } else { Step::Wait })
    }

    /// Pipelines the commands between PING and PSYNC.
    fn send_configuration(&mut self, options: &Options, mut send: impl FnMut(&[&[u8]])) {
        if !options.password.is_empty() {
            if options.user.is_empty() {
                send(&[b"AUTH", &options.password]);
            } else {
                send(&[b"AUTH", &options.user, &options.password]);
            }
            self.pending.push_back(Request::Auth);
        }
        if matches!(self.identity, Identity::Expected(_)) {
            send(&[b"CLUSTER", b"MYID"]);
            self.pending.push_back(Request::Identity);
        }
        let port = if options.announce_port > 0 { options.announce_port } else { options.port };
        send(&[b"REPLCONF", b"listening-port", port.to_string().as_bytes()]);
        self.pending.push_back(Request::Port);
        if !options.announce_ip.is_empty() {
            send(&[b"REPLCONF", b"ip-address", &options.announce_ip]);
            self.pending.push_back(Request::Address);
        }
        // The version comes last, so that a primary that rejects it has already applied the other options.
        send(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2", b"capa", b"any-format", b"version", VALKEY_VERSION]);
        self.pending.push_back(Request::Capabilities);
    }

    /// Handles a line of the reply to CLUSTER MYID.
    fn check_identity(&mut self, line: &str) -> Result<(), String> {
        let Identity::Expected(id) = self.identity else { return Ok(()) };
        if line == "$40" {
            self.pending.push_front(Request::Identity);
        } else if line == id.as_str() {
            self.identity = Identity::Accepted;
        } else if line.starts_with('-') && !line.contains("cluster support disabled") {
            log::info!("CLUSTER MYID failed ({line}): verifying the primary over the cluster bus.");
            self.identity = Identity::Unknown;
        } else {
            return Err(format!(
                "the server at this address is not the primary {id} (CLUSTER MYID: {line}). Keeping the data until the \
                 primary returns or is replaced."
            ));
        }
        Ok(())
    }

    /// Advances the verification of the primary's identity over the cluster bus. `last_ping` and `answered` are the sequence
    /// numbers of the latest ping sent and of the latest ping that the primary has answered. Returns whether PSYNC must be sent
    /// now.
    pub fn verify_over_bus(&mut self, last_ping: u64, answered: u64) -> bool {
        match self.identity {
            _ if !self.pending.is_empty() => {}
            Identity::Unknown => self.identity = Identity::Pinged(last_ping),
            Identity::Pinged(ping) if answered > ping => {
                self.identity = Identity::Accepted;
                return true;
            }
            _ => {}
        }
        false
    }

    /// Requests the stream after `position` (a replication ID and offset), or a full resynchronization if `position` is `None`.
    pub fn send_psync(&mut self, position: Option<(&str, u64)>, failover: bool, mut send: impl FnMut(&[&[u8]])) {
        let (id, next) = position.map_or(("?", -1), |(id, offset)| (id, offset as i64 + 1));
        if position.is_some() {
            log::info!("Trying a partial resynchronization (request {id}:{next}).");
        } else {
            log::info!("Partial resynchronization not possible (no cached master)");
        }
        let next = next.to_string();
        let mut args: Vec<&[u8]> = vec![b"PSYNC", id.as_bytes(), next.as_bytes()];
        args.extend(failover.then_some(b"FAILOVER".as_slice()));
        send(&args);
        self.pending = [Request::Psync].into();
    }
}

fn is_auth_error(error: &str) -> bool {
    ["NOAUTH", "NOPERM", "ERR operation not permitted"].iter().any(|prefix| error.starts_with(prefix))
}

/// A successful reply to PSYNC.
pub(super) enum PsyncReply<'a> {
    FullResync { id: &'a str, offset: u64 },
    Continue { id: Option<&'a str>, start: Option<u64> },
}

impl<'a> PsyncReply<'a> {
    pub fn parse(line: &'a str) -> Result<PsyncReply<'a>, String> {
        let mut fields = line.split_ascii_whitespace();
        match (fields.next(), fields.next().filter(|id| id.len() == 40), fields.next()) {
            (Some("+FULLRESYNC"), Some(id), Some(offset)) => {
                let offset = offset.parse().map_err(|_| "Master replied with wrong +FULLRESYNC syntax.")?;
                Ok(PsyncReply::FullResync { id, offset })
            }
            (Some("+CONTINUE"), id, start) => {
                Ok(PsyncReply::Continue { id, start: start.and_then(|it| it.parse().ok()) })
            }
            _ => Err(format!("PSYNC was refused: {line}")),
        }
    }
}
