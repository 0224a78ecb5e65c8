//! Asks the declared hosts what they are part of. It changes nothing.

use super::layout::{Host, Layout, Shard};
use crate::base::limits::SLOTS;
use crate::tools::Result;
use crate::tools::cluster::member::{Access, Member, Row};
use crate::tools::cluster::survey::{Node, PROBE_TIMEOUT, Survey};
use crate::tools::progress::in_parallel;
use std::collections::BTreeMap;

/// A declared host that has answered.
struct Answer {
    member: Member,
    own: Row,
    /// The nodes that it knows, itself included.
    rows: Vec<Row>,
    has_keys: bool,
}

pub struct Observation {
    answers: Vec<Answer>,
    /// The error of each host that has not answered.
    pub silent: Vec<String>,
}

impl Observation {
    pub fn take(hosts: &[String], access: &Access) -> Result<Observation> {
        let probe = access.clone().with_timeout(PROBE_TIMEOUT);
        let ask = |address: &String| -> Result<Answer> {
            let member = probe.member(address)?.with_access(access);
            let mut rows = member.all_rows()?;
            rows.retain(|row| !row.is("handshake"));
            Ok(Answer { own: member.myself()?, rows, has_keys: member.has_keys()?, member })
        };
        let mut observation = Observation { answers: Vec::new(), silent: Vec::new() };
        for result in in_parallel(hosts, |address| Ok(ask(address)))? {
            match result {
                Ok(new) => match observation.answer(&new.own.id) {
                    Some(same) => {
                        return Err(format!("{} and {} are the same node: list it once", same.member, new.member));
                    }
                    None => observation.answers.push(new),
                },
                Err(error) => observation.silent.push(error),
            }
        }
        Ok(observation)
    }

    pub fn members(&self) -> Vec<&Member> {
        self.answers.iter().map(|answer| &answer.member).collect()
    }

    pub fn is_group(&self) -> bool {
        self.answers.iter().any(|answer| answer.member.is_group())
    }

    /// Returns the address by which a node is listed.
    pub fn address(&self, id: &str) -> Option<String> {
        self.answer(id).map(|answer| answer.member.to_string())
    }

    fn answer(&self, id: &str) -> Option<&Answer> {
        self.answers.iter().find(|answer| answer.own.id == id)
    }

    /// Returns the host with the newest knowledge of the cluster. Returns `None` if these hosts are empty, or have only begun to
    /// form a cluster among themselves.
    pub fn entry(&self) -> Option<&Member> {
        let is_in_use = |answer: &Answer| {
            // The first primary of a group may bring its keys.
            answer.has_keys && !answer.member.is_group()
                || answer.rows.iter().any(|row| self.answer(&row.id).is_none())
                || answer.rows.iter().map(|row| row.slots.len()).sum::<usize>() == SLOTS
        };
        // A node that was removed while it was down still hears the members, and has their epoch. But they do not know it.
        let mut known_by = BTreeMap::<&str, usize>::new();
        for row in self.answers.iter().flat_map(|answer| &answer.rows) {
            *known_by.entry(&row.id).or_default() += 1;
        }
        let rank = |Answer { own, rows, .. }: &&Answer| {
            (!own.slots.is_empty(), rows.len() > 1, own.epoch, known_by.get(&*own.id).copied())
        };
        self.answers.iter().filter(|answer| is_in_use(answer)).max_by_key(rank).map(|answer| &answer.member)
    }

    /// Combines the answers with a survey of their cluster.
    pub fn layout(&self, cluster: &Survey) -> Result<Layout> {
        let host = |node: &Node| {
            let declared = self.answer(&node.row.id);
            Host {
                address: declared.map_or(node.row.address.clone(), |answer| answer.member.to_string()),
                is_declared: declared.is_some(),
                has_data: node.has_data,
                place: node.place.clone(),
            }
        };
        let mut layout = Layout::default();
        for primary in cluster.primaries() {
            let hosts = [primary].into_iter().chain(cluster.replicas(&primary.row.id)).map(host).collect();
            layout.shards.push(Shard { hosts, slots: primary.row.slots.len() });
        }
        for node in cluster.nodes().iter().filter(|node| node.member.is_none() || cluster.primary_of(node).is_none()) {
            let is_alone = node.row.primary.is_none() && cluster.replicas(&node.row.id).is_empty();
            match (self.answer(&node.row.id), &node.member) {
                (Some(answer), None) => {
                    return Err(format!("the cluster cannot reach {}: check its bus port", answer.member));
                }
                (Some(_), Some(member)) if is_alone && !member.has_keys()? => layout.spare.push(host(node)),
                // After a failover, a replica may not have learned of its new primary yet, or the survey was taken in between.
                (_, Some(member)) if member.has_keys()? => {
                    return Err(format!("{node} has keys, but is in no shard: see coreslot cluster check"));
                }
                _ => layout.strays.push(node.row.id.clone()),
            }
        }
        for answer in self.answers.iter().filter(|answer| cluster.get(&answer.own.id).is_none()) {
            let was_member = answer.rows.iter().any(|row| cluster.get(&row.id).is_some());
            if was_member && answer.own.slots.is_empty() {
                layout.strays.push(answer.member.to_string());
            } else {
                cluster.check_new_node(&answer.member)?;
                let node = Node::of(&answer.member)?;
                layout.spare.push(host(&node));
            }
        }
        Ok(layout)
    }
}
