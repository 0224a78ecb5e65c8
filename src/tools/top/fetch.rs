//! What `coreslot top` asks nodes: who is in the cluster, and how each of its nodes does.

use crate::node::simple_client::{Reply, SimpleClient};
use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

/// How long a node may take for an answer.
const PATIENCE: Duration = Duration::from_secs(2);
/// Nodes that are asked at most.
const NODES: usize = 256;
/// Slots and clients that are told of the chosen node.
const MOST: usize = 20;

/// As whom nodes are asked.
#[derive(Clone, Default)]
pub struct Login {
    /// The user; none: the default one.
    pub user: Option<String>,
    /// Its password, if it needs one.
    pub password: Option<String>,
}

/// A node as it was at one moment.
#[derive(Clone, Debug, Default)]
pub struct Sight {
    /// Where it is.
    pub address: String,
    /// What its flags say, or why it does not answer.
    pub state: String,
    /// The fields of INFO.
    info: HashMap<String, String>,
    /// How many slots it serves.
    pub slots: usize,
    /// Commands a second, and the share of its cores' CPUs that was busy, since it was last looked at.
    pub rates: Option<(f64, f64)>,
}

impl Sight {
    /// A field of INFO, as a number.
    pub fn number(&self, field: &str) -> f64 {
        self.info.get(field).and_then(|value| value.parse().ok()).unwrap_or_default()
    }

    /// Returns whether INFO says so.
    pub fn says(&self, field: &str, value: &str) -> bool {
        self.info.get(field).is_some_and(|found| found == value)
    }

    /// Returns whether it answered.
    pub fn answers(&self) -> bool {
        !self.info.is_empty()
    }

    /// Keys of all databases.
    pub fn keys(&self) -> u64 {
        let databases = self.info.iter().filter(|(name, _)| {
            name.strip_prefix("db").is_some_and(|number| number.bytes().all(|byte| byte.is_ascii_digit()))
        });
        databases.map(|(_, line)| part(line, "keys") as u64).sum()
    }

    /// The sum of one figure of its data cores.
    fn of_cores(&self, field: &str) -> f64 {
        (0..).map_while(|core| self.info.get(&format!("core{core}"))).map(|line| part(line, field)).sum()
    }
}

/// The figure `name` of a line `a=1,b=2`.
fn part(line: &str, name: &str) -> f64 {
    let parts = line.split(',').filter_map(|part| part.split_once('='));
    parts.filter(|(part, _)| *part == name).find_map(|(_, value)| value.parse().ok()).unwrap_or_default()
}

/// All nodes at one moment, and what is hot at one of them.
#[derive(Default)]
pub struct Picture {
    /// The nodes: primaries by their slots, each before its replicas.
    pub nodes: Vec<Sight>,
    /// Hot slots of the chosen node, their keys, and the microseconds of their commands.
    pub slots: Vec<[String; 3]>,
    /// Its clients, those with the most memory first: address, name, last command, bytes.
    pub clients: Vec<[String; 4]>,
}

/// Looks at a cluster again and again.
pub struct Watcher {
    start: String,
    login: Login,
    connections: HashMap<String, SimpleClient>,
    before: HashMap<String, (Instant, f64, f64)>,
}

impl Watcher {
    /// Watches the cluster of the node at `start`, or only that if it has none.
    pub fn new(start: String, login: Login) -> Watcher {
        Watcher { start, login, connections: HashMap::new(), before: HashMap::new() }
    }

