//! `coreslot cluster keep`: the pod of the Helm chart that repeats `apply`, and owns the size of the StatefulSet.
//!
//! Each round starts from what Kubernetes and the nodes report, so the keeper can be killed at any time. Invariant: the
//! StatefulSet shrinks only after the cluster consists of the pods that stay.

mod api;
mod group_secrets;
mod labeler;
mod logins;
mod restoring;
mod rollout;

use super::apply::{self, Goal};
use super::member::{Access, Member};
use super::survey::PROBE_TIMEOUT;
use super::{Result, compatibility, option, switch, value};
use crate::tools::guard::{self, Permit, Step};
use crate::tools::progress::{in_parallel, print};
use api::{Api, SecretData, StatefulSet, WITNESS};
use clap::{Arg, ArgMatches, Command};
use group_secrets::GroupSecrets;
use logins::Logins;
use restoring::Restoring;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PORT: u16 = 6379;
/// The largest cluster that is supported.
const MAX_PODS: usize = 1000;
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

pub fn command() -> Command {
    Command::new("keep")
        .about("Look after a StatefulSet of the Helm chart, from a pod in its namespace")
        .arg(Arg::new("NAME").required(true).help("The StatefulSet. The keeper's own Secret is NAME-state"))
        .args([
            option("secret", "NAME", "The Secret with the password and users").required(true),
            option("restore", "FOLDER", "A backup, or a series of backups, to load into a new cluster"),
            option("values", "DIGEST", "Not ready until the StatefulSet has this annotation checksum/values"),
            option("ready-file", "FILE", "Exists while there is nothing to do").required(true),
            switch("own-size", "Only become an owner of the StatefulSet's size, for the chart's hook").hide(true),
            switch(
                "group",
                "The pods form a group. With an even number of copies, it includes the StatefulSet NAME-witness",
            ),
            option("label", "POD", "Only label this pod while it has the group's primary, for the chart's sidecar")
                .conflicts_with_all(["secret", "ready-file", "shards", "replicas"])
                .hide(true),
        ])
        .args(apply::arguments())
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    if options.get_flag("dry-run") {
        return Err("keep has no dry run: use coreslot cluster apply --dry-run".into());
    }
    let keeper = Keeper { api: Api::in_pod()?, name: value(options, "NAME"), options, access };
    if options.get_flag("own-size") {
        return keeper.api.own_size(&keeper.name);
    }
    if let Some(pod) = options.get_one::<String>("label") {
        labeler::run(&keeper.api, &keeper.name, pod, access);
    }
    compatibility::accept_declared_settings();
    let mut restoring = Restoring::new(&keeper.api, keeper.state_name(), options);
    let ready_file = value::<String>(options, "ready-file");
    let mut reported = None;
    loop {
        let mut pending = Vec::new();
        let failure = keeper.round(&mut restoring, &mut pending).err();
        pending.extend(failure);
        if reported.as_ref() != Some(&pending) {
            pending.iter().for_each(|reason| print(format!("waiting: {reason}")));
            if pending.is_empty() {
                print("the cluster is up to date");
                std::fs::write(&ready_file, "").map_err(|error| format!("{ready_file}: {error}"))?;
            } else {
                _ = std::fs::remove_file(&ready_file);
            }
        }
        std::thread::sleep(if pending.is_empty() { IDLE_INTERVAL } else { BUSY_INTERVAL });
        reported = Some(pending);
    }
}

struct Keeper<'a> {
    api: Api,
    name: String,
    options: &'a ArgMatches,
    access: &'a Access,
}

