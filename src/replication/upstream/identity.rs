//! A cluster replica verifies its primary's node ID before PSYNC, because another server may have taken over the address.
//!
//! It sends CLUSTER MYID. If that is unavailable, as for a `masteruser` with minimal permissions, the primary must instead
//! answer a ping on the cluster bus while the replication connection is open.

use super::{Asked, State};
use crate::contract::topology::NodeId;
use crate::replication::Replication;

/// The verification of the current connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Identity {
    /// Verified, or not in a cluster.
    Accepted,
    /// CLUSTER MYID must return this ID.
    Expected(NodeId),
    /// CLUSTER MYID is unavailable.
    Unknown,
    /// The primary must answer a bus ping with a higher number than this.
    Pinged(u64),
}

impl Replication {
    /// Sets the node that must answer on the connection that is being opened.
    pub fn expect_primary(&mut self, id: NodeId) {
        self.upstream.iter_mut().for_each(|upstream| upstream.identity = Identity::Expected(id));
    }

    pub(super) fn ask_identity(&mut self) -> Option<Asked> {
        let Identity::Expected(_) = self.upstream.as_ref()?.identity else { return None };
        self.say(&[b"CLUSTER", b"MYID"]);
        Some(Asked::Identity)
    }

    /// Handles a line of the reply to CLUSTER MYID.
    pub(super) fn identity_received(&mut self, line: &str) {
        let Some(upstream) = &mut self.upstream else { return };
        let (State::Handshake(asked), Identity::Expected(id)) = (&mut upstream.state, upstream.identity) else {
            return;
        };
        if line == "$40" {
            asked.push_front(Asked::Identity);
        } else if line == id.as_str() {
            upstream.identity = Identity::Accepted;
        } else if line.starts_with('-') && !line.contains("cluster support disabled") {
            log::info!("CLUSTER MYID failed ({line}): verifying the primary over the cluster bus.");
            upstream.identity = Identity::Unknown;
        } else {
            self.fail(&format!(
                "the server at this address is not the primary {id} (CLUSTER MYID: {line}). Keeping the data until the \
                 primary returns or is replaced."
            ));
        }
    }

    /// Advances a verification over the bus, given the numbers of the last ping and of the last that the primary answered.
    pub fn verify_primary(&mut self, last_ping: u64, answered: u64) {
        let Some(upstream) = &mut self.upstream else { return };
        match upstream.identity {
            _ if !matches!(&upstream.state, State::Handshake(asked) if asked.is_empty()) => {}
            Identity::Unknown => upstream.identity = Identity::Pinged(last_ping),
            Identity::Pinged(ping) if answered > ping => {
                upstream.identity = Identity::Accepted;
                self.finish_handshake();
            }
            _ => {}
        }
    }
}
