//! The ledger workload: appends unique IDs to shared keys and reads those keys, using single commands, pipelines, transactions
//! and scripts. The replies are recorded in the [`History`](crate::nodes::history::History).

use super::script::{self, Style};
use super::{Session, is_rejection, transaction};
use crate::kernel;
use crate::nodes::checkpoint::Layout;
use crate::nodes::client::{Lost, args};
use crate::nodes::fleet::Fleet;
use crate::nodes::grammar::Args;
use crate::nodes::history::{Id, Key, Op, Transaction, Values};
use crate::nodes::loss::Protection;
use crate::nodes::operator::Operation;
use crate::nodes::plan::{AckPolicy, Persistence};
use crate::nodes::round::TAGS;
use crate::nodes::value::Value;

/// Each hash tag has `KEYS_PER_TAG` keys. The key with this index is a list, and the others are strings.
const LIST: usize = 2;
const KEYS_PER_TAG: usize = 3;
const ID_WIDTH: usize = 6;

/// A key and the ID to append to it. If the ID is `None`, the access is a read.
type Access = (Key, Option<Id>);

/// One command. If `is_plain` is false, its reply is an array with a result for each access.
#[derive(Clone)]
struct Step {
    command: Args,
    accesses: Vec<Access>,
    is_plain: bool,
}

/// An atomic unit: a single step, or several steps in a `MULTI` block.
#[derive(Clone)]
struct Unit {
    steps: Vec<Step>,
    is_multi: bool,
}

pub fn name(round: usize, key: Key) -> String {
    format!("{{{}}}ledger:{round}:{}", TAGS[key.tag], key.index)
}

pub fn command(round: usize, (key, id): Access) -> Args {
    let name = name(round, key);
    args(&match (key.index, id) {
        (LIST, Some(id)) => format!("RPUSH {name} {id}"),
        (LIST, None) => format!("LRANGE {name} 0 -1"),
        (_, Some(id)) => format!("APPEND {name} {id:0width$},", width = ID_WIDTH - 1),
        (_, None) => format!("GET {name}"),
    })
}

fn parse_ids(value: &Value) -> Vec<Id> {
    let parse = |text: &str| text.parse().unwrap_or_else(|_| panic!("a ledger key has the value {value:?}"));
    match value.kind() {
        '_' => Vec::new(),
        '*' => value.items().iter().map(|item| parse(item.text())).collect(),
        _ => value.text().split_terminator(',').map(parse).collect(),
    }
}

/// Reads the ledger keys of a simulation round from their primaries. Each *round* (a few seconds of client traffic, faults and
/// operator commands) has its own keys.
pub fn read_values(fleet: &Fleet, layout: &Layout, round: usize) -> Values {
    let keys = (0..TAGS.len()).flat_map(|tag| (0..KEYS_PER_TAG).map(move |index| Key { tag, index }));
    keys.map(|key| {
        (key, parse_ids(&fleet.run_until_ok(layout.owners[key.tag], &command(round, (key, None)).join(" "))))
    })
    .collect()
}

pub fn write(session: &mut Session<'_>) -> Result<(), Lost> {
    let plan = &session.round.fleet.plan;
    let mut policy = plan.ack_policy;
    let keeps_aof = !session.round.has_operation(Operation::RestartAof);
    if policy == AckPolicy::Memory && keeps_aof && session.chance.once_in(3) {
        policy = plan.any_ack_policy(&mut session.chance);
        session.set_up(&format!("CLIENT ACK-POLICY {}", policy.text()))?;
    }
    let on_disk =
        matches!(policy, AckPolicy::Disk | AckPolicy::ReplicaDisk) || plan.persistence == Persistence::AofAlways;
    run(session, Protection { on_disk, on_replica: policy.waits_for_replicas(), on_all_replicas: false }, false)
}

pub fn read(session: &mut Session<'_>) -> Result<(), Lost> {
    run(session, Protection::default(), true)
}

fn run(session: &mut Session<'_>, protection: Protection, is_read_only: bool) -> Result<(), Lost> {
    let (longest, plain_share) = (session.chance.pick(&[1, 4, 12]), session.chance.pick(&[1, 1, 4, 100]));
    let waits = !is_read_only && !session.is_proxied && session.chance.once_in(4);
    while session.next_request() {
        let count = session.chance.within(1..=longest);
        let uses_one_core = count > 1 && session.chance.once_in(3);
        let only_tag = uses_one_core.then(|| session.tag());
        let units: Vec<Unit> = (0..count).map(|_| generate(session, only_tag, is_read_only, plain_share)).collect();
        for (unit, node) in execute(session, &units, protection, is_read_only, false)? {
            let mut asking = Session::connect(session.round, node, false, session.chance.split())?;
            execute(&mut asking, &[unit], Protection::default(), is_read_only, true)?;
        }
        if waits {
            wait(session)?;
        }
    }
    Ok(())
}

