//! `coreslot cluster apply`: brings a cluster to a declared shape, by running other subcommands.
//!
//! Each step is chosen from a new observation under the cluster's lock, so that a run can be interrupted or repeated at any point.
//! Invariant: unless every declared host has answered, no cluster is formed, and no node is removed.

mod layout;
mod observe;

use super::lock::Lock;
use super::member::{Access, Member};
use super::name::{self, Names};
use super::rebalance::tuning;
use super::roles::take_over;
use super::survey::{Node, PROBE_TIMEOUT, Survey};
use super::{
    Result, Subcommand, add, create, force, group, invoke, lost, option, rebalance, recover, remove, seconds, switch,
    value,
};
use crate::base::limits::SLOTS;
use crate::tools::progress::{POLL_INTERVAL, Progress, print, wait_at_most};
use clap::{Arg, ArgMatches, Command, value_parser};
use layout::{Layout, Shape, Step};
use observe::Observation;
use std::time::{Duration, Instant};

/// A replica is not promoted for the sake of placement until it has run this long, and DNS caches have its address.
const SETTLED_SECONDS: u64 = 60;

pub fn command() -> Command {
    let hosts = Arg::new("nodes").value_name("HOST:PORT").num_args(1..).required(true);
    Command::new("apply")
        .about("Create, repair, grow or shrink a cluster or group until it has these hosts")
        .after_help("A cluster needs --shards and --replicas. In a group, every host becomes a voter.")
        .arg(hosts.help("Every node that the cluster is to have. Other members are drained and removed"))
        .args(arguments().into_iter().map(|argument| argument.required(false)))
        .args([
            switch("existing", "Never form a new cluster, even if all hosts are empty"),
            switch("add-only", "Only give empty hosts to shards that lack replicas"),
            switch("discard-lost-slots", "Reassign slots that have no live copy, without their keys"),
            seconds("wait", "30", "How long to wait for hosts that do not answer, and for a failover"),
        ])
}

/// Returns the options that `converge` reads.
pub fn arguments() -> Vec<Arg> {
    let own = [
        option("shards", "N", "The number of primaries").required(true).value_parser(value_parser!(u16).range(1..)),
        option("replicas", "N", "Replicas per primary").required(true).value_parser(value_parser!(u16)),
        option("name", "NAME", "The cluster's name. Nodes get it as their cluster-name, and must have no other")
            .value_parser(name::parse),
        switch("no-rebalance", "Leave uneven shards as they are"),
        force(),
    ];
    own.into_iter().chain(tuning()).collect()
}

/// Returns how many hosts the options call for.
pub fn host_count(options: &ArgMatches) -> usize {
    let Shape { shards, size } = shape(options);
    shards * size
}

fn has_shape(options: &ArgMatches) -> bool {
    options.contains_id("shards") && options.contains_id("replicas")
}

fn shape(options: &ArgMatches) -> Shape {
    Shape { shards: value::<u16>(options, "shards").into(), size: usize::from(value::<u16>(options, "replicas")) + 1 }
}

/// What a run is to achieve, and what it may do.
#[derive(Default)]
pub struct Goal {
    pub hosts: Vec<String>,
    /// The reasons why further hosts cannot be asked.
    pub absent: Vec<String>,
    pub may_create: bool,
    pub may_remove: bool,
    pub may_discard: bool,
    /// Whether an operator has listed the hosts, and may be mistaken. The keeper knows its pods, and the chart names them.
    pub is_manual: bool,
    /// Whether to fail over if that protects the quorum from the loss of a zone or machine.
    pub may_promote: bool,
    pub wait: Duration,
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let hosts = Vec::from_iter(options.get_many::<String>("nodes").into_iter().flatten().cloned());
    let probe = access.clone().with_timeout(PROBE_TIMEOUT);
    let is_group = || hosts.iter().find_map(|host| probe.unidentified(host).ok()).is_some_and(|it| it.is_group());
    if has_shape(options) && hosts.len() != host_count(options) && !is_group() {
        return Err(format!(
            "--shards and --replicas need {} hosts, but {} are listed",
            host_count(options),
            hosts.len()
        ));
    }
    let is_full = !options.get_flag("add-only");
    let goal = Goal {
        hosts,
        absent: Vec::new(),
        may_create: is_full && !options.get_flag("existing"),
        may_remove: is_full,
        may_discard: is_full && options.get_flag("discard-lost-slots"),
        is_manual: true,
        may_promote: is_full,
        wait: value(options, "wait"),
    };
    match converge(&goal, options, access)? {
        0 => print("nothing is to be changed"),
        _ if options.get_flag("dry-run") => {}
        steps => print(format!("changed the cluster in {steps} steps")),
    }
    Ok(())
}

