//! Keeps a replica behind its primary for a whole scenario.

use super::fault::{self, Links};
use super::machines::{self, SMALL_SOCKET_BUFFER};
use super::setup::{Lag, Tag, deployment, host_of};
use super::{claims, recovery, writers};
use crate::kernel::network::SlowLink;
use crate::kernel::{self, MS, SECOND};
use crate::nodes::client::{Client, Lost, args};
use crate::nodes::fleet::{Node, PORT};
use crate::nodes::round::spawn;

/// The size of each write that makes a backlog.
const BURST: usize = 2 * SMALL_SOCKET_BUFFER;
const BYTES_PER_SECOND: u64 = 32 << 10;

/// Returns how much longer than usual a write can take to reach a healthy replica.
pub fn of(node: Node) -> u64 {
    match deployment().setup.lag {
        Some(Lag::Latency(lagging)) if lagging == node => fault::DELAY,
        Some(Lag::Backlog(lagging)) if lagging == node => BURST as u64 * SECOND / BYTES_PER_SECOND + 100 * MS,
        _ => 0,
    }
}

pub fn start() {
    match deployment().setup.lag {
        Some(Lag::Latency(node)) => {
            let mut rules = Links::Streams.rules(node);
            rules.retain(|rule| rule.to == host_of(node));
            fault::delay(&rules);
        }
        Some(Lag::Backlog(node)) => {
            let link = |from| SlowLink {
                from: host_of(from),
                to: host_of(node),
                port: PORT,
                bytes_per_second: BYTES_PER_SECOND,
            };
            kernel::with(|kernel| kernel.network.set_slow_links(deployment().nodes().map(link).collect()));
            spawn("backlog".into(), move || {
                while writers::are_running() {
                    if send_bursts(node).is_err() {
                        kernel::sleep(200 * MS);
                    }
                }
            });
        }
        None => {}
    }
}

/// Sends the next burst whenever all replicas have received the last, so that the backlog does not grow.
fn send_bursts(replica: Node) -> Result<(), Lost> {
    let primary = claims::owner(Tag::Resident).filter(|it| *it != replica && machines::is_up(*it));
    let mut client = Client::connect(machines::address(primary.ok_or(Lost::Closed)?))?.quiet();
    let key = format!("{{{}}}backlog", Tag::Resident.text());
    let set = format!("SET {key} {}", "x".repeat(BURST));
    while writers::are_running() {
        if !claims::role(replica).is_in_shard_of(Tag::Resident) {
            return Err(Lost::Closed);
        }
        let burst = ["MULTI", &set, &format!("DEL {key}"), "EXEC"].map(args);
        client.send(&burst)?;
        for _ in burst {
            if client.read(SECOND)?.is_error() {
                return Err(Lost::Closed);
            }
        }
        loop {
            let replicas = recovery::shard(Tag::Resident).len().saturating_sub(1);
            let reply = client.run(&format!("WAIT {replicas} 2000"))?;
            if reply.text().parse::<usize>().or(Err(Lost::Closed))? >= replicas {
                break;
            }
        }
        kernel::sleep(50 * MS);
    }
    Ok(())
}
