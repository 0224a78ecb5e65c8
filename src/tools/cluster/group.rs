//! Forms a group, and changes its members. All other subcommands see a group as a cluster of one shard.
//!
//! Invariants: a node gets a vote only once it is in sync, and every list of voters on the way has a live majority.

mod voters;

use super::admin::copy;
use super::compatibility::{login_problem, replica_problems};
use super::lock::Lock;
use super::member::{Access, Member};
use super::membership::{self, remove_nodes};
use super::roles::{replicate, take_over};
use super::settings::warn_of_changes;
use super::shard::{self, Staying};
use super::survey::{Node, Survey};
use super::{Result, refuse};
use crate::slot::set::SlotSet;
use crate::tools::progress::{print, wait_at_most, wait_until, wait_while};
use clap::ArgMatches;
use std::time::Duration;
use voters::{Step, Voter};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails if `entry` is in a group, which the subcommand does not apply to.
pub fn reject(entry: &Member, remedy: &str) -> Result {
    match entry.is_group() {
        true => Err(format!("{entry} is in a group, which has exactly one shard: {remedy}")),
        false => Ok(()),
    }
}

/// Fails unless all nodes are configured for the same group, or none is configured for any.
pub fn check_same(nodes: &[&Member]) -> Result {
    let Some(first) = nodes.iter().find(|node| node.is_group()) else { return Ok(()) };
    let name = first.field("INFO replication", "group_name")?;
    for node in nodes {
        if !node.is_group() {
            return Err(format!(
                "{node} is a cluster node, but {first} is for the group {name}: check the addresses. A member of that \
                 group needs group-name {name} instead of cluster-enabled yes"
            ));
        }
        let own = node.field("INFO replication", "group_name")?;
        if own != name {
            return Err(format!("{node} has the group-name {own}, but {first} has {name}: start them with the same"));
        }
    }
    Ok(())
}

/// Compares the secrets that the user may read. The handshake finds any other difference.
fn check_secrets(nodes: &[&Member]) -> Result {
    let mut secrets = nodes.iter().filter_map(|node| Some((node, node.setting("group-secret")?)));
    let Some((first, expected)) = secrets.next() else { return Ok(()) };
    match secrets.find(|(_, secret)| *secret != expected) {
        Some((node, _)) => Err(format!("{node} and {first} differ in their group-secret: give all nodes the same")),
        None => Ok(()),
    }
}

/// Fails unless these nodes make a good list of voters.
pub fn check_list(nodes: &[&Member]) -> Result {
    voters::check(&nodes.iter().map(|node| Ok(Voter::of(&Node::of(node)?))).collect::<Result<Vec<_>>>()?)
}

/// Returns the node with the newest knowledge of a group, if any of them knows one.
fn find_entry(nodes: &[Member]) -> Result<Option<&Member>> {
    let mut found = Vec::new();
    for node in nodes {
        let rows = node.all_rows()?;
        let is_stranger = |id: &str| nodes.iter().all(|other| other.id != id);
        if rows.iter().any(|row| !row.slots.is_empty() || !row.is("handshake") && is_stranger(&row.id)) {
            let own = node.myself()?;
            found.push(((!own.slots.is_empty(), own.epoch), node));
        }
    }
    Ok(found.into_iter().max_by_key(|(rank, _)| *rank).map(|(_, node)| node))
}

/// `coreslot cluster create`.
pub fn create(options: &ArgMatches, access: &Access, members: &[Member]) -> Result {
    let all = Vec::from_iter(members);
    check_same(&all)?;
    check_list(&all)?;
    check_secrets(&all)?;
    let _lock = Lock::take("create", options, access)?;
    let (group, founder) = match find_entry(members)? {
        Some(entry) => (Survey::take_settled(entry)?, None),
        None => {
            let founder = choose_founder(members)?;
            let (mut group, mut node) = (Survey::default(), Node::of(founder)?);
            node.row.add_flag("voter");
            group.plan(node, None, crate::slot::Slot::all().collect());
            (group, Some(founder))
        }
    };
    let unlisted = group.nodes().iter().find(|node| members.iter().all(|member| member.id != node.row.id)).cloned();
    let change = Change::plan(group, &all, Vec::new());
    if founder.is_none() && change.as_ref().is_ok_and(Change::is_empty) {
        print("these nodes already form a group");
        return Ok(());
    }
    if let Some(node) = unlisted {
        return Err(format!("the group exists, and also has {node}: use coreslot cluster add or apply"));
    }
    let change = change?;
    let primary = change.primary()?.live()?;
    if let Some(problem) = change.login_problems().into_iter().next() {
        return Err(problem);
    }
    if let Some((db, _)) = primary.info()?.databases().max() {
        for copy in change.new_copies() {
            copy.pipeline_in(db, &[]).map_err(|error| format!("{primary} uses database {db}, but {error}"))?;
        }
    }
    print(format!("{primary}: primary, with {} keys", primary.info()?.keys()));
    change.describe()?;
    if options.get_flag("dry-run") {
        return Ok(());
    }
    if let Some(founder) = founder {
        founder.call("CLUSTER VOTERS CREATE")?;
        wait_until(&format!("{founder} serves"), || has_majority(founder))?;
    }
    change.perform(options)?;
    print(format!("the group is ready: {} voters, with the primary {primary}", members.len()));
    Ok(())
}

