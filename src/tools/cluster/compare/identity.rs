//! Finds out which data an address stands for. A proxy port covers more than its node, and a core port can cover less.

use crate::node::simple_client::Reply;
use crate::tools::Result;
use crate::tools::cluster::member::{Member, Row};
use crate::tools::cluster::router::Router;
use std::collections::BTreeMap;

/// Returns `node`, or a connection to its main port if SCAN might cover only one core.
pub fn whole_node(node: &Member) -> Result<Member> {
    let may_be_partial =
        node.is_cluster() && node.info()?.is_coreslot() && node.setting("core-port-shards").as_deref() != Some("no");
    match may_be_partial.then(|| main_address(node)).flatten() {
        Some(address) => node.access().unidentified(&address),
        None => Ok(node.clone()),
    }
}

/// Returns the address of the main port if `node` is connected to a port that it advertises, as opposed to a forwarded one.
fn main_address(node: &Member) -> Option<String> {
    let (address, myself) = (node.to_string(), node.rows().ok()?.into_iter().find(|row| row.is("myself"))?);
    let ((host, port), (_, main_port)) = (address.rsplit_once(':')?, myself.address.rsplit_once(':')?);
    let (port, ranges) = (Reply::Number(port.parse().ok()?), node.call("CLUSTER SLOTS").ok()?);
    let is_this = |owner: &Reply| matches!(owner.list(), [_, at, id, ..] if *at == port && id.text() == myself.id);
    ranges.list().iter().filter_map(|range| range.list().get(2)).any(is_this).then(|| format!("{host}:{main_port}"))
}

/// Fails if one process serves both sides, under any of its addresses or through a proxy port.
pub fn check_distinct([original, copy]: &[Router; 2]) -> Result {
    let identity =
        |node: &Member| node.field("INFO server", "run_id").map(|id| if id.is_empty() { node.to_string() } else { id });
    let originals = original.primaries().iter().map(|node| Ok((identity(node)?, node)));
    let originals = originals.collect::<Result<BTreeMap<_, _>>>()?;
    for node in copy.primaries() {
        if let Some(same) = originals.get(&identity(node)?) {
            return Err(format!("{same} and {node} are the same server: name an original and its copy"));
        }
    }
    let [one, other] = [original, copy].map(|side| &side.primaries()[0]);
    if one.is_cluster() && other.is_cluster() {
        return Ok(());
    }
    let [ours, theirs] = [one, other].map(|node| serving_nodes(node).unwrap_or_default());
    // A cluster that was started from copied files has the same IDs, but other addresses.
    match ours.iter().any(|row| theirs.iter().any(|it| it.id == row.id && it.address == row.address)) {
        true => Err(format!("{one} and {other} serve the same cluster: name an original and its copy")),
        false => Ok(()),
    }
}

/// Returns the cluster nodes whose keys `node` serves. Fails on a standalone coreslot server, or without permission.
fn serving_nodes(node: &Member) -> Result<Vec<Row>> {
    if node.is_cluster() {
        return Ok(node.rows()?.into_iter().filter(|row| row.is("myself")).collect());
    }
    if !node.info()?.is_coreslot() {
        return Ok(Vec::new());
    }
    let direct = node.clone();
    direct.call("CLIENT ROUTE direct")?;
    Ok(direct.rows()?.into_iter().filter(|row| !row.slots.is_empty()).collect())
}