/// The next thing to do.
enum Action {
    Name(Vec<Member>),
    AwaitSync(Member),
    Create,
    Discard(Member),
    Change(Member, Layout, Step),
    ChangeGroup(Box<group::Change>),
    Rebalance(Member),
    Promote(Survey, Box<Node>),
}

/// Changes the cluster until it meets the goal. Returns the number of steps.
pub fn converge(goal: &Goal, options: &ArgMatches, access: &Access) -> Result<usize> {
    let mut run =
        Run { goal, options, access, is_balanced: options.get_flag("no-rebalance"), is_named: false, is_warned: false };
    // Looking needs no lock, so that a run that changes nothing never delays another command.
    let Some(first) = run.decide()? else { return Ok(0) };
    if options.get_flag("dry-run") {
        let is_naming = matches!(first, Action::Name(_));
        run.perform(first)?;
        // Naming changes no plan, so the next step can be shown too.
        if let Some(next) = if is_naming { run.decide()? } else { None } {
            run.perform(next)?;
        }
        return Ok(1);
    }
    let entry = Observation::take(&goal.hosts, access)?.entry().map(Member::to_string);
    let _lock = Lock::take_at("apply", options, access, &goal.hosts, entry)?;
    // Each host joins, syncs, leaves and is promoted at most once.
    for steps in 0..5 * goal.hosts.len() + 8 {
        let Some(action) = run.decide()? else { return Ok(steps) };
        run.perform(action)?;
    }
    Err("the cluster keeps changing: stop any other tool that changes it, and run the command again".into())
}

struct Run<'a> {
    goal: &'a Goal,
    options: &'a ArgMatches,
    access: &'a Access,
    is_balanced: bool,
    is_named: bool,
    is_warned: bool,
}