impl Keeper<'_> {
    /// Does all that can be done now. Adds what remains to `pending`, so that one problem does not stop other repairs.
    fn round(&self, restoring: &mut Restoring, pending: &mut Vec<String>) -> Result {
        let state = self.api.secret(&self.state_name())?;
        let logins = self.logins(&state, pending)?;
        let access = self.access.clone().with_passwords(logins.passwords());
        let is_group = self.options.get_flag("group");
        let secrets = is_group.then(|| self.group_secrets(&state)).transpose()?;
        let mut set = self.api.stateful_set(&self.name)?;
        let wanted = apply::host_count(self.options);
        if is_group && wanted.is_multiple_of(2) {
            set.add_witness(self.api.stateful_set(&format!("{}-witness", self.name))?);
        }
        let (members, absent) = self.connect(&set, &access)?;
        // The volumes may be from a release with more pods, whose slots have to be moved.
        let needed = wanted.max(self.known_pods(&members)?);
        if set.replicas < needed {
            pending.push(format!("growing to {needed} pods"));
            return self.api.grow(&self.name, &set, needed);
        }
        pending.extend(logins.apply(&Vec::from_iter(members.values())).err());
        pending.extend(secrets.and_then(|secrets| secrets.apply(&Vec::from_iter(members.values())).err()));
        let outdated = rollout::outdated(&set).len();
        let staying = Vec::from_iter(members.range(..wanted).map(|(_, member)| member).chain(members.get(&WITNESS)));
        let goal = Goal {
            hosts: staying.iter().map(|member| member.to_string()).collect(),
            absent: absent.range(..wanted).map(|(_, reason)| reason).chain(absent.get(&WITNESS)).cloned().collect(),
            may_create: !restoring::is_formed(&state),
            may_remove: true,
            // A rollout moves the primaries itself.
            may_promote: outdated == 0,
            ..Goal::default()
        };
        let mut form = || {
            if !goal.may_create {
                return apply::converge(&goal, self.options, &access);
            }
            let chosen = restoring.choose(&state, &Vec::from_iter(members.values()), absent.values().next())?;
            let steps = apply::converge(&goal, self.options, &access)?;
            restoring.finish(chosen, &goal.hosts[0], &access).map(|()| steps)
        };
        match form() {
            Ok(_) if set.replicas > wanted => {
                pending.push(format!("shrinking to {wanted} pods"));
                return self.api.shrink(may_shrink(&staying)?, &self.name, wanted);
            }
            Ok(0) => {}
            // The pods' states are outdated now.
            Ok(_) => return Err("the cluster has changed".into()),
            Err(error) => pending.push(error),
        }
        if outdated > 0 {
            pending.push(format!("{outdated} pods are outdated"));
            return rollout::advance(&self.api, &set, &members, self.options);
        }
        if !set.is_seen || self.options.get_one::<String>("values").is_some_and(|it| *it != set.values) {
            pending.push("the StatefulSet has not been updated yet".into());
        }
        pending.extend(set.pods.values().find(|pod| !pod.is_ready).map(|pod| format!("{} is not ready", pod.name)));
        Ok(())
    }

    fn state_name(&self) -> String {
        format!("{}-state", self.name)
    }

    /// Returns the logins of the operator's Secret, after storing them. If that is invalid, the last valid ones stay in use.
    fn logins(&self, state: &SecretData, pending: &mut Vec<String>) -> Result<Logins> {
        let name = value::<String>(self.options, "secret");
        let stored = Logins::stored(state);
        let declared = self.api.secret(&name).and_then(|secret| {
            Logins::declared(&secret, stored.as_ref()).map_err(|error| format!("the Secret {name} is ignored: {error}"))
        });
        match (declared, stored) {
            (Ok(logins), _) => {
                self.store(state, &logins.to_state())?;
                Ok(logins)
            }
            (Err(error), Some(stored)) => {
                pending.push(error);
                Ok(stored)
            }
            (Err(error), None) => Err(error),
        }
    }

    /// Returns a group's secrets, after storing them.
    fn group_secrets(&self, state: &SecretData) -> Result<GroupSecrets> {
        // `logins` reports a Secret that cannot be read.
        let declared = self.api.secret(&value::<String>(self.options, "secret")).ok();
        let secrets = GroupSecrets::new(state, declared.as_ref())?;
        self.store(state, &secrets.to_state())?;
        Ok(secrets)
    }

    fn store(&self, state: &SecretData, keys: &SecretData) -> Result {
        if keys.iter().any(|(key, value)| state.get(key) != Some(value)) {
            self.api.update_secret(&self.state_name(), keys)?;
        }
        Ok(())
    }

    /// Returns the nodes that answer, and why the others do not, by ordinal. It uses IP addresses, because DNS may be cached.
    fn connect(
        &self,
        set: &StatefulSet,
        access: &Access,
    ) -> Result<(BTreeMap<usize, Member>, BTreeMap<usize, String>)> {
        let probe = access.clone().with_timeout(PROBE_TIMEOUT);
        let connect = |ordinal: &usize| {
            let name = match *ordinal {
                WITNESS => format!("{}-witness-0", self.name),
                _ => format!("{}-{ordinal}", self.name),
            };
            let ip = set.pods.get(ordinal).filter(|pod| !pod.is_terminating).and_then(|pod| pod.ip.as_ref());
            let ip = ip.ok_or_else(|| format!("{name} is not running"))?;
            let member =
                probe.member(&if ip.contains(':') { format!("[{ip}]:{PORT}") } else { format!("{ip}:{PORT}") })?;
            match member.setting("cluster-announce-hostname") {
                Some(host) if host.split('.').next() == Some(&name) => Ok(member.with_access(access)),
                _ => Err(format!("another node has the address of {name}")),
            }
        };
        let mut members = BTreeMap::new();
        let mut absent = BTreeMap::new();
        for (ordinal, result) in in_parallel(&Vec::from_iter(set.ordinals()), |it| Ok((*it, connect(it))))? {
            match result {
                Ok(member) => _ = members.insert(ordinal, member),
                Err(reason) => _ = absent.insert(ordinal, reason),
            }
        }
        Ok((members, absent))
    }

    /// Returns how many pods it takes to run every member that the nodes know.
    fn known_pods(&self, members: &BTreeMap<usize, Member>) -> Result<usize> {
        let ordinal =
            |host: &str| host.split('.').next()?.strip_prefix(&self.name)?.strip_prefix('-')?.parse::<usize>().ok();
        let count = |member: &&Member| {
            // A node that has stopped answering must not stop other repairs.
            let rows = member.all_rows().unwrap_or_default();
            let ordinals = rows.iter().filter_map(|row| ordinal(row.hostname()?)).filter(|it| *it < MAX_PODS);
            Ok(ordinals.max().map_or(0, |last| last + 1))
        };
        Ok(in_parallel(&Vec::from_iter(members.values()), count)?.into_iter().max().unwrap_or(0))
    }
}

/// Permits deleting all pods but those of the `staying` nodes.
fn may_shrink(staying: &[&Member]) -> Result<Permit> {
    guard::permit(false, || {
        let (mut served, mut outsiders) = (0, BTreeSet::new());
        for member in staying {
            served += member.myself()?.slots.len();
            let rows = member.all_rows()?.into_iter().filter(|row| !row.is("handshake"));
            outsiders.extend(rows.map(|row| row.id).filter(|id| staying.iter().all(|own| own.id != *id)));
        }
        Ok(Step::Shrink { served, outsiders: outsiders.len() })
    })
}