/// Returns the node that has data, or else the first copy.
fn choose_founder(members: &[Member]) -> Result<&Member> {
    let mut copies = Vec::new();
    for member in members {
        // A node that is loading looks empty.
        wait_while(|| {
            let info = member.info()?;
            let loaded = info.text("loading_loaded_bytes");
            Ok((info.number("loading") == 1).then(|| format!("{member} has loaded {loaded} bytes of its data")))
        })?;
        if !member.myself()?.is_witness() {
            // An unformed node may refuse to list its libraries.
            let info = member.info()?;
            copies.push((member, info.keys() + info.number("number_of_libraries") > 0));
        }
    }
    match Vec::from_iter(copies.iter().filter(|(_, has_data)| *has_data))[..] {
        [] => copies.first().map(|(member, _)| *member).ok_or_else(|| "a group needs a node with data".into()),
        [(founder, _)] => Ok(founder),
        [(one, _), (other, _), ..] => Err(format!(
            "both {one} and {other} have data, but only the primary's would be kept: start all other nodes with an \
             empty data directory"
        )),
    }
}

fn has_majority(node: &Member) -> Result<bool> {
    Ok(node.field("INFO replication", "group_state")? == "ok")
}

/// `coreslot cluster add`, `remove` and `replace`.
pub fn change(options: &ArgMatches, group: Survey, new: &[Member], leaving: Vec<Node>) -> Result {
    let change = Change::plan(group, &Vec::from_iter(new), leaving)?;
    if change.is_empty() {
        print("nothing is to be changed");
        return Ok(());
    }
    change.run(options)?;
    if !options.get_flag("dry-run") {
        print(format!("the group has {} voters. Any removed nodes can be stopped", change.voters.len()));
    }
    Ok(())
}

/// Returns the next change of `apply`. Unless the list `is_complete`, no node is removed.
pub fn next_change(group: &Survey, listed: &[&Member], is_complete: bool) -> Result<Option<Change>> {
    let mut wanted = Vec::new();
    let mut leaving = Vec::new();
    for member in listed {
        let node = Node::of(member)?;
        match group.get(&member.id) {
            Some(known) if known.member.is_none() => {
                return Err(format!(
                    "the group cannot reach {member}: check its bus port and its group-secret. If all members have new \
                     addresses, run CLUSTER MEET on one of them for each other one"
                ));
            }
            // A member that the group has forgotten is reset, and then joins as an empty node.
            None if node.row.slots.is_empty()
                && node.row.primary.is_some()
                && member.rows()?.iter().any(|row| group.get(&row.id).is_some()) =>
            {
                leaving.push(node);
            }
            _ => wanted.push(*member),
        }
    }
    if !is_complete {
        leaving.clear();
        let voters = Vec::from_iter(group.nodes().iter().filter(|node| node.row.is("voter")));
        let has_witness = voters.iter().any(|node| node.row.is_witness());
        wanted.retain(|member| voters.iter().all(|voter| voter.row.id != member.id));
        wanted.retain(|member| !has_witness || member.myself().is_ok_and(|row| !row.is_witness()));
        wanted.truncate(voters::MAX.saturating_sub(voters.len()));
    } else if leaving.is_empty() {
        leaving.extend(group.nodes().iter().filter(|node| listed.iter().all(|it| it.id != node.row.id)).cloned());
    } else {
        wanted.clear();
    }
    let change = Change::plan(group.clone(), &wanted, leaving)?;
    change.check_majority()?;
    Ok(Some(change).filter(|change| !change.is_empty()))
}

/// A change of the members of a group.
pub struct Change {
    group: Survey,
    /// The nodes that get a vote. Some may be members already.
    joining: Vec<Node>,
    leaving: Vec<Node>,
    steps: Vec<Step>,
    /// The voters afterwards.
    voters: Vec<Voter>,
    /// The members afterwards.
    outcome: Survey,
}