/// Sends WAIT or WAITAOF, and records what its reply promises.
fn wait(session: &mut Session<'_>) -> Result<(), Lost> {
    let (plan, timeout) = (&session.round.fleet.plan, session.chance.pick(&[5, 500]));
    let has_aof = plan.syncs_aof() && !session.round.has_operation(Operation::RestartAof);
    let command = if has_aof && session.chance.once_in(2) { "WAITAOF 1" } else { "WAIT" };
    let reply = session.pipeline(&[args(&format!("{command} {} {timeout}", plan.replicas))])?.remove(0);
    let (local, remote) = if let [local, remote] = reply.items() { (local.text(), remote) } else { ("0", &reply) };
    session.round.history().protect(session.id, local == "1", remote.text().parse() == Ok(plan.replicas));
    Ok(())
}

fn generate(session: &mut Session<'_>, only_tag: Option<usize>, is_read_only: bool, plain_share: u64) -> Unit {
    let tag = only_tag.unwrap_or_else(|| session.tag());
    let is_plain = !session.chance.once_in(plain_share);
    let is_multi = !is_plain && session.chance.once_in(2);
    let step = |session: &mut Session<'_>| {
        let round = session.round.number;
        let form = if is_plain { session.chance.pick(&[0, 0, 0, 1]) } else { session.chance.pick(&[0, 1, 2, 2]) };
        let style = session.chance.pick(&[Style::Declared, Style::Flagged, Style::Undeclared]);
        // Fall back to `Declared` if the chosen style cannot work. Read-only clients cannot use `Flagged`, because it starts the
        // script with `#!lua`, and such a script is treated as a write. `Undeclared`, which declares only the script's first key,
        // cannot be used through a proxy or while keys are being migrated.
        let moves_keys = session.round.has_operation(Operation::MoveKeys);
        let is_unsuited = if style == Style::Flagged { is_read_only } else { session.is_proxied || moves_keys };
        let style = if is_unsuited { Style::Declared } else { style };
        let spans_slots = form == 2 && style == Style::Undeclared && is_read_only && !is_multi;
        let count = if form == 0 { 1 } else { session.chance.within(2..=4) };
        let access = |_| {
            let tag = if spans_slots { session.tag() } else { only_tag.unwrap_or_else(|| session.tag_with(tag)) };
            let index = session.chance.below(if form == 1 { LIST } else { KEYS_PER_TAG } as u64) as usize;
            let writes = !is_read_only && form != 1 && !session.chance.once_in(4);
            (Key { tag, index }, writes.then(|| session.round.history().new_id()))
        };
        let accesses: Vec<Access> = (0..count).map(access).collect();
        let mut commands: Vec<Args> = accesses.iter().map(|access| command(round, *access)).collect();
        let mut command = match form {
            0 => commands.remove(0),
            1 => [args("MGET"), accesses.iter().map(|(key, _)| name(round, *key)).collect()].concat(),
            _ => script::eval(&commands, |arg| arg.starts_with('{'), style, "call", &mut session.chance),
        };
        if form == 2
            && style == Style::Undeclared
            && !is_read_only
            && accesses.iter().any(|it| it.0.tag != accesses[0].0.tag)
        {
            // `cluster-confine-scripts` would stop it after its first write.
            command[1].insert_str(0, "#!lua flags=allow-cross-slot-keys\n");
        }
        Step { command, accesses, is_plain: form == 0 }
    };
    let count = if is_multi { session.chance.within(1..=4) } else { 1 };
    Unit { steps: (0..count).map(|_| step(session)).collect(), is_multi }
}

