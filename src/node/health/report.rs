//! The input of the health rules, parsed from the replies of coreslot, Redis or Valkey nodes. It holds no passwords.

use crate::nodes_reply::Row;
use crate::placement::Place;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The settings that should be equal on all nodes, because clients would notice a difference after a redirect or a failover.
const SHARED_SETTINGS: [&str; 24] = [
    "ack-policy",
    "appendfsync",
    "appendonly",
    "bf-error-rate",
    "bf-expansion-factor",
    "bf-initial-size",
    "cluster-allow-reads-when-down",
    "cluster-confine-scripts",
    "cluster-databases",
    "cluster-lease-time",
    "cluster-node-timeout",
    "cluster-preferred-endpoint-type",
    "cluster-require-full-coverage",
    "masteruser",
    "maxmemory-policy",
    "min-replicas-max-lag",
    "min-replicas-to-write",
    "notify-keyspace-events",
    "proto-max-bulk-len",
    "read-policy",
    "save",
    "search-default-dialect",
    "tls-cluster",
    "tls-replication",
];

/// Those that matter on a node without data.
const WITNESS_SETTINGS: [&str; 3] = ["cluster-lease-time", "cluster-node-timeout", "tls-cluster"];

/// A node as listed by CLUSTER NODES, together with its own report. For a standalone node, only `address` and `contact` are set.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// The node ID.
    pub id: String,
    /// `host:port`, or the node ID if the address is unknown.
    pub address: String,
    /// The node's flags in CLUSTER NODES, such as `myself` or `fail`.
    pub flags: Vec<String>,
    /// The ID of the node's primary, if the node is a replica.
    pub primary: Option<String>,
    /// The slots that the node owns.
    pub slots: SlotSet,
    /// The node's availability zone according to gossip.
    pub announced_zone: String,
    /// The result of querying the node.
    pub contact: Contact,
}

/// The result of querying a node.
#[derive(Clone, Debug, Default)]
pub enum Contact {
    /// The node was not queried.
    #[default]
    None,
    /// The node sent no report, for this reason.
    Failed(String),
    /// The node sent this report.
    Answered(Box<Report>),
}

impl Node {
    /// Parses the CLUSTER NODES reply of the node at `source`. The nodes are sorted by their shard's first slot, with each
    /// primary before its replicas.
    pub fn parse_all(text: &str, source: &str) -> Vec<Node> {
        let mut nodes = Vec::from_iter(text.lines().filter_map(|line| Node::parse(line, source)));
        let first_slot = |node: &Node| Some((node.id.clone(), node.slots.iter().next()?.number()));
        let first_slots = BTreeMap::from_iter(nodes.iter().filter_map(first_slot));
        nodes.sort_by_cached_key(|node| {
            let first = first_slots.get(node.primary.as_ref().unwrap_or(&node.id));
            (first.is_none(), first, node.primary.is_some(), node.address.clone())
        });
        nodes
    }

    fn parse(line: &str, source: &str) -> Option<Node> {
        let row = Row::parse(line, "")?;
        let address = match row.address.rsplit_once(':')? {
            // A node does not know its own host until it meets a peer, so use the host through which it was reached.
            ("", port) if row.is("myself") => format!("{}:{port}", source.rsplit_once(':')?.0),
            ("", _) => row.id.clone(),
            (host, port) if host.contains(':') => format!("[{host}]:{port}"),
            (host, port) => format!("{host}:{port}"),
        };
        Some(Node {
            flags: row.flags().map(Into::into).collect(),
            id: row.id,
            address,
            primary: row.primary,
            slots: row.slots,
            ..Node::default()
        })
    }

    /// Returns whether the node has `flag` in CLUSTER NODES.
    pub fn is(&self, flag: &str) -> bool {
        self.flags.iter().any(|own| own == flag)
    }

    /// Returns whether CLUSTER NODES flags the node as unreachable.
    pub(super) fn is_suspected(&self) -> bool {
        ["fail", "fail?", "noaddr"].iter().any(|flag| self.is(flag))
    }

    /// Returns whether the node is flagged as unreachable and has sent no report. A suggested fix may advise abandoning a node
    /// only in this case.
    pub(super) fn is_down(&self) -> bool {
        self.is_suspected() && self.report().is_none()
    }

