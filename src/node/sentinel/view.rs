//! What the discovery port knows, and how a change of it becomes Sentinel events.

use coreslot_base::ids::DbContext;
use coreslot_cluster::group::{GroupNode, GroupRole, GroupStatus};
use coreslot_command::acl::{DEFAULT, User, Users};
use coreslot_command::spec;
use std::sync::Arc;
use std::time::Duration;

/// A snapshot of the group and of the port's settings.
#[derive(Clone)]
pub(crate) struct View {
    pub name: String,
    pub status: GroupStatus,
    pub node_timeout: Duration,
    pub access: Access,
}

/// Who may use the port.
#[derive(Clone)]
pub(crate) struct Access {
    /// `sentinel-password`; empty if there is none.
    pub password: Vec<u8>,
    pub users: Arc<Users>,
    pub protected_mode: bool,
}

/// A user name and a password.
pub(super) type Login = (Vec<u8>, Vec<u8>);

/// A channel and a message.
pub(super) type Event = (&'static str, String);

impl Access {
    /// Returns whether only loopback clients are served.
    pub(super) fn is_protected(&self) -> bool {
        self.protected_mode && self.password.is_empty() && self.users.default_user().is_without_password()
    }

    /// Returns the user whose permissions a client has, if its credentials are valid.
    pub(super) fn user(&self, login: Option<&Login>) -> Option<Arc<User>> {
        let is_open = self.password.is_empty();
        let Some((name, password)) = login else {
            return Some(self.users.default_user().clone()).filter(|user| is_open && user.is_open());
        };
        if !is_open && name == DEFAULT {
            let owner = User::default_user(&self.password);
            if owner.accepts(password) {
                return Some(Arc::new(owner));
            }
        }
        // A `nopass` user accepts anything, and so would defeat `sentinel-password`.
        self.users.get(name).filter(|user| user.accepts(password) && (is_open || !user.is_without_password())).cloned()
    }

    pub(super) fn may_fail_over(&self, login: Option<&Login>) -> bool {
        let args: &[&[u8]] = &[b"failover"];
        let command = self.user(login).zip(spec::lookup(args));
        command.is_some_and(|(user, spec)| user.check(spec, args, DbContext::default()).is_ok())
    }
}

impl View {
    pub(super) fn primary(&self) -> Option<&GroupNode> {
        self.status.nodes.get(self.status.primary?).filter(|node| has_address(node))
    }

    pub(super) fn myself(&self) -> Option<&GroupNode> {
        self.status.nodes.iter().find(|node| node.is_myself)
    }

    /// Returns the other copies. As in Sentinel, they include a former primary that has not returned yet.
    pub(super) fn replicas(&self) -> impl Iterator<Item = &GroupNode> {
        let primary = self.primary().map(|node| node.id);
        let copies = self.members().filter(|node| node.role != GroupRole::Witness);
        copies.filter(move |node| Some(node.id) != primary)
    }

    /// Returns the other members that have a discovery port.
    pub(super) fn sentinels(&self) -> impl Iterator<Item = &GroupNode> {
        self.members().filter(|node| !node.is_myself && node.discovery_port != 0)
    }

    fn members(&self) -> impl Iterator<Item = &GroupNode> {
        self.status.nodes.iter().filter(|node| (node.role != GroupRole::None || node.is_voter) && has_address(node))
    }

    /// Returns whether subscribers may have to be told of the change from `old`.
    pub(super) fn differs_from(&self, old: &View) -> bool {
        let is_same = |(a, b): (&GroupNode, &GroupNode)| {
            (a.id, &a.host, a.port, a.discovery_port) == (b.id, &b.host, b.port, b.discovery_port)
                && (a.role, a.is_voter, a.is_down, a.is_synced) == (b.role, b.is_voter, b.is_down, b.is_synced)
        };
        let (new, old) = (&self.status, &old.status);
        (new.primary, new.epoch, new.nodes.len()) != (old.primary, old.epoch, old.nodes.len())
            || !new.nodes.iter().zip(&old.nodes).all(is_same)
    }

    /// Returns the events that lead from `old` to this view, for a client that has connected to the address `own_host`.
    pub(super) fn events_since(&self, old: &View, own_host: &str) -> Vec<Event> {
        let mut events = Vec::new();
        let (Some(before), Some(primary)) = (old.primary(), self.primary()) else { return events };
        let address = |node: &GroupNode| format!("{} {}", host(node, own_host), node.port);
        let master = format!("{} {}", self.name, address(primary));
        if self.status.epoch != old.status.epoch {
            events.push(("+new-epoch", self.status.epoch.to_string()));
        }
        // This node's own host changes when it learns its address, which is no switch.
        let has_switched = address(before) != address(primary) && !(before.is_myself && primary.is_myself);
        if has_switched {
            events.push(("+switch-master", format!("{} {} {}", self.name, address(before), address(primary))));
        }
        if primary.is_down != (before.is_down && !has_switched) {
            let quorum = self.status.quorum;
            if primary.is_down {
                events.push(("+sdown", format!("master {master}")));
                events.push(("+odown", format!("master {master} #quorum {quorum}/{quorum}")));
            } else {
                events.extend(["-sdown", "-odown"].map(|channel| (channel, format!("master {master}"))));
            }
        }
        for node in self.replicas() {
            let text = format!("slave {}:{} {} @ {master}", host(node, own_host), node.port, address(node));
            // node-redis does not receive `+switch-master`, and notices a switch by `+slave`.
            let known = old.replicas().find(|it| !has_switched && it.id == node.id && address(it) == address(node));
            member_events("+slave", known.map(is_unusable), is_unusable(node), text, &mut events);
        }
        for node in self.sentinels() {
            let text = format!("sentinel {} {} {} @ {master}", node.id, node.host, node.discovery_port);
            let known = old.sentinels().find(|it| it.id == node.id && it.host == node.host);
            member_events("+sentinel", known.map(|it| it.is_down), node.is_down, text, &mut events);
        }
        events
    }
}

/// Adds the events of a replica or Sentinel. `was_down` is `None` if it is new.
fn member_events(added: &'static str, was_down: Option<bool>, is_down: bool, text: String, events: &mut Vec<Event>) {
    if was_down.is_none() {
        events.push((added, text.clone()));
    }
    if was_down.unwrap_or(false) != is_down {
        events.push((if is_down { "+sdown" } else { "-sdown" }, text));
    }
}

/// Returns whether clients must not read from a replica. One without the data counts as down, because every client skips those.
pub(super) fn is_unusable(replica: &GroupNode) -> bool {
    replica.is_down || !replica.is_synced
}

fn has_address(node: &GroupNode) -> bool {
    node.is_myself || !node.host.is_empty()
}

/// Returns the host of a node, for a client that has connected to the address `own_host`.
pub(super) fn host<'a>(node: &'a GroupNode, own_host: &'a str) -> &'a str {
    if node.host.is_empty() { own_host } else { &node.host }
}