    /// Asks all nodes at the same time.
    ///
    /// # Errors
    /// When the first node does not answer, or won't.
    pub fn look(&mut self, chosen: usize) -> Result<Picture, String> {
        let members = self.members()?;
        let mut taken: Vec<(Member, Option<SimpleClient>)> =
            members.into_iter().map(|member| (member.clone(), self.connections.remove(&member.address))).collect();
        let login = &self.login;
        let seen: Vec<(Sight, Option<SimpleClient>)> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                taken.drain(..).map(|(member, client)| scope.spawn(move || see(member, client, login))).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
        });
        let mut picture = Picture::default();
        for (index, (mut sight, client)) in seen.into_iter().enumerate() {
            sight.rates = self.rates(&sight);
            if let Some(mut client) = client {
                if index == chosen {
                    picture.slots = hot_slots(&mut client).unwrap_or_default();
                    picture.clients = large_clients(&mut client).unwrap_or_default();
                }
                self.connections.insert(sight.address.clone(), client);
            }
            picture.nodes.push(sight);
        }
        Ok(picture)
    }

    /// Returns who is in the cluster, by its first node that answers.
    fn members(&mut self) -> Result<Vec<Member>, String> {
        let known: Vec<String> = self.connections.keys().cloned().collect();
        let mut error = String::new();
        for address in std::iter::once(self.start.clone()).chain(known) {
            let client = self.connections.remove(&address).map_or_else(|| open(&address, &self.login), Ok);
            match client.and_then(|mut client| Ok((client.ask(&[b"CLUSTER", b"NODES"])?, client))) {
                Ok((Reply::Text(text), client)) => {
                    self.connections.insert(address.clone(), client);
                    return Ok(members(&String::from_utf8_lossy(&text), &address));
                }
                Ok((_, client)) => {
                    // It is no cluster's.
                    self.connections.insert(address.clone(), client);
                    return Ok(vec![Member { address, ..Member::default() }]);
                }
                Err(reason) => error = format!("{address}: {reason}"),
            }
        }
        Err(error)
    }

    fn rates(&mut self, sight: &Sight) -> Option<(f64, f64)> {
        let now = (Instant::now(), sight.number("total_commands_processed"), sight.of_cores("cpu_usec"));
        let before = self.before.insert(sight.address.clone(), now)?;
        let seconds = now.0.duration_since(before.0).as_secs_f64().max(0.001);
        let cores = sight.number("data_cores").max(1.0);
        let rate = |now: f64, before: f64| (now - before).max(0.0) / seconds;
        Some((rate(now.1, before.1), rate(now.2, before.2) / 1e6 / cores))
    }
}

/// A line of CLUSTER NODES.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Member {
    address: String,
    state: String,
    slots: usize,
    /// What it is sorted by: its shard's first slot, and whether it is a replica.
    place: (usize, bool),
}

fn members(text: &str, asked: &str) -> Vec<Member> {
    let lines: Vec<Vec<&str>> =
        text.lines().map(|line| line.split(' ').collect()).filter(|line: &Vec<_>| line.len() > 7).collect();
    let ranges = |line: &[&str]| -> Vec<(usize, usize)> {
        let words = line[8..].iter().filter(|word| !word.starts_with('['));
        words
            .filter_map(|word| {
                let (first, last) = word.split_once('-').unwrap_or((word, word));
                Some((first.parse().ok()?, last.parse().ok()?))
            })
            .collect()
    };
    let first_slots: HashMap<&str, usize> =
        lines.iter().map(|line| (line[0], ranges(line).first().map_or(usize::MAX, |range| range.0))).collect();
    let mut members: Vec<Member> = lines
        .iter()
        .map(|line| {
            let flags: Vec<&str> = line[2].split(',').collect();
            let is_replica = line[3] != "-";
            let shard = if is_replica { line[3] } else { line[0] };
            let address = line[1].split('@').next().unwrap_or_default();
            let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
            let address = match host {
                // A node that nobody has met does not know its own address.
                "" => format!("{}:{port}", asked.rsplit_once(':').map_or(asked, |(host, _)| host)),
                host if host.contains(':') => format!("[{host}]:{port}"),
                _ => address.to_owned(),
            };
            let troubles = flags.iter().filter(|flag| !["myself", "master", "slave", "nofailover"].contains(flag));
            Member {
                address,
                state: troubles.copied().collect::<Vec<_>>().join(","),
                slots: ranges(line).iter().map(|(first, last)| last + 1 - first).sum(),
                place: (first_slots.get(shard).copied().unwrap_or(usize::MAX), is_replica),
            }
        })
        .collect();
    members.sort_by(|a, b| (a.place, &a.address).cmp(&(b.place, &b.address)));
    members.truncate(NODES);
    members
}