impl Change {
    /// Plans to make the `wanted` nodes voters, and to remove the `leaving` ones.
    fn plan(group: Survey, wanted: &[&Member], leaving: Vec<Node>) -> Result<Change> {
        let primary = primary(&group)?;
        check_same(&[&[primary.live()?], wanted].concat())?;
        // Only the primary's list is certain to be the newest.
        let mut rows = primary.live()?.all_rows()?;
        rows.retain(|row| row.is("voter"));
        let is_voter = |id: &str| id == primary.row.id || rows.iter().any(|row| row.id == id);
        let mut outcome = group.clone();
        let mut joining = Vec::new();
        for member in wanted.iter().filter(|member| !is_voter(&member.id)) {
            group.check_new_node(member)?;
            let node = Node::of(member)?;
            outcome.plan(node.clone(), Some(&primary.row.id), SlotSet::default());
            joining.push(node);
        }
        let is_leaving = |id: &str| leaving.iter().any(|node| node.row.id == id);
        let before = Vec::from_iter(group.nodes().iter().filter(|node| is_voter(&node.row.id)).map(Voter::of));
        let (steps, voters) = voters::order(before, joining.iter().map(Voter::of).collect(), is_leaving)?;
        if is_leaving(&primary.row.id) {
            // In a full list, some nodes get their vote only after the primary has left.
            let later = Vec::from_iter(steps.iter().skip_while(|step| **step != Step::Remove(primary.row.id.clone())));
            let can_lead =
                |id: &String| voters.iter().any(|it| it.id == *id) && !later.contains(&&Step::Add(id.clone()));
            let heirs = outcome.replicas(&primary.row.id).into_iter().filter(|node| can_lead(&node.row.id));
            let heir = heirs.max_by_key(|node| node.has_data);
            let heir =
                heir.ok_or_else(|| format!("{primary} has the last live copy of the data: add another first"))?;
            outcome = outcome.with_promoted(&heir.row.id);
        }
        for node in &leaving {
            outcome.remove(&node.row.id);
        }
        Ok(Change { group, joining, leaving, steps, voters, outcome })
    }

    fn is_empty(&self) -> bool {
        self.joining.is_empty() && self.leaving.is_empty()
    }

    fn primary(&self) -> Result<&Node> {
        primary(&self.group)
    }

    fn new_copies(&self) -> impl Iterator<Item = &Member> {
        self.joining.iter().filter(|node| !node.row.is_witness()).flat_map(|node| &node.member)
    }

    fn check_majority(&self) -> Result {
        let primary = self.primary()?.live()?;
        match has_majority(primary)? {
            true => Ok(()),
            false => Err(format!("{primary} has no majority: start the other voters, or use coreslot cluster recover")),
        }
    }

    /// Any copy can become the primary, so each must be able to log in to each other.
    fn login_problems(&self) -> Vec<String> {
        let copies = self.outcome.nodes().iter().filter(|node| !node.row.is_witness()).flat_map(|node| &node.member);
        let mut problems = Vec::new();
        for new in self.new_copies() {
            for other in copies.clone().filter(|other| other.id != new.id) {
                problems.extend(login_problem(other, new).into_iter().chain(login_problem(new, other)));
            }
        }
        problems
    }

    /// Prints the plan and its warnings.
    fn describe(&self) -> Result {
        let (old, new) = (self.primary()?, primary(&self.outcome)?);
        for node in &self.joining {
            print(format!("{node}: {}", if node.row.is_witness() { "witness" } else { "voting replica" }));
        }
        if new.row.id != old.row.id {
            print(format!("{new} takes over from {old}"));
        }
        for node in &self.leaving {
            let fate = if node.member.is_some() { "forgotten and reset" } else { "dead, and is forgotten" };
            print(format!("{node} is {fate}"));
        }
        if let Some(warning) = voters::warning(&self.voters) {
            print(format!("warning: {warning}"));
        }
        let primary = old.live()?;
        warn_of_changes(&Vec::from_iter(self.new_copies().map(|copy| (primary, copy))))
    }

    /// Checks the plan and, unless this is a dry run, carries it out.
    pub fn run(&self, options: &ArgMatches) -> Result {
        let primary = self.primary()?.live()?;
        let new = Vec::from_iter(self.joining.iter().flat_map(|node| &node.member));
        let has_copy_option = options.try_contains_id("copy").is_ok_and(|is_present| is_present);
        if has_copy_option {
            for member in &new {
                copy::run(options, primary, member)?;
            }
            // Their connections may be logged in as a user that the copy has restricted.
            for member in self.outcome.members().into_iter().filter(|it| self.group.get(&it.id).is_none()) {
                member.disconnect();
            }
        }
        if !(has_copy_option && options.get_flag("copy") && options.get_flag("dry-run")) {
            check_secrets(&[&[primary], &new[..]].concat())?;
        }
        self.describe()?;
        let mut problems = self.login_problems();
        for copy in self.new_copies() {
            problems.extend(replica_problems(primary, copy)?);
        }
        problems.extend(self.missing_acknowledgers()?);
        refuse(options, if has_copy_option { copy::remaining(options, problems) } else { problems })?;
        if options.get_flag("dry-run") { Ok(()) } else { self.perform(options) }
    }

