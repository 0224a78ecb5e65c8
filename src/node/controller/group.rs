//! The controller's part of a group: FAILOVER, the fields of INFO, and what a change of voters needs to know about replication.

use super::{Controller, Handled, Requester, Then, failover, now};
use crate::config::key;
use coreslot_cluster::group::GroupRole;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_resp::Error;

impl Controller {
    /// Returns whether this node is in group mode, but has none of the group's data.
    pub(super) fn is_outside_group(&self) -> bool {
        let role = self.cluster().filter(|cluster| cluster.is_group()).map(|cluster| cluster.group_role());
        matches!(role, Some(GroupRole::Witness | GroupRole::None))
    }

    /// Tells the control plane which voters have every confirmed write.
    pub(super) fn report_complete_copies(&mut self) {
        let Some(driver) = &mut self.cluster else { return };
        let offset = self.confirmer.confirmed_offset();
        let voters = driver.cluster.group_voters().unwrap_or_default().iter().copied();
        let copies = voters.filter(|id| self.replication.count_acks_of(offset, &[*id]).0 > 0).collect();
        driver.cluster.set_complete_copies(copies);
    }

    /// Executes FAILOVER on a member of a group.
    pub(super) fn switch_primary(
        &mut self,
        requester: Requester,
        args: &[Vec<u8>],
        outgoing: &mut Outgoing,
    ) -> Handled {
        let target = failover::parse_target(args)?;
        self.update_cluster();
        let driver = self.cluster.as_mut().ok_or(Error::Syntax)?;
        let actions =
            driver.cluster.request_switch(target.as_ref().map(|(host, port)| (host.as_str(), *port)), now())?;
        self.queue_actions(actions, Then::Reply(requester, b"+OK\r\n".to_vec()), outgoing);
        Ok(())
    }

    /// Returns whether this node has a role that its data cores cannot use until nodes.conf is saved.
    pub(super) fn has_unsaved_gain(&self) -> bool {
        self.cluster.as_ref().is_some_and(|driver| driver.has_unsaved_gain())
    }

    /// Returns the group's fields of INFO replication.
    pub(super) fn group_info(&self) -> Option<String> {
        let (name, cluster) = (self.config.group_name()?, self.cluster()?);
        let group = cluster.group(self.config.number::<u16>(key!("port")) == 0, now())?;
        let role = match cluster.group_role() {
            GroupRole::Primary => "primary",
            GroupRole::Replica => "replica",
            GroupRole::Witness => "witness",
            GroupRole::None => "none",
        };
        let primary = group.primary.map(|index| &group.nodes[index]);
        let primary = primary.filter(|primary| !primary.is_myself || !self.has_unsaved_gain());
        let state = if primary.is_some_and(|primary| !primary.is_down) { "ok" } else { "fail" };
        let voters = group.nodes.iter().filter(|node| node.is_voter).count();
        let is_voter = u8::from(group.nodes.iter().any(|node| node.is_myself && node.is_voter));
        let primary = primary.map(|node| format!("{}:{}", node.host, node.port)).unwrap_or_default();
        Some(format!(
            "group_name:{name}\r\ngroup_role:{role}\r\ngroup_state:{state}\r\ngroup_voters:{voters}\r\n\
             group_is_voter:{is_voter}\r\ngroup_primary:{primary}\r\n"
        ))
    }
}
