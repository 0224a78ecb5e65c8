//! Lets the clients of one core share a lock request as a *group*, because locking costs far more than a command.

use crate::Plane;
use crate::request::Flow;
use crate::scripts::job::LockedShards;
use crate::shard_lock::{GroupMember, Purpose};
use bumpalo::Bump;
use coreslot_base::ids::{ClientSlot, CoreId};

/// The maximum number of clients that share one lock request. All of them are served in one turn.
const MAX_GROUP: usize = 64;

/// Moves the members of `other` to `host`, if both are groups and there is room. Returns whether they were moved.
pub(super) fn merge(host: &mut Purpose, other: &mut Purpose) -> bool {
    let (Purpose::Group(host), Purpose::Group(other)) = (host, other) else { return false };
    let has_room = host.len() + other.len() <= MAX_GROUP;
    if has_room {
        host.append(other);
    }
    has_room
}

impl Plane {
    /// Executes `command`, or the client's transaction if it is `None`, on the shards of `cores`.
    pub(super) fn lock_in_group(
        &mut self,
        at: ClientSlot,
        cores: Vec<CoreId>,
        command: Option<Vec<Vec<u8>>>,
        bump: &Bump,
    ) -> Flow {
        let client = self.clients[at].reference;
        let group = Purpose::Group(vec![GroupMember { client, command }]);
        if cores == [self.core()] {
            return self.lock_shards(cores, group, bump);
        }
        let id = self.cross_core.requests.start(cores, (group, self.cross_core.gate.enter()));
        self.cross_core.requests.send_later(id, true);
        Flow::Wait
    }

    pub(super) fn run_group(&mut self, group: Vec<GroupMember>, cores: &[CoreId], bump: &Bump) {
        let mut served = Vec::with_capacity(group.len());
        self.cross_core.quiesce.set_running_group(true);
        self.read_clocks();
        for GroupMember { client, command } in group {
            if self.clients.get(client).is_none() {
                continue;
            }
            self.serve_held(cores, bump);
            self.cross_core.wakeups.begin_command(&mut self.stores);
            let shards = || LockedShards { cores: cores.to_vec(), pass: None };
            let flow = match command {
                Some(args) => self.execute_with_stores(client.index, &args, shards(), bump),
                None => self.begin_transaction(client.index, cores, false, bump),
            };
            served.push((client, flow));
        }
        self.cross_core.quiesce.set_running_group(false);
        self.unlock_shards(cores);
        self.apply_deferred_changes();
        self.serve_ready(bump);
        served.into_iter().for_each(|(client, flow)| self.resume_after_locks(client, flow, bump));
    }
}