    /// Returns a problem for each setting that needs more replicas than a removal leaves.
    fn missing_acknowledgers(&self) -> Result<Vec<String>> {
        let (old, new) = (self.primary()?, primary(&self.outcome)?);
        let count = self.voters.iter().filter(|voter| voter.is_live && !voter.is_witness).count().saturating_sub(1);
        if count >= self.group.copies(&old.row.id).len() {
            return Ok(Vec::new());
        }
        let problem = |name| format!("{new} would reject writes with {count} replicas: lower its {name}, or add some");
        Ok(super::survey::unmet_acknowledgements(new.live()?, count).into_iter().map(problem).collect())
    }

    fn perform(&self, options: &ArgMatches) -> Result {
        // `create` has no such option.
        let is_forced = options.try_get_one::<bool>("force").is_ok_and(|flag| flag == Some(&true));
        let mut leader = self.primary()?.live()?;
        let heir = primary(&self.outcome)?.live()?;
        self.join(leader, is_forced)?;
        let staying = self.outcome.members();
        for step in &self.steps {
            match step {
                Step::Add(id) => change_voters(|| leader.call(&format!("CLUSTER VOTERS ADD {id}")).map(drop))?,
                Step::Remove(id) => {
                    if *id == leader.id {
                        take_over(heir, &[&staying[..], &[leader]].concat())?;
                        wait_until(&format!("{leader} is a replica"), || Ok(leader.myself()?.primary.is_some()))?;
                        leader = heir;
                    }
                    let node = self.group.get(id).expect("a voter is a member");
                    let mut copies = Staying::of(self.outcome.shard_members(&heir.id));
                    copies.leaving = self.leaving.iter().map(|node| &*node.row.id).collect();
                    change_voters(|| {
                        let permit = shard::may_remove(leader, &node.row, node.member.as_ref(), &copies, is_forced)?;
                        leader.call_permitted(&permit, &format!("CLUSTER VOTERS REMOVE {id}"))
                    })?;
                }
            }
        }
        // A node refuses to forget one that it takes for a voter.
        for member in &staying {
            wait_until(&format!("{member} has the new list of voters"), || {
                let rows = member.all_rows()?;
                let mut listed = rows.iter().filter(|row| row.is("voter"));
                Ok(listed.clone().count() == self.voters.len()
                    && listed.all(|row| self.voters.iter().any(|voter| voter.id == row.id)))
            })?;
        }
        wait_until(&format!("{leader} has a majority"), || has_majority(leader))?;
        if self.leaving.is_empty() { Ok(()) } else { remove_nodes(options, leader, &self.leaving, &self.outcome) }
    }

    /// Makes the new nodes follow `primary`, and waits until they are in sync.
    fn join(&self, primary: &Member, is_forced: bool) -> Result {
        let new = Vec::from_iter(self.joining.iter().flat_map(|node| node.member.clone()));
        for member in &new {
            primary.meet(member)?;
        }
        for member in &new {
            let knows = |one: &Member, other: &Member| Ok::<_, String>(one.row_of(&other.id)?.is_some());
            let pending = format!(
                "waiting for the handshake of {primary} and {member}. They need the same group-name, group-secret and \
                 tls-cluster, and must reach each other's bus ports: see their logs"
            );
            wait_at_most(HANDSHAKE_TIMEOUT, || {
                Ok((!knows(primary, member)? || !knows(member, primary)?).then(|| pending.clone()))
            })?;
            replicate(member, &primary.id, is_forced)?;
        }
        // A member may be replaced because the bus does not reach it.
        let mut awaited = self.group.clone();
        for node in self.leaving.iter().filter(|node| node.row.id != primary.id) {
            awaited.remove(&node.row.id);
        }
        membership::join(&awaited, &new)?;
        for member in &new {
            member.wait_for_sync()?;
            wait_until(&format!("{primary} knows that {member} follows it"), || {
                Ok(primary.row_of(&member.id)?.is_some_and(|row| row.primary.as_ref() == Some(&primary.id)))
            })?;
        }
        Ok(())
    }
}

fn primary(group: &Survey) -> Result<&Node> {
    group.primaries().next().ok_or_else(|| "the group has no primary: use coreslot cluster recover".into())
}

/// Repeats a change of the voters until the primary accepts it, which needs a majority to have saved the previous one.
fn change_voters(send: impl Fn() -> Result) -> Result {
    wait_while(|| match send() {
        Err(error) if error.contains("TRYAGAIN") => Ok(Some(error)),
        result => result.map(|()| None),
    })
}
