//! A connection to one node of a Redis, Valkey or coreslot cluster.

use super::Result;
use super::progress::{POLL_INTERVAL, Progress, wait_until, wait_while};
use crate::node::simple_client::{Reply, SimpleClient};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
pub(super) use crate::tools::access::Access;
use clap::ArgMatches;
use std::cell::RefCell;
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};

const LOADING_TIMEOUT: Duration = Duration::from_secs(3600);

pub type Request = Vec<Vec<u8>>;

/// Splits a command at its spaces.
pub fn request(line: &str) -> Request {
    line.split_whitespace().map(Into::into).collect()
}

impl Access {
    /// Connects to the nodes that an option lists.
    pub fn members(&self, options: &ArgMatches, name: &str) -> Result<Vec<Member>> {
        let mut members: Vec<Member> = Vec::new();
        for address in options.get_many::<String>(name).into_iter().flatten() {
            let member = self.member(address)?;
            if let Some(same) = members.iter().find(|other| other.id == member.id) {
                return Err(format!("{same} and {member} are the same node: list it once"));
            }
            members.push(member);
        }
        Ok(members)
    }

    pub fn member(&self, address: &str) -> Result<Member> {
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let port = port.ok_or_else(|| format!("{address}: expected an address of the form host:port"))?;
        let client = self.connect(address)?;
        let ip = client.peer_ip().ok_or_else(|| format!("{address} closed the connection"))?;
        let member = Member {
            id: String::new(),
            ip,
            port,
            address: address.into(),
            access: self.clone(),
            client: client.into(),
        };
        if member.field("INFO cluster", "cluster_enabled")? != "1" {
            return Err(format!("{address} is not a cluster node: start it with cluster-enabled yes"));
        }
        Ok(Member { id: member.call("CLUSTER MYID")?.text(), ..member })
    }
}

/// A line of CLUSTER NODES.
pub struct Row {
    pub id: String,
    pub address: String,
    pub primary: Option<String>,
    pub epoch: u64,
    pub slots: SlotSet,
    bus_port: u16,
    flags: String,
    is_migrating: bool,
}

impl Row {
    fn parse(line: &str, own_ip: IpAddr) -> Option<Row> {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [id, address, flags, primary, _, _, epoch, _, ranges @ ..] = &columns[..] else { return None };
        let (address, bus_port) = address.split(',').next()?.split_once('@')?;
        let mut slots = SlotSet::default();
        for range in ranges.iter().filter(|range| !range.starts_with('[')) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            (first.parse().ok()?..=last.parse().ok()?).filter_map(Slot::new).for_each(|slot| _ = slots.insert(slot));
        }
        Some(Row {
            id: id.to_string(),
            address: if address.rfind(':') == Some(0) { format!("{own_ip}{address}") } else { address.into() },
            primary: (*primary != "-").then(|| primary.to_string()),
            epoch: epoch.parse().ok()?,
            slots,
            bus_port: bus_port.parse().ok()?,
            flags: flags.to_string(),
            is_migrating: ranges.iter().any(|range| range.starts_with('[')),
        })
    }

    pub fn is(&self, flag: &str) -> bool {
        self.flags.split(',').any(|own| own == flag)
    }

    /// Fails if the node is down or has an open slot.
    pub fn check(&self) -> Result {
        if self.is("fail") || self.is("fail?") {
            return Err(format!("{} is unreachable: repair it, or remove it with CLUSTER FORGET", self.address));
        }
        if self.is_migrating {
            return Err(format!("{} is migrating a slot: finish that first (redis-cli --cluster fix)", self.address));
        }
        Ok(())
    }
}

