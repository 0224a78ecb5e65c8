//! A connection to one node of a Redis, Valkey or coreslot cluster, or of a group.

use super::Result;
use crate::node::simple_client::{Reply, SimpleClient};
use crate::tools::access::describe;
use crate::tools::guard::Permit;
use crate::tools::progress::{POLL_INTERVAL, Progress, size, wait_until, wait_while};

use crate::base::lock::lock;
pub(super) use crate::node::nodes_reply::Row;
use crate::node::placement::Place;
use crate::slot::set::SlotSet;
pub(super) use crate::tools::access::Access;
use clap::ArgMatches;
use std::fmt;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const LOADING_TIMEOUT: Duration = Duration::from_secs(3600);
const KEYS_PER_SCAN: usize = 200;
/// Makes a member of a group show it as a cluster of one shard, and keep the connection open when its role changes.
const SHOW_GROUP: &str = "CLIENT ROUTE direct";
/// The commands that can destroy a copy of the data. Only [`Member::call_permitted`] sends them.
const DESTRUCTIVE: [&str; 9] = [
    "CLUSTER RESET",
    "CLUSTER FORGET",
    "CLUSTER REPLICATE",
    "CLUSTER FAILOVER",
    "CLUSTER MIGRATESLOTS",
    "CLUSTER DELSLOTS",
    "CLUSTER VOTERS REMOVE",
    "FLUSH",
    "SHUTDOWN",
];

pub type Request = Vec<Vec<u8>>;

/// Splits a command at its spaces.
pub fn request(line: &str) -> Request {
    line.split_whitespace().map(Into::into).collect()
}

/// Builds a request from `command`, a binary-safe key, and the space-separated arguments in `rest`.
pub fn keyed(command: &str, key: &[u8], rest: &str) -> Request {
    [request(command), vec![key.to_vec()], request(rest)].concat()
}

impl Access {
    /// Connects to the nodes listed in the command-line argument `name`.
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

    /// Connects to a cluster node.
    pub fn member(&self, address: &str) -> Result<Member> {
        let member = self.server(address)?;
        if !member.is_cluster {
            return Err(format!(
                "{address} is not a cluster node: start it with cluster-enabled yes. A member of a group needs \
                 group-name instead, which Redis, Valkey and coreslot 0.4 lack"
            ));
        }
        Ok(member)
    }

    /// Connects to a cluster node or a standalone server.
    pub fn server(&self, address: &str) -> Result<Member> {
        let member = self.unidentified(address)?;
        Ok(if member.is_cluster { Member { id: member.call("CLUSTER MYID")?.text(), ..member } } else { member })
    }

    /// Connects to the cluster node or standalone server on the command line. Rejects a proxy port, which only looks standalone.
    pub fn entry(&self, options: &ArgMatches) -> Result<Member> {
        let member = self.server(&super::value::<String>(options, "cluster"))?;
        if !member.is_cluster && member.info()?.is_coreslot() {
            let direct = member.clone();
            if let Err(error) = direct.call("CLIENT ROUTE direct")
                && error.contains("NOPERM")
            {
                return Err(error);
            }
            if direct.field("INFO cluster", "cluster_enabled")? == "1" {
                return Err(format!("{member} is a proxy port: use the node's main port"));
            }
        }
        Ok(member)
    }

    /// Like `server`, but leaves the node ID empty, so that the user needs no permission for CLUSTER.
    pub fn unidentified(&self, address: &str) -> Result<Member> {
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
            is_cluster: false,
            is_group: false,
            connection: Mutex::new(Some(Connection { client, db: 0 })),
        };
        if member.field("INFO cluster", "cluster_enabled")? == "1" {
            return Ok(Member { is_cluster: true, ..member });
        }
        if member.field("INFO replication", "group_name")?.is_empty() {
            return Ok(member);
        }
        member.call(SHOW_GROUP)?;
        Ok(Member { is_cluster: true, is_group: true, ..member })
    }
}

/// The text of INFO or CLUSTER INFO.
pub struct Info(String);