    /// Returns the node's report, if it answered.
    pub fn report(&self) -> Option<&Report> {
        if let Contact::Answered(report) = &self.contact { Some(report) } else { None }
    }

    pub(super) fn host_and_port(&self) -> (&str, &str) {
        let (host, port) = self.address.rsplit_once(':').unwrap_or((&self.address, ""));
        (host.trim_matches(['[', ']']), port)
    }

    /// Returns the node's zone and machine. The machine name is empty if the node has sent no report.
    pub fn place(&self) -> Place {
        let Some(Report { info, .. }) = self.report() else {
            return Place { zone: self.announced_zone.clone(), machine: String::new() };
        };
        let machine = Some(info.text("machine")).filter(|name| !name.is_empty()).unwrap_or(self.host_and_port().0);
        // Prefer the gossiped zone. Gossip replaces special characters, so the name from INFO might not equal the gossiped name
        // of a peer in the same zone.
        let zone = if self.announced_zone.is_empty() { info.text("availability_zone") } else { &self.announced_zone };
        Place { zone: zone.into(), machine: machine.into() }
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// INFO fields by name. A missing field reads as an empty string or zero.
#[derive(Clone, Debug, Default)]
pub struct Fields(BTreeMap<String, String>);

impl Fields {
    fn extend<'a>(&mut self, items: impl Iterator<Item = &'a str>, separator: char) {
        let pairs = items.filter_map(|item| item.split_once(separator));
        self.0.extend(pairs.map(|(name, value)| (name.into(), value.into())));
    }

    /// Returns the value of field `name`.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns the value of field `name` as a number.
    pub fn number(&self, name: &str) -> f64 {
        self.text(name).parse().unwrap_or_default()
    }

    /// Parses each field whose name is `prefix` followed by a number. For example, `db` matches `db0:keys=1,expires=0`.
    pub fn series(&self, prefix: &str) -> impl Iterator<Item = Fields> {
        self.0.iter().filter_map(move |(name, line)| {
            name.strip_prefix(prefix)?.parse::<u32>().ok()?;
            let mut fields = Fields::default();
            fields.extend(line.split(','), '=');
            Some(fields)
        })
    }

    /// Joins the fields `ip` and `port`.
    pub(super) fn address(&self) -> String {
        let (ip, port) = (self.text("ip"), self.text("port"));
        if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }
    }

    /// Sums the field `name` over a [`series`](Fields::series).
    pub fn sum(&self, prefix: &str, name: &str) -> f64 {
        self.series(prefix).fold(0.0, |sum, fields| sum + fields.number(name))
    }
}

/// What one node reports about itself.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The fields of INFO and CLUSTER INFO.
    pub info: Fields,
    /// The commands that the node answered with an error.
    pub refused: Vec<&'static str>,
    pub(super) id: Option<String>,
    pub(super) open_slots: Vec<u16>,
    /// A digest of the node's view of slot ownership. Keeping every node's full view would take memory quadratic in the number of
    /// nodes.
    pub(super) owners: Option<u64>,
    pub(super) settings: BTreeMap<&'static str, String>,
    pub(super) has_masterauth: Option<bool>,
    /// A digest of `group-secret`.
    pub(super) bus_key: Option<u64>,
    pub(super) users: Option<BTreeMap<String, User>>,
    /// A digest of the code of each function library.
    pub(super) libraries: Option<BTreeMap<String, u64>>,
    /// The names of the search indexes, in order.
    pub(super) indexes: Option<Vec<String>>,
}

/// Digests of an ACL user's rules.
#[derive(Clone, Copy, Debug)]
pub(super) struct User {
    /// Flags, passwords, keys and channels.
    pub access: u64,
    /// Commands and selectors. Comparable only within a server version, because versions print the same permissions differently.
    pub commands: u64,
}

impl Report {
    /// Returns the addresses of the connected replicas.
    #[doc(hidden)]
    pub fn replicas(&self) -> Vec<String> {
        self.info.series("slave").map(|replica| replica.address()).collect()
    }

