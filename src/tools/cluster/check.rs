//! `coreslot cluster check`: applies the [health rules](crate::node::health) to all nodes. It changes nothing.

use super::{Result, any_node, seconds, value};
use crate::base::escape;
use crate::node::health::report::{Contact, Node, Report};
use crate::node::health::survey::{Depth, Surveyor};
use crate::node::health::{self, Finding, Severity, load};
use crate::tools::access::{Access, option};
use clap::{ArgAction, ArgMatches, Command};
use std::io::{self, Write};
use std::time::Duration;

const MAX_TIMEOUT: Duration = Duration::from_secs(3600);
/// The time over which the load of busy nodes is measured.
const LOAD_INTERVAL: Duration = Duration::from_secs(1);

pub fn command() -> Command {
    Command::new("check")
        .about("Report each problem of a cluster, with the command that fixes it")
        .after_help("The exit status is 1 if there is a problem. Advice on load does not count.")
        .arg(any_node())
        .arg(super::json())
        .arg(seconds("timeout", "3", "How long to wait for each reply"))
        .arg(
            option("ignore", "RULE,...", "Do not apply these rules")
                .action(ArgAction::Append)
                .value_delimiter(',')
                .value_parser(health::ALL_RULES.to_vec()),
        )
}

pub fn run(options: &ArgMatches, access: &Access) -> Result {
    let (address, timeout): (String, Duration) = (value(options, "cluster"), value(options, "timeout"));
    if address.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) {
        return Err(format!("{address}: expected an address of the form host:port"));
    }
    if timeout.is_zero() || timeout > MAX_TIMEOUT {
        return Err(format!("--timeout must be above 0 and at most {} seconds", MAX_TIMEOUT.as_secs()));
    }
    let (nodes, findings) = match survey(options, access.clone().with_timeout(timeout)) {
        Ok((mut surveyor, nodes)) => {
            let ignored = Vec::from_iter(options.get_many::<String>("ignore").into_iter().flatten());
            let applies = |rule: &str| !ignored.iter().any(|ignored| *ignored == rule);
            let mut findings = health::assess(&nodes);
            if load::ALL_RULES.iter().copied().any(applies) {
                findings.extend(measure_load(&mut surveyor, &nodes));
            }
            findings.retain(|finding| applies(finding.rule));
            (nodes, findings)
        }
        // Nothing was checked, so `--ignore` does not apply to this finding.
        Err(error) => {
            (Vec::new(), health::assess(&[Node { address, contact: Contact::Failed(error), ..Node::default() }]))
        }
    };
    let report = if options.get_flag("json") {
        let mut report = health::to_json(&nodes, &findings);
        report["not_checked"] = not_checked(&nodes).into();
        format!("{report:#}\n")
    } else {
        text(&nodes, &findings)
    };
    io::stdout().write_all(report.as_bytes()).map_err(|error| format!("cannot write the report: {error}"))?;
    match problems(&findings) {
        0 => Ok(()),
        1 => Err("found 1 problem".into()),
        count => Err(format!("found {count} problems")),
    }
}

fn survey(options: &ArgMatches, access: Access) -> Result<(Surveyor, Vec<Node>)> {
    let own = access.clone();
    let mut surveyor = Surveyor::new(value(options, "cluster"), Box::new(move |address| own.connect(address)));
    let nodes = surveyor.survey(Depth::Configuration)?;
    if standalone(&nodes).is_some() {
        // A proxy port looks standalone too, and would hide the problems of its cluster.
        access.entry(options)?;
    } else if !nodes.iter().any(|node| node.is("myself")) {
        return Err("it lists no cluster: the check needs permission for CLUSTER NODES".into());
    }
    Ok((surveyor, nodes))
}

fn standalone(nodes: &[Node]) -> Option<&Report> {
    nodes.first()?.report().filter(|report| !report.has_bus())
}

fn not_checked(nodes: &[Node]) -> Vec<String> {
    let mut subjects = health::not_checked(nodes);
    if let Some(report) = standalone(nodes) {
        subjects.push(format!("slots and topology, because {} is standalone", nodes[0]));
        subjects.extend(report.replicas().iter().map(|replica| format!("its replica {replica}")));
    }
    subjects
}

/// Surveys a busy cluster again, and returns advice on its load. Skipped during an outage, where it would repeat each timeout.
fn measure_load(surveyor: &mut Surveyor, nodes: &[Node]) -> Vec<Finding> {
    if !nodes.iter().any(load::may_be_busy) || nodes.iter().any(|node| matches!(node.contact, Contact::Failed(_))) {
        return Vec::new();
    }
    std::thread::sleep(LOAD_INTERVAL);
    load::assess(nodes, &surveyor.survey(Depth::State).unwrap_or_default())
}

fn problems(findings: &[Finding]) -> usize {
    findings.iter().filter(|finding| finding.severity != Severity::Advice).count()
}

fn text(nodes: &[Node], findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        text += &format!("{finding}\n  fix: {}\n", escape::line(&finding.fix));
    }
    for subject in not_checked(nodes) {
        text += &format!("not checked: {}\n", escape::line(&subject));
    }
    if problems(findings) == 0 {
        text += &format!("no problems found on {} node{}\n", nodes.len(), if nodes.len() == 1 { "" } else { "s" });
    }
    text
}