pub struct Member {
    pub id: String,
    pub ip: IpAddr,
    port: u16,
    address: String,
    access: Access,
    client: RefCell<SimpleClient>,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Member {
    /// Returns error replies as values. Reconnects once, because a role change can close the connection.
    pub fn pipeline(&self, commands: &[Request]) -> Result<Vec<Reply>> {
        let mut client = self.client.borrow_mut();
        client.pipeline(commands).or_else(|_| {
            *client = self.access.connect(&self.address)?;
            client.pipeline(commands).map_err(|error| format!("{self}: {error}"))
        })
    }

    /// Executes a command, waiting while the node loads its data.
    pub fn call(&self, line: &str) -> Result<Reply> {
        let (start, mut progress) = (Instant::now(), Progress::start());
        loop {
            match self.pipeline(&[request(line)])?.remove(0) {
                Reply::Error(error) if error.starts_with("LOADING") && start.elapsed() < LOADING_TIMEOUT => {
                    progress.report(&format!("{self} is loading its data"));
                    std::thread::sleep(POLL_INTERVAL);
                }
                Reply::Error(error) => return Err(format!("{line} failed on {self}: {error}")),
                reply => return Ok(reply),
            }
        }
    }

    /// Returns a field of INFO or CLUSTER INFO; empty if there is none.
    pub fn field(&self, command: &str, name: &str) -> Result<String> {
        let text = self.call(command)?.text();
        Ok(text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default().into())
    }

    pub fn is_cluster_ok(&self) -> Result<bool> {
        Ok(self.field("CLUSTER INFO", "cluster_state")? == "ok")
    }

    pub fn has_keys(&self) -> Result<bool> {
        Ok(self.call("INFO keyspace")?.text().contains("keys="))
    }

    /// Returns the nodes that it knows, except those without an address.
    pub fn rows(&self) -> Result<Vec<Row>> {
        let parse = |line| {
            Row::parse(line, self.ip).ok_or_else(|| format!("{self} sent an invalid CLUSTER NODES line: {line}"))
        };
        let text = self.call("CLUSTER NODES")?.text();
        let mut rows = text.lines().map(parse).collect::<Result<Vec<_>>>()?;
        rows.retain(|row| !row.is("noaddr"));
        Ok(rows)
    }

    pub fn row_of(&self, id: &str) -> Result<Option<Row>> {
        Ok(self.rows()?.into_iter().find(|row| row.id == id))
    }

    pub fn myself(&self) -> Result<Row> {
        self.row_of(&self.id)?.ok_or_else(|| format!("{self} has changed its node ID: run the command again"))
    }

    pub fn meet(&self, other: &Member) -> Result {
        if self.row_of(&other.id)?.is_none() {
            self.call(&format!("CLUSTER MEET {} {} {}", other.ip, other.port, other.myself()?.bus_port))?;
        }
        Ok(())
    }

    /// Makes it a replica of that node, unless it is that node or its replica.
    pub fn replicate(&self, primary: &str) -> Result {
        if self.id != primary && self.myself()?.primary.as_deref() != Some(primary) {
            self.call(&format!("CLUSTER REPLICATE {primary}"))?;
        }
        Ok(())
    }

    /// Waits until a replica has its primary's data.
    pub fn wait_for_sync(&self) -> Result {
        wait_while(|| {
            if self.myself()?.primary.is_none() || self.field("INFO replication", "master_link_status")? == "up" {
                return Ok(None);
            }
            Ok(Some(match self.field("INFO replication", "master_sync_read_bytes")?.parse::<u64>() {
                Ok(bytes @ 1..) => format!("{self} has received {} MiB", bytes >> 20),
                _ => format!("waiting for {self} to sync; if it does not, check its log and masterauth"),
            }))
        })
    }
}

/// Waits until all members know each other and serve.
pub fn wait_for_membership(members: &[&Member]) -> Result {
    members.iter().try_for_each(|member| {
        wait_until(&format!("{member} knows all nodes and serves; the cluster bus ports must be reachable"), || {
            let rows = member.rows()?;
            Ok(members.iter().all(|other| rows.iter().any(|row| row.id == other.id)) && member.is_cluster_ok()?)
        })
    })
}
