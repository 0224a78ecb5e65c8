//! Looks at the live nodes of one shard, and asks the guard to permit a step there.
//!
//! Only that shard is asked, so that a step does not get slower with the size of the cluster.

use super::Result;
use super::member::{Info, Member, Row};
use super::survey::{PROBE_TIMEOUT, unmet_acknowledgements};
use crate::tools::guard::{self, Change, Holder, Permit, State, Step};
use crate::tools::progress::size;
use std::collections::BTreeMap;

/// The nodes that a plan keeps in a shard.
#[derive(Default)]
pub struct Staying<'a> {
    /// They are asked even if gossip has not yet reported their role.
    pub members: Vec<&'a Member>,
    pub count: usize,
    /// The IDs of the nodes that the plan removes.
    pub leaving: Vec<&'a str>,
}

impl<'a> Staying<'a> {
    pub fn of(members: Vec<&'a Member>) -> Staying<'a> {
        Staying { count: members.len(), members, leaving: Vec::new() }
    }
}

/// Permits resetting, forgetting or reattaching the node of `row`, which is `member` if it is alive. `viewer` stays in the cluster.
pub fn may_remove(
    viewer: &Member,
    row: &Row,
    member: Option<&Member>,
    staying: &Staying,
    is_forced: bool,
) -> Result<Permit> {
    let mut look = Look::default();
    guard::permit(is_forced, || {
        let own = match member {
            Some(member) => Some(member.myself()?),
            None => viewer.all_rows()?.into_iter().find(|listed| listed.id == row.id),
        };
        let mut change = Change::default();
        // A node that the cluster has already forgotten may still be a complete replica.
        if let (Some(member), Some(primary)) = (member, own.as_ref().and_then(|own| own.primary.as_ref()))
            && let Some(shard) = look.shard(viewer, primary, &[&staying.members[..], &[member]].concat())?
        {
            change = Change {
                before: shard.all(),
                after: shard.without(&[&staying.leaving[..], &[&row.id]].concat()),
                planned: staying.count,
            };
        }
        Ok(Step::Remove {
            node: row.name().into(),
            has_slots: own.is_some_and(|own| !own.slots.is_empty()),
            shard: change,
        })
    })
}

/// Permits moving slots from the shard of `source` to that of `target`, whose planned nodes are `staying`.
pub fn may_move_slots(source: &Member, target: &Member, staying: &Staying, is_forced: bool) -> Result<Permit> {
    let mut look = Look::default();
    guard::permit(is_forced, || {
        let before = look.holders(source, &[])?.all();
        let after = look.holders(target, &staying.members)?.all();
        Ok(Step::MoveSlots(Change { before, after, planned: staying.count }))
    })
}

/// Permits a failover to the replica `heir`.
pub fn may_demote(heir: &Member) -> Result<Permit> {
    let mut look = Look::default();
    guard::permit(false, || {
        let holder = look.own_shard(heir)?.and_then(|mut shard| shard.holders.remove(&heir.id));
        let error = || format!("{heir} is no longer in a shard with slots: run the command again");
        Ok(Step::Demote { heir: holder.ok_or_else(error)? })
    })
}

/// Permits a restart of `node`.
pub fn may_restart(node: &Member, is_forced: bool) -> Result<Permit> {
    let mut look = Look::default();
    guard::permit(is_forced, || {
        let Some(mut shard) = look.own_shard(node)? else {
            return Ok(Step::Restart {
                node: node.to_string(),
                is_primary: false,
                others: Vec::new(),
                unmet: Vec::new(),
            });
        };
        shard.holders.remove(&shard.primary.id);
        let others = shard.without(&[&node.id]);
        // What counts is the setting of the node that accepts the writes meanwhile.
        let mut acknowledgers = others.len();
        if node.is_group() {
            let rows = shard.primary.all_rows()?;
            let outsiders = rows.iter().filter(|row| !row.is("voter")).map(|row| &*row.id);
            acknowledgers = shard.without(&Vec::from_iter(outsiders.chain([&*node.id]))).len();
        }
        let unmet = unmet_acknowledgements(&shard.primary, acknowledgers);
        Ok(Step::Restart { node: node.to_string(), is_primary: shard.primary.id == node.id, others, unmet })
    })
}

struct Shard {
    primary: Member,
    /// The live nodes by ID, including the primary.
    holders: BTreeMap<String, Holder>,
}

impl Shard {
    fn all(&self) -> Vec<Holder> {
        self.holders.values().cloned().collect()
    }

