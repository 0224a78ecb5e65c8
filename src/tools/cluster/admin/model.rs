//! A local copy of a node's settings and users, on which a change can be tried.

use crate::base::glob::{self, Case};
use crate::data::acl::{RuleError, User, merge_selectors};
use crate::node::config::table;
use crate::tools::Result;
use crate::tools::cluster::member::Member;
use std::collections::BTreeMap;

pub type Settings = BTreeMap<String, String>;

/// Patterns of the settings that give a node its own addresses, files or role.
const IDENTITY: &str = "port *-port *-port-base *bind* *-announce-* availability-zone *unixsocket* dir *filename appenddirname \
    aclfile logfile pidfile cluster-config-file replicaof";
/// Patterns of further settings that can differ between healthy nodes.
const LOCAL: &str = "*cpu* data-cores io-threads tls-*-file* tls-ca-cert-dir replica-priority cluster-replica-no-failover \
    daemonize supervised syslog-ident http-allowed-hosts group-witness";
/// Patterns of the settings that matter on a node without data.
const OF_WITNESS: &str = "group-* sentinel-* tls-* cluster-node-timeout cluster-lease-time requirepass protected-mode";

fn matches(patterns: &str, name: &str) -> bool {
    patterns.split(' ').any(|pattern| glob::matches(pattern.as_bytes(), name.as_bytes(), Case::Insensitive))
}

pub fn is_identity(name: &str) -> bool {
    matches(IDENTITY, name)
}

/// Returns whether a setting is normally equal on all nodes.
pub fn is_shared(name: &str) -> bool {
    !is_identity(name) && !matches(LOCAL, name)
}

pub fn affects_witness(name: &str) -> bool {
    matches(OF_WITNESS, name)
}

pub fn is_secret(name: &str) -> bool {
    matches("*pass* *auth *secret* *token* *-key hash-seed", name)
}

/// Returns the main name of a setting.
pub fn canonical(name: &str) -> String {
    table::find(name.as_bytes()).map_or_else(|| name.to_lowercase(), |row| row.name.into())
}

/// Returns the settings that match `pattern`. Each value is in coreslot's spelling, if it has one.
pub fn settings(node: &Member, pattern: &str) -> Result<Settings> {
    let reply = node.call(&format!("CONFIG GET {pattern}"))?;
    let pairs = reply.list().as_chunks::<2>().0.iter().map(|[name, value]| (canonical(&name.text()), value.text()));
    Ok(pairs.map(|(name, value)| (name.clone(), normalize(&name, value))).collect())
}

pub fn normalize(name: &str, value: String) -> String {
    let row = table::find(name.as_bytes()).filter(|row| is_shared(name) && row.is_parameter() && !row.kind.is_multi());
    let parsed = row.and_then(|row| row.read_value(&[value.as_bytes()], None).ok());
    parsed.map_or(value, |parsed| String::from_utf8_lossy(&parsed.show()).into())
}

/// Returns each user's rules, as the node lists them. A selector is one rule.
pub fn rules(node: &Member) -> Result<BTreeMap<String, Vec<String>>> {
    let parse = |line: String| {
        let words = Vec::from_iter(line.split(' ').map(String::from));
        let [_, name, rules @ ..] = &words[..] else { return Err(format!("{node} sent an invalid ACL LIST")) };
        Ok((name.clone(), join_selectors(rules)?))
    };
    node.call("ACL LIST")?.list().iter().map(|line| parse(line.text())).collect()
}

pub fn join_selectors(rules: &[String]) -> Result<Vec<String>> {
    let joined = merge_selectors(&Vec::from_iter(rules.iter().map(String::as_bytes)));
    let joined = joined.map_err(|at| format!("rule {} lacks its closing parenthesis", at + 1))?;
    Ok(joined.iter().map(|rule| String::from_utf8_lossy(rule).into()).collect())
}

/// Builds a user from listed rules. Skips those that only other servers understand.
pub fn user(name: &str, rules: &[String]) -> User {
    let mut user = User::new(name.as_bytes(), 0, false);
    rules.iter().for_each(|rule| _ = user.apply(rule.as_bytes(), false));
    user.finish();
    user
}

fn replica_users(node: &Member) -> Vec<String> {
    let clients = node.call("CLIENT LIST TYPE replica").map(|reply| reply.text()).unwrap_or_default();
    clients.split_whitespace().filter_map(|field| field.strip_prefix("user=")).map(String::from).collect()
}

#[derive(Clone)]
pub struct Model {
    pub address: String,
    pub is_coreslot: bool,
    pub is_loopback: bool,
    pub is_cluster: bool,
    pub used_memory: u64,
    pub clients: u64,
    /// The number of replicas, if it is a primary.
    pub replicas: Option<u64>,
    /// The user that the tool is logged in as.
    pub own_user: String,
    /// The users that its connected replicas are logged in as.
    pub replica_users: Vec<String>,
    pub settings: Settings,
    pub users: BTreeMap<String, User>,
}

impl Model {
    pub fn read(node: &Member) -> Result<Model> {
        let info = node.info()?;
        Ok(Model {
            address: node.to_string(),
            is_coreslot: info.is_coreslot(),
            is_loopback: node.ip.is_loopback(),
            is_cluster: node.is_cluster(),
            used_memory: info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict")),
            clients: info.number("connected_clients"),
            replicas: (info.text("role") == "master" && info.text("group_role") != "witness")
                .then(|| info.number("connected_slaves")),
            own_user: node.call("ACL WHOAMI").map_or_else(|_| node.access().user().into(), |name| name.text()),
            replica_users: replica_users(node),
            settings: settings(node, "*")?,
            users: rules(node)?.into_iter().map(|(name, rules)| (name.clone(), user(&name, &rules))).collect(),
        })
    }

    pub fn text(&self, name: &str) -> &str {
        self.settings.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    pub fn set(&mut self, name: &str, value: &str) {
        if let Some(user) = self.users.get_mut("default").filter(|_| name == "requirepass") {
            user.set_only_password(value.as_bytes());
        }
        let value = if name == "ack-policy" { value.to_lowercase() } else { value.into() };
        self.settings.insert(name.into(), normalize(name, value));
    }

    /// Applies ACL SETUSER. Returns the rules to send, without those that an earlier run has applied and that cannot be repeated.
    pub fn set_user(&mut self, name: &str, rules: &[String]) -> Result<Vec<String>> {
        let (all_channels, mut needed) = (self.text("acl-pubsub-default") == "allchannels", Vec::new());
        let user = self.users.entry(name.into()).or_insert_with(|| User::new(name.as_bytes(), 0, all_channels));
        for (rule, number) in rules.iter().zip(1..) {
            let result = user.apply(rule.as_bytes(), all_channels);
            user.finish();
            match result {
                Err(RuleError::NoSuchPassword) => {}
                Ok(())
                    if rule.starts_with('(')
                        && user.others().split_last().is_some_and(|(new, old)| old.contains(new)) => {}
                Err(error) if self.is_coreslot || error != RuleError::UnknownCommand => {
                    return Err(format!("rule {number} is invalid: {error}"));
                }
                _ => needed.push(rule.clone()),
            }
        }
        Ok(needed)
    }
}
