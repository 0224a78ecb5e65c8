//! Prints which nodes have which value of each setting, user or library.

use crate::tools::Result;
use crate::tools::cluster::member::{Access, Member};
use crate::tools::cluster::print_json;
use crate::tools::cluster::roster::Roster;
use crate::tools::progress::{Progress, print};
use clap::ArgMatches;
use indexmap::{IndexMap, IndexSet};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

const MAX_LISTED: usize = 6;

/// A value. Its secrets are shown only as numbers, which are equal where the secrets are.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Item {
    pub text: String,
    pub secrets: BTreeSet<String>,
}

/// What a report lists.
#[derive(Clone, Copy, PartialEq)]
pub enum Listing {
    All,
    /// The items that differ, or that some nodes lack.
    Differences,
    /// The items that differ between the nodes that have them.
    Conflicts,
}

pub fn list(nodes: &[&str]) -> String {
    match nodes.split_at(nodes.len().min(MAX_LISTED)) {
        (all, []) => all.join(" "),
        (first, rest) => format!("{} and {} more", first.join(" "), rest.len()),
    }
}

/// Prints the report. Fails if a node could not be read, or if differences were asked for and found.
pub fn run(
    options: &ArgMatches,
    access: &Access,
    listing: Listing,
    read: impl Fn(&Member) -> Result<BTreeMap<String, Item>> + Sync,
) -> Result {
    run_on(Roster::connect(&access.entry(options)?)?, options, listing, read)
}

/// Like [`run`], for some of the nodes.
pub fn run_on(
    mut roster: Roster,
    options: &ArgMatches,
    listing: Listing,
    read: impl Fn(&Member) -> Result<BTreeMap<String, Item>> + Sync,
) -> Result {
    Progress::redirect_to_stderr();
    roster.warn_about_replicas("are not read. Run the command on each")?;
    let all = roster.each(read)?;
    let (nodes, mut secrets, mut items) =
        (Vec::from_iter(roster.members().iter().map(Member::to_string)), IndexSet::new(), Vec::new());
    for name in BTreeSet::from_iter(all.iter().flat_map(BTreeMap::keys)) {
        let mut groups = IndexMap::<Option<&Item>, Vec<&str>>::new();
        nodes.iter().zip(&all).for_each(|(node, own)| groups.entry(own.get(name)).or_default().push(node));
        groups.retain(|item, _| item.is_some() || listing != Listing::Conflicts);
        groups.sort_by(|_, one, _, other| other.len().cmp(&one.len()));
        let mut show = |item: &Item| {
            let labels =
                item.secrets.iter().map(|secret| format!("<secret {}>", secrets.insert_full(secret.clone()).0 + 1));
            Vec::from_iter(labels.chain((!item.text.is_empty()).then(|| item.text.clone()))).join(" ")
        };
        if listing == Listing::All || groups.len() > 1 {
            items.push((name, Vec::from_iter(groups.into_iter().map(|(item, nodes)| (item.map(&mut show), nodes)))));
        }
    }
    if options.get_flag("json") {
        let group = |(value, nodes): &(Option<String>, Vec<&str>)| json!({ "value": value, "nodes": nodes });
        let items = items
            .iter()
            .map(|(name, groups)| json!({ "name": name, "values": Vec::from_iter(groups.iter().map(group)) }));
        print_json(&json!({ "items": Vec::from_iter(items), "failed": roster.failures_as_json() }))?;
    } else if items.is_empty() {
        print(format!(
            "{} on {} nodes",
            if listing == Listing::All { "found nothing" } else { "no differences" },
            nodes.len()
        ));
    } else {
        for (name, groups) in &items {
            print(name);
            for (value, own) in groups {
                let value = value.as_deref().map_or("(missing)", |text| if text.is_empty() { "(empty)" } else { text });
                print(format!(
                    "  {value:<20}  on {}",
                    if own.len() == nodes.len() { format!("all {} nodes", own.len()) } else { list(own) }
                ));
            }
        }
    }
    roster.finish("these nodes were not read")?;
    if listing == Listing::All || items.is_empty() { Ok(()) } else { Err("the nodes differ".into()) }
}