    fn without(&self, ids: &[&str]) -> Vec<Holder> {
        self.holders.iter().filter(|(id, _)| !ids.contains(&id.as_str())).map(|(_, holder)| holder.clone()).collect()
    }
}

/// The repeated looks before one step.
#[derive(Default)]
struct Look {
    /// By replication ID, the primary's offset when it was first seen. A replica never reaches the latest one under load.
    needed: BTreeMap<String, u64>,
}

impl Look {
    fn own_shard(&mut self, node: &Member) -> Result<Option<Shard>> {
        self.shard(node, &node.id, &[node])
    }

    /// Returns the shard of the node `id`, or `None` if that has no slots in the view of `viewer`.
    fn shard(&mut self, viewer: &Member, id: &str, known: &[&Member]) -> Result<Option<Shard>> {
        let rows = viewer.all_rows()?;
        let Some(row) = primary_of(&rows, id).filter(|row| !row.slots.is_empty()) else { return Ok(None) };
        let primary = connect(viewer, row, known).map_err(|error| format!("{error}. Wait for its failover"))?;
        self.holders(&primary, known).map(Some)
    }

    /// Returns the shard of `primary`. The `known` nodes are asked besides those that it lists.
    fn holders(&mut self, primary: &Member, known: &[&Member]) -> Result<Shard> {
        let (rows, info) = (primary.all_rows()?, primary.info()?);
        let history = info.text("master_replid");
        let needed = *self.needed.entry(history.into()).or_insert(info.number("master_repl_offset"));
        let is_in_shard = |id: &str| primary_of(&rows, id).is_some_and(|row| row.id == primary.id);
        let listed = rows.iter().filter(|row| row.is_connected() && row.id != primary.id && is_in_shard(&row.id));
        let unknown = listed.filter(|row| known.iter().all(|member| member.id != row.id));
        let connected = Vec::from_iter(unknown.filter_map(|row| connect(primary, row, &[]).ok()));

        let own = Holder { name: primary.to_string(), state: State::Complete, progress: String::new() };
        let mut holders = BTreeMap::from([(primary.id.clone(), own)]);
        for node in connected.iter().chain(known.iter().copied()) {
            // A node that does not answer holds nothing that can be relied on.
            if let Ok(row) = node.myself()
                && !row.is_witness()
                && row.primary.is_some_and(|id| is_in_shard(&id))
                && let Ok(info) = node.info()
            {
                holders.entry(node.id.clone()).or_insert(replica(node, &info, history, needed));
            }
        }
        Ok(Shard { primary: primary.clone(), holders })
    }
}

/// Returns the row of the primary of the node `id`. Just after a failover, a replica may still name the former primary.
fn primary_of<'a>(rows: &'a [Row], id: &str) -> Option<&'a Row> {
    let find = |id: &str| rows.iter().find(|row| row.id == id);
    std::iter::successors(find(id), |row| find(row.primary.as_ref()?)).take(3).last()
}

/// Connects to the node of `row`. A `known` one is reached at the address that the operator gave.
fn connect(viewer: &Member, row: &Row, known: &[&Member]) -> Result<Member> {
    if let Some(member) = known.iter().copied().chain([viewer]).find(|member| member.id == row.id) {
        return Ok(member.clone());
    }
    match viewer.access().clone().with_timeout(PROBE_TIMEOUT).member(&row.address)? {
        member if member.id == row.id => Ok(member.with_access(viewer.access())),
        _ => Err(format!("another node answers at {}", row.address)),
    }
}

/// Judges a replica whose primary has reached the offset `needed` of `history`.
fn replica(node: &Member, info: &Info, history: &str, needed: u64) -> Holder {
    let offset = info.number("master_repl_offset");
    let is_connected = info.text("master_link_status") == "up" && info.text("master_replid") == history;
    let (state, progress) = if is_connected && info.number("replica_diverged") == 0 {
        let state = if offset >= needed { State::Complete } else { State::Behind };
        (state, format!("{} bytes behind", needed.saturating_sub(offset)))
    } else {
        let is_replacing = info.number("loading") + info.number("master_sync_in_progress") > 0;
        let [received, loaded] = ["master_sync_read_bytes", "loading_loaded_bytes"].map(|name| size(info.number(name)));
        let state = if is_replacing || info.keys() == 0 { State::Empty } else { State::Stale };
        (state, format!("received {received}, loaded {loaded}"))
    };
    Holder { name: node.to_string(), state, progress }
}
