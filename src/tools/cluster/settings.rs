//! Warns about the settings that change when other nodes take over keys. The health rules decide which ones matter.

use super::Result;
use super::member::Member;
use crate::node::health::report::{Contact, Node, Report};
use crate::node::health::{handover, not_checked};
use crate::tools::progress::{in_parallel, print};
use indexmap::IndexMap;

/// Prints each difference once. A pair is a node that has keys, and one that gets them.
pub fn warn_of_changes(pairs: &[(&Member, &Member)]) -> Result {
    let members = pairs.iter().flat_map(|(old, new)| [*old, *new]).map(|member| (member.to_string(), member));
    let members = IndexMap::<_, _>::from_iter(members);
    let nodes = in_parallel(&Vec::from_iter(members.values()), |member| query(member))?;
    let node = |member: &Member| &nodes[members.get_index_of(&member.to_string()).expect("every member was queried")];
    for finding in handover::assess(&Vec::from_iter(pairs.iter().map(|(old, new)| (node(old), node(new))))) {
        print(format!("warning: {}", finding.problem));
        print(format!("  fix: {}", finding.fix));
    }
    not_checked(&nodes).iter().for_each(|subject| print(format!("warning: not checked: {subject}")));
    Ok(())
}

fn query(member: &Member) -> Result<Node> {
    let mut report = Report::default();
    report.add_info(&member.call("INFO memory")?.text());
    match member.call("CONFIG GET *") {
        Ok(reply) => reply
            .list()
            .as_chunks::<2>()
            .0
            .iter()
            .for_each(|[name, value]| report.add_setting(&name.text(), &value.text())),
        Err(_) => report.refused.push("CONFIG GET"),
    }
    Ok(Node { address: member.to_string(), contact: Contact::Answered(Box::new(report)), ..Node::default() })
}