fn open(address: &str, login: &Login) -> io::Result<SimpleClient> {
    let mut client = SimpleClient::connect(address, PATIENCE)?;
    if let Some(password) = &login.password {
        let user = login.user.as_deref().unwrap_or("default");
        if let Reply::Error(error) = client.ask(&[b"AUTH", user.as_bytes(), password.as_bytes()])? {
            return Err(io::Error::other(error));
        }
    }
    if let Reply::Error(error) = client.ask(&[b"PING"])? {
        return Err(io::Error::other(error));
    }
    Ok(client)
}

/// Looks at one node; the connection is kept if it works.
fn see(member: Member, client: Option<SimpleClient>, login: &Login) -> (Sight, Option<SimpleClient>) {
    let Member { address, state, slots, .. } = member;
    let info = client.map_or_else(|| open(&address, login), Ok).and_then(|mut client| {
        let reply = client.ask(&[b"INFO"])?;
        Ok((reply, client))
    });
    match info {
        Ok((reply, client)) => {
            let text = reply.text();
            let fields = text.lines().filter_map(|line| line.trim_end().split_once(':'));
            let info = fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
            (Sight { address, state, info, slots, rates: None }, Some(client))
        }
        Err(error) => (Sight { address, state: error.to_string(), slots, ..Sight::default() }, None),
    }
}

/// Returns the slots whose commands have taken the most time, or with the most keys where the node does not count time.
fn hot_slots(client: &mut SimpleClient) -> io::Result<Vec<[String; 3]>> {
    let most = MOST.to_string();
    let mut ask =
        |metric: &[u8]| client.ask(&[b"CLUSTER", b"SLOT-STATS", b"ORDERBY", metric, b"LIMIT", most.as_bytes()]);
    let by_time = ask(b"CPU-USEC")?;
    let reply = if by_time.list().is_empty() { ask(b"KEY-COUNT")? } else { by_time };
    let slots = reply.list().iter().filter_map(|entry| {
        let [slot, figures] = entry.list() else { return None };
        let figure =
            |name| figures.list().chunks_exact(2).find(|pair| pair[0].text() == name).map(|pair| pair[1].text());
        Some([slot.text(), figure("key-count")?, figure("cpu-usec").unwrap_or_default()])
    });
    Ok(slots.filter(|[_, keys, time]| keys != "0" || !matches!(time.as_str(), "" | "0")).collect())
}

fn large_clients(client: &mut SimpleClient) -> io::Result<Vec<[String; 4]>> {
    let text = client.ask(&[b"CLIENT", b"LIST"])?.text();
    let field = |line: &str, name: &str| {
        let found = line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        found.unwrap_or_default().to_owned()
    };
    let mut clients: Vec<[String; 4]> =
        text.lines().map(|line| ["addr", "name", "cmd", "tot-mem"].map(|name| field(line, name))).collect();
    clients.sort_by_key(|client| std::cmp::Reverse(client[3].parse::<u64>().unwrap_or_default()));
    clients.truncate(MOST);
    Ok(clients)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_stand_behind_their_primaries_and_those_by_their_slots() {
        let text = "\
b 10.0.0.2:7000@17000 master - 0 0 2 connected 100-16383 [5->-a]
r ::1:7003@17003,name slave,fail b 0 0 2 disconnected
a :7001@17001 myself,master - 0 0 1 connected 0 2-99
";
        let told: Vec<(String, String, usize)> =
            members(text, "localhost:7001").into_iter().map(|node| (node.address, node.state, node.slots)).collect();
        let expected = [("localhost:7001", "", 99), ("10.0.0.2:7000", "", 16284), ("[::1]:7003", "fail", 0)];
        assert_eq!(told, expected.map(|(address, state, slots)| (address.to_owned(), state.to_owned(), slots)));
    }
}
