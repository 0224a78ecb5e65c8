//! Finds the *steps* in the nodes' I/O: each send, file write, fsync or rename that is not a heartbeat or client traffic.

use super::claims::Header;
use super::setup::{MAX_NODES, deployment, node_of};
use crate::kernel::Io;
use crate::kernel::disk::Inode;
use crate::nodes::fleet::Node;
use memchr::memmem;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// An action that a node repeats more often than this, while its role stays the same, is a retry or a heartbeat.
const MAX_REPEATS: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    /// A bus packet for this node.
    Bus(Node),
    /// Replication or migration traffic for this node.
    Stream(Node),
    Write,
    Sync,
    /// A change to a directory.
    Entry,
    /// A point in the scenario, which concerns all nodes.
    Scenario,
}

pub struct Step {
    pub node: Node,
    pub medium: Medium,
    pub label: String,
}

/// What one process has done so far.
#[derive(Default)]
struct Activity {
    state: u64,
    /// The state that it has last sent to each peer.
    announced: [u64; MAX_NODES],
    /// The files with a write that was a step, and has not been fsynced.
    written: BTreeMap<Inode, String>,
    /// The files that have received clients' writes.
    logs: BTreeSet<Inode>,
    repeats: BTreeMap<String, usize>,
}

static ACTIVITIES: Mutex<BTreeMap<Node, Activity>> = Mutex::new(BTreeMap::new());

pub fn restart(node: Node) {
    ACTIVITIES.lock().unwrap().remove(&node);
}

pub fn forget_repeats() {
    ACTIVITIES.lock().unwrap().values_mut().for_each(|activity| activity.repeats.clear());
}

pub fn recognize(node: Node, io: Io<'_>) -> Option<Step> {
    let mut activities = ACTIVITIES.lock().unwrap();
    let activity = activities.entry(node).or_default();
    let (medium, label) = match io {
        Io::Send(to, bytes) => activity.send(node, node_of(to?)?, bytes)?,
        _ if !deployment().takes_part(node) && !deployment().setup.is_group => return None,
        _ => activity.modify(io)?,
    };
    let repeats = activity.repeats.entry(label.clone()).or_default();
    *repeats += 1;
    (*repeats <= MAX_REPEATS).then_some(Step { node, medium, label })
}

impl Activity {
    fn send(&mut self, node: Node, to: Node, bytes: &[u8]) -> Option<(Medium, String)> {
        let Some(last) = Header::all(bytes).last() else {
            let text = words(bytes);
            let is_handshake = deployment().setup.is_group && bytes.len() == Header::TAG;
            let is_heartbeat = is_handshake || bytes.len() < 2 || text == "PING" || text.starts_with("REPLCONF ACK");
            let is_routine = is_heartbeat || text.starts_with("REPLCONF GETACK") || is_client_traffic(bytes);
            return (!is_routine).then(|| (Medium::Stream(to), format!("sends node{to} '{text}'")));
        };
        if std::mem::replace(&mut self.state, last.state()) != self.state {
            self.repeats.clear();
        }
        let is_news = std::mem::replace(&mut self.announced[to], self.state) != self.state;
        let [from_participant, to_participant] =
            [node, to].map(|it| deployment().takes_part(it) || deployment().setup.is_group);
        let message = Header::all(bytes).find_map(Header::message).filter(|_| from_participant || to_participant);
        let message = message.or((is_news && from_participant).then_some("its new state"))?;
        Some((Medium::Bus(to), format!("sends node{to} {message}")))
    }

    fn modify(&mut self, io: Io<'_>) -> Option<(Medium, String)> {
        match io {
            Io::Write(inode, bytes) if is_client_traffic(bytes) || bytes.starts_with(b"#") => {
                self.logs.insert(inode);
                None
            }
            Io::Write(inode, bytes) => {
                let text = if memmem::find(bytes, b"myself").is_some() { "nodes.conf".into() } else { words(bytes) };
                self.written.insert(inode, text.clone());
                Some((Medium::Write, format!("writes '{text}'")))
            }
            Io::Sync(inode) => match self.written.remove(&inode) {
                Some(text) => Some((Medium::Sync, format!("fsyncs '{text}'"))),
                None => (!self.logs.contains(&inode)).then(|| (Medium::Sync, format!("fsyncs inode {inode}"))),
            },
            Io::Entry(path) => {
                let name = path.escape_ascii().to_string().replace(|it: char| it.is_ascii_digit(), "");
                Some((Medium::Entry, format!("changes {name}")))
            }
            Io::Send(..) | Io::Received(_) => None,
        }
    }
}

pub fn is_log(node: Node, inode: Inode) -> bool {
    ACTIVITIES.lock().unwrap().get(&node).is_some_and(|activity| activity.logs.contains(&inode))
}

fn is_client_traffic(bytes: &[u8]) -> bool {
    memmem::find(bytes, b"APPEND").is_some() && memmem::find(bytes, b"SYNCSLOTS").is_none()
}

/// Returns the first upper-case words, which leaves out IDs, offsets and data.
fn words(bytes: &[u8]) -> String {
    let words = bytes[..bytes.len().min(80)].split(|it| !it.is_ascii_uppercase()).filter(|it| it.len() > 1);
    words.take(4).map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ")
}