/// Sends a pipeline and records its results in the history. For each unit that was redirected with `ASK`, returns a follow-up
/// unit and the node to send it to.
fn execute(
    session: &mut Session<'_>,
    units: &[Unit],
    protection: Protection,
    may_be_stale: bool,
    is_asking: bool,
) -> Result<Vec<(Unit, usize)>, Lost> {
    let commands = |unit: &Unit| {
        let commands = unit.steps.iter().map(|step| step.command.clone()).collect();
        let asking = if is_asking { vec![args("ASKING")] } else { Vec::new() };
        [asking, if unit.is_multi { transaction(commands) } else { commands }].concat()
    };
    let (invoked, mut redirected) = (kernel::now(), Vec::new());
    let all = Vec::from_iter(units.iter().flat_map(commands));
    let mut result = if units[units.len() - 1].is_multi && session.chance.once_in(3) {
        // Whatever was checked when the commands were queued may no longer hold at EXEC.
        session.client.send(&all[..all.len() - 1]).and_then(|()| {
            session.pause_across_event();
            session.client.send(&all[all.len() - 1..])
        })
    } else {
        session.client.send(&all)
    };
    // Some clients disconnect without reading their replies.
    if session.chance.once_in(100) {
        result = Err(Lost::Closed);
    }
    for unit in units {
        let replies =
            result.and_then(|()| commands(unit).iter().map(|_| session.reply()).collect::<Result<Vec<_>, _>>());
        result = replies.as_ref().map(drop).map_err(|lost| *lost);
        let replies = replies.unwrap_or_default();
        let ops = interpret(unit, &replies);
        let is_complete = !replies.is_empty() && !ops.iter().any(|op| matches!(op, Op::MayHaveAppended(..)));
        // Through a proxy, only the commands for one slot keep their order, so record each hash tag as a separate session.
        let tag = unit.steps[0].accesses[0].0.tag as u64;
        let transaction = Transaction {
            ops,
            session: if session.is_proxied { session.id ^ tag } else { session.id },
            // The checker requires the transactions of one server to respect real-time order. `None` exempts this one. Use it
            // behind a proxy, and after an ASK that may have come from a replica. A lagging replica can send ASK for a key that
            // its primary still has, so the migration target's reply may be stale.
            server: (!(session.is_proxied || is_asking && may_be_stale)).then_some(session.server),
            may_be_stale,
            invoked,
            completed: is_complete.then(kernel::now),
            protection,
        };
        session.round.history().record(transaction);
        // In a transaction, each step is redirected separately. Skip the reply to MULTI, and look for ASK in each step's reply.
        let mut answers = unit.steps.iter().zip(replies.iter().skip(usize::from(unit.is_multi)));
        let ask = answers.find_map(|(step, reply)| Some((step, session.redirect(reply, "ASK")?.1)));
        redirected.extend(ask.filter(|_| !is_asking).map(|(step, node)| (follow_up(step, session), node)));
    }
    result.map(|()| redirected)
}

/// Returns a unit that repeats the first access of `step` as a plain command. An append gets a new ID.
fn follow_up(step: &Step, session: &Session<'_>) -> Unit {
    let (key, id) = step.accesses[0];
    let access = (key, id.map(|_| session.round.history().new_id()));
    let step = Step { command: command(session.round.number, access), accesses: vec![access], is_plain: true };
    Unit { steps: vec![step], is_multi: false }
}

/// Converts a unit's replies to history operations. `replies` is empty if the connection was lost.
fn interpret(unit: &Unit, replies: &[Value]) -> Vec<Op> {
    let mut ops = Vec::new();
    for (index, step) in unit.steps.iter().enumerate() {
        let reply =
            replies.last().map(|last| if unit.is_multi && last.kind() == '*' { &last.items()[index] } else { last });
        // The proxy aborts a transaction with a null reply.
        let is_aborted = unit.is_multi && replies.last().is_some_and(|last| last.kind() == '_');
        for (position, (key, id)) in step.accesses.iter().copied().enumerate() {
            let is_unknown = reply.is_none_or(|reply| reply.is_error() && reply.text().starts_with("UNCONFIRMED"));
            let Some(reply) = reply.filter(|_| !is_unknown) else {
                ops.extend(id.map(|id| Op::MayHaveAppended(key, id)));
                continue;
            };
            // These errors abort a script midway, so accept them only for reads, which cannot leave a partial effect.
            let is_denied =
                id.is_none() && ["non local key", "the same slot"].iter().any(|it| reply.text().contains(it));
            if is_aborted || is_denied || is_rejection(reply) {
                ops.extend(id.map(|id| Op::Rejected(key, id)));
                continue;
            }
            assert!(!reply.is_error(), "{:?} got {replies:?}", step.command);
            let result = if step.is_plain { reply } else { &reply.items()[position] };
            let width = if key.index == LIST { 1 } else { ID_WIDTH };
            ops.push(match id {
                Some(id) => Op::Appended(key, id, result.text().parse::<usize>().expect("a length") / width),
                None => Op::Read(key, parse_ids(result)),
            });
        }
    }
    ops
}
