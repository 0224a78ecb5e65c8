//! Connections to all nodes, for commands that do what they can and list the nodes that they could not reach.

use super::Result;
use super::member::{Member, Row};
use super::survey::PROBE_TIMEOUT;
use crate::base::escape;
use crate::node::health::report::Report;
use crate::tools::progress::{Progress, in_parallel};
use serde_json::{Value, json};
use std::sync::Mutex;

#[derive(Default)]
pub struct Roster {
    members: Vec<Member>,
    /// The address of each node that was dropped, and why.
    failures: Vec<(String, String)>,
    witnesses: Vec<Row>,
}

impl Roster {
    /// Connects to the cluster of `entry`, replicas first, or only to a standalone server.
    pub fn connect(entry: &Member) -> Result<Roster> {
        if !entry.is_cluster() {
            return Ok(Roster { members: vec![entry.clone()], ..Roster::default() });
        }
        let mut rows = entry.all_rows()?;
        rows.retain(|row| !row.is("handshake"));
        rows.sort_by_key(|row| (row.primary.is_none(), row.address.clone()));
        let witnesses = rows.iter().filter(|row| row.is_witness()).cloned().collect();
        let mut roster = Roster { witnesses, ..Roster::default() };
        let probe = entry.access().clone().with_timeout(PROBE_TIMEOUT);
        let found = in_parallel(&rows, |row| {
            Ok(match row.is("noaddr") {
                true => Err("its address is unknown".into()),
                false => if row.is_connected() { entry.access() } else { &probe }.member(&row.address),
            })
        })?;
        for (row, member) in rows.iter().zip(found) {
            match member {
                Ok(member) if member.id == row.id => roster.members.push(member),
                other => roster
                    .failures
                    .push((row.name().into(), other.err().unwrap_or("another node answers there".into()))),
            }
        }
        Ok(roster)
    }

    /// Warns about the replicas of a standalone server, which are not members. `consequence` says what to do about them.
    pub fn warn_about_replicas(&self, consequence: &str) -> Result {
        for server in self.members.iter().filter(|member| !member.is_cluster()) {
            let mut report = Report::default();
            report.add_info(&server.call("INFO replication")?.text());
            let replicas = report.replicas();
            if !replicas.is_empty() {
                let replicas = replicas.join(" ");
                let warning = format!("warning: {server} is standalone, so its replicas {consequence}: {replicas}");
                eprintln!("{}", escape::line(&warning));
            }
        }
        Ok(())
    }

    /// Leaves out the witness of a group, which has no keys or libraries.
    pub fn without_witness(mut self) -> Roster {
        self.members.retain(|member| self.witnesses.iter().all(|row| row.id != member.id));
        self.failures.retain(|(node, _)| self.witnesses.iter().all(|row| row.name() != node));
        self
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn is_complete(&self) -> bool {
        self.failures.is_empty()
    }

    /// Runs `work` on all members, and drops those on which it fails. Returns the results of the others, in order.
    pub fn each<T: Send>(&mut self, work: impl Fn(&Member) -> Result<T> + Sync) -> Result<Vec<T>> {
        let (progress, mut values) = (Mutex::new((Progress::start(), 0)), Vec::new());
        let results = in_parallel(&self.members, |member| {
            let (result, (progress, done)) = (work(member), &mut *crate::base::lock::lock(&progress));
            *done += 1;
            progress.report(&format!("{done} of {} nodes", self.members.len()));
            Ok(result)
        })?;
        for (member, result) in std::mem::take(&mut self.members).into_iter().zip(results) {
            match result {
                Ok(value) => {
                    values.push(value);
                    self.members.push(member);
                }
                Err(error) => self.failures.push((member.to_string(), error)),
            }
        }
        Ok(values)
    }

    pub fn failures_as_json(&self) -> Value {
        self.failures.iter().map(|(node, error)| json!({ "node": node, "error": error })).collect()
    }

    /// Fails if nodes were dropped, with `consequence` and their addresses.
    pub fn finish(&self, consequence: &str) -> Result {
        for (node, error) in &self.failures {
            eprintln!(
                "{}",
                escape::line(&if error.contains(node) { error.clone() } else { format!("{node}: {error}") })
            );
        }
        match &Vec::from_iter(self.failures.iter().map(|(node, _)| node.as_str()))[..] {
            [] => Ok(()),
            nodes => Err(format!("{consequence}: {}. Repair them, and run the command again", nodes.join(" "))),
        }
    }
}