impl Run<'_> {
    fn decide(&mut self) -> Result<Option<Action>> {
        let start = Instant::now();
        let mut progress = Progress::start();
        loop {
            let is_last = start.elapsed() >= self.goal.wait;
            let result = match self.look() {
                Ok((seen, cluster)) => {
                    let unnamed = self.identify(&seen, cluster.as_ref())?;
                    // Only a valid plan shows that all the hosts belong together.
                    let next = self.decide_now(&seen, is_last);
                    next.map(|next| if unnamed.is_empty() { next } else { Some(Action::Name(unnamed)) })
                }
                Err(error) => Err(error),
            };
            match result {
                Err(error) if !is_last => progress.report(&format!("waiting: {error}")),
                result => return result,
            }
            std::thread::sleep(10 * POLL_INTERVAL);
        }
    }

    /// Asks the hosts, and the other members of their cluster.
    fn look(&self) -> Result<(Observation, Option<Survey>)> {
        let seen = Observation::take(&self.goal.hosts, self.access)?;
        let cluster = seen.entry().map(Survey::take).transpose()?;
        Ok((seen, cluster))
    }

    /// Fails, without a retry, if the hosts belong to a cluster that the operator does not mean. Returns the members to name.
    fn identify(&mut self, seen: &Observation, cluster: Option<&Survey>) -> Result<Vec<Member>> {
        let listed = seen.members();
        group::check_same(&listed)?;
        if seen.is_group() {
            if self.goal.may_remove && seen.silent.is_empty() && self.goal.absent.is_empty() {
                group::check_list(&listed)?;
            }
        } else if !listed.is_empty() && !has_shape(self.options) {
            return Err("these hosts are cluster nodes: give --shards and --replicas".into());
        }
        let members = cluster.map_or(Vec::new(), Survey::members);
        let names = Names::check(self.options.get_one("name"), &listed, &members)?;
        if !self.goal.is_manual {
            return Ok(Vec::new());
        }
        names.check_identified()?;
        if let Some(warning) = names.removal_warning().filter(|_| self.goal.may_remove && !self.is_warned) {
            self.is_warned = true;
            print(warning);
        }
        // Until all hosts answer, it is unknown which cluster they lead to.
        Ok(if self.is_named || !seen.silent.is_empty() { Vec::new() } else { names.unnamed() })
    }

    /// `is_last` is whether the time to wait is over.
    fn decide_now(&self, seen: &Observation, is_last: bool) -> Result<Option<Action>> {
        let silence =
            seen.silent.first().map(|error| format!("{error}. Start that host, or list another in its place"));
        let silence = silence.or(self.goal.absent.first().cloned());
        let Some(entry) = seen.entry().cloned() else {
            let refusal = "all hosts are empty, but a cluster was expected: check their addresses and volumes";
            return silence.or((!self.goal.may_create).then(|| refusal.into())).map_or(Ok(Some(Action::Create)), Err);
        };
        if seen.is_group() {
            let group = Survey::take_settled(&entry)?;
            let change = group::next_change(&group, &seen.members(), silence.is_none() && self.goal.may_remove)?;
            if let Some(change) = change.filter(|_| is_last || silence.is_none()) {
                return Ok(Some(Action::ChangeGroup(change.into())));
            }
            let syncing = group.nodes().iter().filter(|node| !node.has_data).find_map(|node| node.member.clone());
            return silence.map_or(Ok(syncing.filter(|_| self.goal.may_remove).map(Action::AwaitSync)), Err);
        }
        let cluster = match Survey::take_settled(&entry) {
            Err(error) if is_last && silence.is_none() => return self.discard(seen, entry)?.map(Some).ok_or(error),
            result => result?,
        };
        let layout = seen.layout(&cluster)?;
        let shape = shape(self.options);
        if silence.is_some() || !self.goal.may_remove {
            let shards = if self.goal.may_remove { shape.shards } else { layout.shards.len() };
            return match layout.repair(Shape { shards, ..shape }).filter(|_| is_last || silence.is_none()) {
                Some(step) => Ok(Some(Action::Change(entry, layout, step))),
                None => silence.map_or(Ok(None), Err),
            };
        }
        let step = layout.next(shape);
        // An interrupted run may have left a replica syncing. Await it before it replaces a node, and before the run succeeds.
        let is_awaited = |node: &&Node| match &step {
            Some(Step::Remove(leaving)) => seen.address(&node.row.id).is_some_and(|it| layout.replaces(&it, leaving)),
            Some(_) => false,
            None => true,
        };
        if let Some(node) = cluster.nodes().iter().filter(|node| !node.has_data).find(is_awaited) {
            return Ok(Some(Action::AwaitSync(node.live()?.clone())));
        }
        if let Some(step) = step {
            return Ok(Some(Action::Change(entry, layout, step)));
        }
        if !self.is_balanced && self.is_uneven(&cluster) {
            return Ok(Some(Action::Rebalance(entry)));
        }
        let heir = best_promotion(&cluster).filter(|_| self.goal.may_promote).cloned();
        Ok(heir.map(|heir| Action::Promote(cluster, heir.into())))
    }

    /// Returns the step that discards the slots without a live copy, if there are any.
    fn discard(&self, seen: &Observation, entry: Member) -> Result<Option<Action>> {
        let cluster = Survey::take(&entry)?;
        let slots = lost::slots(&cluster)?;
        if slots.is_empty() {
            return Ok(None);
        }
        _ = lost::may_discard(&entry, &slots, &seen.members())?;
        let problem = lost::describe(&cluster, &slots);
        match (self.goal.may_discard, self.goal.is_manual) {
            (true, _) => Ok(Some(Action::Discard(entry))),
            (false, true) => Err(format!("{problem}. If that data is gone for good, use --discard-lost-slots")),
            (false, false) => Err(problem),
        }
    }

    fn is_uneven(&self, cluster: &Survey) -> bool {
        let mean = SLOTS as f64 / cluster.primaries().count() as f64;
        let limit = mean.ceil() + mean * value::<f64>(self.options, "threshold") / 100.0;
        value::<String>(self.options, "by") != "slots"
            || cluster.primaries().any(|it| it.row.slots.len() as f64 > limit)
    }

    fn perform(&mut self, action: Action) -> Result {
        let is_dry = self.options.get_flag("dry-run");
        match action {
            Action::Name(nodes) => {
                self.is_named = true;
                let name = value::<String>(self.options, "name");
                print(format!("{} name {} nodes {name}", if is_dry { "would" } else { "next:" }, nodes.len()));
                nodes.iter().filter(|_| !is_dry).try_for_each(|node| name::assign(node, &name))
            }
            Action::AwaitSync(node) => wait_at_most(self.goal.wait, || node.sync_status())
                .map_err(|error| format!("{node} is not in sync with its primary: {error}")),
            Action::Create => {
                let replicas = format!("--replicas={}", self.options.get_one::<u16>("replicas").unwrap_or(&0));
                self.invoke((create::command, create::run), [&[replicas], &self.goal.hosts[..]].concat())
            }
            Action::Discard(entry) => {
                let words = vec![entry.to_string(), "--discard-lost-slots".into(), "--yes".into()];
                self.invoke((recover::command, recover::run), words)
            }
            Action::Change(entry, mut layout, step) => {
                print(format!("{} {step}", if is_dry { "would" } else { "next:" }));
                self.change(&entry, &layout, &step)?;
                let mut planned = (is_dry && self.goal.may_remove).then_some(step);
                while let Some(step) = planned {
                    layout.perform(&step);
                    planned = layout.next(shape(self.options)).inspect(|next| print(format!("would then {next}")));
                }
                Ok(())
            }
            Action::ChangeGroup(change) => change.run(self.options),
            Action::Rebalance(entry) => {
                self.is_balanced = true;
                self.invoke((rebalance::command, rebalance::run), vec![entry.to_string()])
            }
            Action::Promote(cluster, heir) => {
                print(format!("{} promote {heir}, to spread the primaries", if is_dry { "would" } else { "next:" }));
                if is_dry { Ok(()) } else { take_over(heir.live()?, &cluster.members()) }
            }
        }
    }

    fn change(&self, entry: &Member, layout: &Layout, step: &Step) -> Result {
        let (subcommand, words): (Subcommand, _) = match step {
            Step::AddReplica { node, primary } => {
                ((add::command, add::run), vec![node.clone(), format!("--replica-of={primary}")])
            }
            Step::AddShard(nodes) => ((add::command, add::run), [nodes, &["--shard".into()][..]].concat()),
            Step::Remove(nodes) => {
                let mut outcome = layout.clone();
                outcome.perform(step);
                let size =
                    outcome.shards.iter().map(|shard| shard.hosts.len()).fold(shape(self.options).size, usize::min);
                let size = format!("--{}={size}", super::membership::DECLARED_SIZE);
                ((remove::command, remove::run), [nodes, &[size][..]].concat())
            }
        };
        self.invoke(subcommand, [vec![entry.to_string()], words].concat())
    }

    fn invoke(&self, subcommand: Subcommand, mut words: Vec<String>) -> Result {
        words.push("--no-lock".into());
        invoke(subcommand, words, self.options, self.access)
    }
}

/// Returns the replica whose promotion spreads the primaries best, if the loss of one zone or machine would cost the quorum.
fn best_promotion(cluster: &Survey) -> Option<&Node> {
    let excess = Some(cluster.quorum_excess()).filter(|excess| *excess > 0)?;
    let is_fit = |member: &Member| {
        member.info().is_ok_and(|info| info.number("uptime_in_seconds") >= SETTLED_SECONDS)
            && member.setting("cluster-replica-no-failover").is_none_or(|it| it == "no")
    };
    let replicas = cluster.nodes().iter().filter(|node| node.row.primary.is_some());
    let scored = replicas.map(|node| (cluster.with_promoted(&node.row.id).quorum_excess(), node));
    let better = scored.filter(|(after, node)| *after < excess && node.member.as_ref().is_some_and(is_fit));
    better.min_by_key(|(after, _)| *after).map(|(_, node)| node)
}