impl Info {
    /// Returns the value of a field, or an empty string if it is missing.
    pub fn text(&self, name: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
    }

    /// Returns the value of a numeric field, or 0 if it is missing.
    pub fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// Returns the databases in use, with their key counts.
    pub fn databases(&self) -> impl Iterator<Item = (u32, u64)> {
        self.0.lines().filter_map(|line| {
            let (db, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            db.parse().ok().zip(rest.split(',').next()?.parse().ok().filter(|keys| *keys > 0))
        })
    }

    /// Returns the number of keys without a TTL in a database.
    pub fn permanent_keys(&self, db: u32) -> u64 {
        let count = |name| {
            self.text(&format!("db{db}")).split(',').find_map(|it| it.strip_prefix(name)?.parse().ok()).unwrap_or(0)
        };
        u64::saturating_sub(count("keys="), count("expires="))
    }

    pub fn keys(&self) -> u64 {
        self.databases().map(|(_, keys)| keys).sum()
    }

    /// Returns whether any hash has fields with a TTL.
    pub fn has_field_ttls(&self) -> bool {
        let counts = self.0.lines().filter(|line| line.starts_with("db")).flat_map(|line| line.split(','));
        counts
            .filter_map(|count| count.split_once('='))
            .any(|(name, count)| ["subexpiry", "keys_with_volatile_items"].contains(&name) && count != "0")
    }

    /// Returns the major and minor version of Redis that the server is, or is compatible with.
    pub fn version(&self) -> (u32, u32) {
        let mut parts = self.text("redis_version").split('.').map(|part| part.parse().unwrap_or(0));
        (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
    }

    pub fn is_coreslot(&self) -> bool {
        !self.text("coreslot_version").is_empty()
    }

    pub fn is_valkey(&self) -> bool {
        !self.is_coreslot() && !self.text("valkey_version").is_empty()
    }
}

impl From<Reply> for Info {
    fn from(reply: Reply) -> Info {
        Info(reply.text())
    }
}

pub struct Member {
    pub id: String,
    pub ip: IpAddr,
    port: u16,
    address: String,
    access: Access,
    /// Also true for a member of a group.
    is_cluster: bool,
    is_group: bool,
    /// The cached connection. It is `None` after an error, and the next command reconnects.
    connection: Mutex<Option<Connection>>,
}

struct Connection {
    client: SimpleClient,
    db: u32,
}

/// A clone opens its own connection.
impl Clone for Member {
    fn clone(&self) -> Member {
        let (id, address, access) = (self.id.clone(), self.address.clone(), self.access.clone());
        Member { id, address, access, connection: Mutex::default(), ..*self }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

impl Member {
    pub fn is_cluster(&self) -> bool {
        self.is_cluster
    }

    pub fn is_group(&self) -> bool {
        self.is_group
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Returns this node with other connection options, such as a longer timeout.
    pub fn with_access(self, access: &Access) -> Member {
        Member { access: access.clone(), connection: Mutex::default(), ..self }
    }

    /// Opens another connection.
    pub fn connect(&self) -> Result<SimpleClient> {
        let mut client = self.access.connect(&self.address)?;
        if self.is_group {
            client.pipeline(&[request(SHOW_GROUP)]).map_err(|error| format!("{self}: {}", describe(error)))?;
        }
        Ok(client)
    }

    /// Makes the next command log in again.
    pub fn disconnect(&self) {
        *lock(&self.connection) = None;
    }

    /// Runs `work` on the cached connection, with database `db` selected. An error closes the connection.
    pub fn with_client<T>(&self, db: u32, work: impl FnOnce(&mut SimpleClient) -> std::io::Result<T>) -> Result<T> {
        let (mut cached, explain) = (lock(&self.connection), |error| format!("{self}: {}", describe(error)));
        let Connection { mut client, db: selected } = match cached.take() {
            Some(connection) => connection,
            None => Connection { client: self.connect()?, db: 0 },
        };
        if selected != db
            && let Reply::Error(error) = client.ask(&[b"SELECT", db.to_string().as_bytes()]).map_err(explain)?
        {
            return Err(format!(
                "{self} has no database {db} ({error}): start it with {} {}",
                if self.is_cluster && !self.is_group { "cluster-databases" } else { "databases" },
                u64::from(db) + 1
            ));
        }
        let result = work(&mut client).map_err(explain)?;
        *cached = Some(Connection { client, db });
        Ok(result)
    }

    /// Runs a pipeline in `db`, returning error replies as values. Reconnects and retries once, because a node can close its
    /// connections when its role changes.
    pub fn pipeline_in(&self, db: u32, commands: &[Request]) -> Result<Vec<Reply>> {
        let attempt = || self.with_client(db, |client| client.pipeline(commands));
        attempt().or_else(|_| attempt())
    }

    pub fn pipeline(&self, commands: &[Request]) -> Result<Vec<Reply>> {
        self.pipeline_in(0, commands)
    }

    /// Visits the keys of a database in batches. As with SCAN, a key may be visited more than once.
    pub fn scan(&self, db: u32, mut visit: impl FnMut(Vec<&[u8]>) -> Result) -> Result {
        let mut cursor = "0".to_owned();
        loop {
            let reply = self.pipeline_in(db, &[request(&format!("SCAN {cursor} COUNT {KEYS_PER_SCAN}"))])?.remove(0);
            let [next, keys] = reply.list() else { return Err(format!("SCAN failed on {self}: {reply:?}")) };
            visit(keys.list().iter().map(Reply::bytes).collect())?;
            cursor = next.text();
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    pub fn info(&self) -> Result<Info> {
        self.call("INFO").map(Info::from)
    }

    /// Returns a setting, unless the server lacks it or forbids CONFIG.
    pub fn setting(&self, name: &str) -> Option<String> {
        self.call(&format!("CONFIG GET {name}")).ok()?.field(name).map(Reply::text)
    }

    pub fn place(&self) -> Result<Place> {
        let info = self.info()?;
        let machine =
            Some(info.text("machine")).filter(|name| !name.is_empty()).map_or(self.ip.to_string(), Into::into);
        Ok(Place { zone: info.text("availability_zone").into(), machine })
    }

    /// Returns the code of each function library, by name.
    pub fn libraries(&self) -> Result<std::collections::BTreeMap<String, Vec<u8>>> {
        let parse = |it: &Reply| Some((it.field("library_name")?.text(), it.field("library_code")?.bytes().to_vec()));
        match self.call("FUNCTION LIST WITHCODE") {
            Err(error) if error.contains("unknown command") => Ok(Default::default()),
            reply => Ok(reply?.list().iter().filter_map(parse).collect()),
        }
    }

    /// Loads a function library. An existing library of the same name is kept unless `replaces` is set.
    pub fn load_library(&self, code: &[u8], replaces: bool) -> Result {
        let command = [request(if replaces { "FUNCTION LOAD REPLACE" } else { "FUNCTION LOAD" }), vec![code.to_vec()]];
        match self.pipeline(&[command.concat()])?.remove(0) {
            Reply::Error(error) if error.starts_with("ERR Library") && error.ends_with("already exists") => Ok(()),
            Reply::Error(error) => Err(format!("FUNCTION LOAD failed on {self}: {error}")),
            _ => Ok(()),
        }
    }

    /// Executes a command, waiting while the node loads its data.
    pub fn call(&self, line: &str) -> Result<Reply> {
        assert!(!DESTRUCTIVE.iter().any(|command| line.starts_with(command)), "{line} needs a permit");
        self.send(line)
    }

    /// Like `call`, for a destructive command.
    pub fn call_permitted(&self, _: &Permit, line: &str) -> Result {
        self.send(line).map(drop)
    }

    fn send(&self, line: &str) -> Result<Reply> {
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
        Ok(Info::from(self.call(command)?).text(name).into())
    }

    pub fn is_cluster_ok(&self) -> Result<bool> {
        Ok(self.field("CLUSTER INFO", "cluster_state")? == "ok")
    }

    pub fn has_keys(&self) -> Result<bool> {
        Ok(self.call("INFO keyspace")?.text().contains("keys="))
    }

    /// Describes a node that was expected to be unused. It may be in production, so erasing its keys is never suggested.
    pub fn describe_use(&self) -> Result<String> {
        let (info, slots, peers) = (self.info()?, self.myself()?.slots.len(), self.rows()?.len().saturating_sub(1));
        let remedy = match info.keys() {
            0 => "If its cluster is unused, run CLUSTER RESET HARD on it",
            _ => "A new node must start with an empty data directory",
        };
        Ok(format!(
            "{} keys, {slots} slots and {peers} peers. Check the addresses and their order. {remedy}",
            info.keys()
        ))
    }

    /// Returns this node's CLUSTER NODES entries, except those without an address.
    pub fn rows(&self) -> Result<Vec<Row>> {
        Ok(self.all_rows()?.into_iter().filter(|row| !row.is("noaddr")).collect())
    }

    pub fn all_rows(&self) -> Result<Vec<Row>> {
        let host = self.ip.to_string();
        let parse =
            |line| Row::parse(line, &host).ok_or_else(|| format!("{self} sent an invalid CLUSTER NODES line: {line}"));
        self.call("CLUSTER NODES")?.text().lines().map(parse).collect()
    }

    pub fn row_of(&self, id: &str) -> Result<Option<Row>> {
        Ok(self.rows()?.into_iter().find(|row| row.id == id))
    }

    pub fn myself(&self) -> Result<Row> {
        self.row_of(&self.id)?.ok_or_else(|| format!("{self} has changed its node ID: run the command again"))
    }

    pub fn meet(&self, other: &Member) -> Result {
        if self.row_of(&other.id)?.is_none() {
            self.call(&format!("CLUSTER MEET {} {} {}", other.ip, other.port, other.myself()?.bus_port()))?;
        }
        Ok(())
    }

    pub fn add_slots(&self, slots: &SlotSet) -> Result {
        self.change_slots("ADDSLOTS", slots)
    }

    pub fn delete_slots(&self, _: &Permit, slots: &SlotSet) -> Result {
        self.change_slots("DELSLOTS", slots)
    }

    /// Uses the range form of the `subcommand`, except with Redis 6.2.
    fn change_slots(&self, subcommand: &str, slots: &SlotSet) -> Result {
        if self.info()?.version() >= (7, 0) {
            return self.send(&format!("CLUSTER {subcommand}RANGE {}", slots.to_string().replace('-', " "))).map(drop);
        }
        let list = String::from_iter(slots.iter().map(|slot| format!(" {}", slot.number())));
        self.send(&format!("CLUSTER {subcommand}{list}")).map(drop).map_err(|error| error.replace(&list, ""))
    }

    /// Waits until a replica has its primary's data.
    pub fn wait_for_sync(&self) -> Result {
        wait_while(|| self.sync_status())
    }

    /// Returns the progress of a replica that does not have its primary's data yet.
    pub fn sync_status(&self) -> Result<Option<String>> {
        let (info, own) = (self.info()?, self.myself()?);
        if own.primary.is_none() || own.is_witness() || info.text("master_link_status") == "up" {
            return Ok(None);
        }
        Ok(Some(match ["master_sync_read_bytes", "loading_loaded_bytes"].map(|name| info.number(name)) {
            [0, 0] => format!("waiting for {self} to sync; if it stalls, check its log"),
            [received, loaded] => format!("{self} has received {} and loaded {}", size(received), size(loaded)),
        }))
    }
}

/// Waits until all members know each other and report `cluster_state:ok`.
pub fn wait_for_membership(members: &[&Member]) -> Result {
    members.iter().try_for_each(|member| {
        wait_until(
            &format!("{member} knows all nodes and reports cluster_state:ok; the cluster bus ports must be reachable"),
            || {
                let rows = member.rows()?;
                Ok(members.iter().all(|other| rows.iter().any(|row| row.id == other.id)) && member.is_cluster_ok()?)
            },
        )
    })
}