    /// Adds the reply to INFO or CLUSTER INFO.
    pub fn add_info(&mut self, text: &str) {
        self.info.extend(text.lines(), ':');
    }

    /// Adds the reply to CLUSTER NODES.
    pub fn add_view(&mut self, text: &str) {
        let mut owners = BTreeSet::new();
        for row in text.lines().filter_map(|line| Row::parse(line, "")) {
            if row.is("myself") {
                self.id = Some(row.id.clone());
                self.open_slots = row.open.iter().map(Slot::number).collect();
            }
            if !row.slots.is_empty() {
                owners.insert((row.id, row.slots.to_string()));
            }
        }
        self.owners = Some(digest(owners));
    }

    /// Adds one pair of the reply to CONFIG GET, if a rule needs it.
    #[doc(hidden)]
    pub fn add_setting(&mut self, name: &str, value: &str) {
        if name == "group-secret" && self.is_in_group() {
            self.bus_key = Some(digest(value));
        }
        if !self.has_data() && !WITNESS_SETTINGS.contains(&name) {
            return;
        }
        if name == "databases" && self.is_in_group() {
            self.settings.insert("databases", value.into());
        } else if name == "masterauth" {
            self.has_masterauth = Some(!value.is_empty());
        } else if let Some(name) = SHARED_SETTINGS.into_iter().find(|shared| *shared == name) {
            let value = match name {
                // Servers print these flags in different orders, and this number with different precisions.
                "notify-keyspace-events" => BTreeSet::from_iter(value.chars()).into_iter().collect(),
                "bf-error-rate" => value.parse().map_or(value.into(), |rate: f64| rate.to_string()),
                _ => value.into(),
            };
            self.settings.insert(name, value);
        }
    }

    /// Adds one line of the reply to ACL LIST.
    pub(super) fn add_user(&mut self, line: &str) {
        // Default rules that are ignored, because only some servers print them.
        const IMPLIED: [&str; 3] = ["sanitize-payload", "resetchannels", "alldbs"];
        let Some((name, rules)) = line.strip_prefix("user ").and_then(|rest| rest.split_once(' ')) else { return };
        // Collect the rules in sets, because Redis 7.0 lists commands in an order that differs between processes.
        let (mut access, mut commands) = (BTreeSet::new(), BTreeSet::new());
        for (selector, rules) in rules.split(" (").enumerate() {
            let rules = rules.strip_suffix(')').filter(|_| selector > 0).unwrap_or(rules);
            for rule in rules.split(' ').filter(|rule| !IMPLIED.contains(rule)) {
                let set = if selector > 0 || rule.starts_with(['+', '-']) { &mut commands } else { &mut access };
                set.insert((selector, rule));
            }
        }
        let user = User { access: digest(access), commands: digest(commands) };
        self.users.get_or_insert_default().insert(name.into(), user);
    }

    /// Sets the name and code of all function libraries.
    pub(super) fn set_libraries<'a>(&mut self, libraries: impl Iterator<Item = (String, &'a [u8])>) {
        self.libraries = Some(libraries.map(|(name, code)| (name, digest(code))).collect());
    }

    /// Returns the server's name and version, such as `valkey 9.1.0`.
    pub fn version(&self) -> String {
        let version = |server| Some(format!("{server} {}", self.info.0.get(&format!("{server}_version"))?));
        ["coreslot", "valkey", "redis"].into_iter().find_map(version).unwrap_or_else(|| "unknown".into())
    }

    /// Returns whether the node is configured for a group.
    #[doc(hidden)]
    pub fn is_in_group(&self) -> bool {
        !self.info.text("group_name").is_empty()
    }

    /// Returns whether the node is configured for a cluster or a group.
    #[doc(hidden)]
    pub fn has_bus(&self) -> bool {
        self.info.text("cluster_enabled") == "1" || self.is_in_group()
    }

    /// Returns false for a witness, and for a node that has yet to join its group.
    pub(super) fn has_data(&self) -> bool {
        !["witness", "none"].contains(&self.info.text("group_role"))
    }

    /// Returns whether the node is a replica.
    pub fn is_replica(&self) -> bool {
        self.info.text("role") == "slave"
    }
}

fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
