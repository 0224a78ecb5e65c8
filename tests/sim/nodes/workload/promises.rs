//! Checks each promise of durability at the moment that it is made: the oracle must already have seen the write in as many
//! replicas and durable files as the reply says.

use super::{Session, script, transaction};
use crate::kernel;
use crate::nodes::client::{Lost, args};
use crate::nodes::faults::Fault;
use crate::nodes::fleet::Node;
use crate::nodes::operator::Operation;
use crate::nodes::oracle::{self, PROMISE, Place};
use crate::nodes::plan::{AckPolicy, Persistence};
use crate::nodes::round::TAGS;

pub fn run(session: &mut Session<'_>) -> Result<(), Lost> {
    let (round, node) = (session.round, session.node);
    let (plan, replicas) = (&round.fleet.plan, round.fleet.siblings(node));
    let keeps_aof = plan.has_aof() && !round.has_operation(Operation::RestartAof);
    let wants_policy = keeps_aof == plan.has_aof() && session.chance.once_in(3);
    let policy = if wants_policy { plan.any_ack_policy(&mut session.chance) } else { AckPolicy::Memory };
    session.set_up(&format!("CLIENT ACK-POLICY {}", policy.text()))?;
    // As in Redis, a promoted replica acknowledges writes even if its AOF is still being rewritten after a full sync.
    let always_syncs =
        plan.persistence == Persistence::AofAlways && keeps_aof && round.layout.primaries.contains(&node);
    let mut other = Session::connect(round, node, false, session.chance.split())?;
    other.set_up("CLIENT ACK-POLICY memory")?;
    while session.next_request() {
        let (tag, value) = (session.tag(), kernel::now());
        let key = format!("{PROMISE}{{{}}}{}", TAGS[tag], session.number);
        let require = |count: usize, nodes: &[Node], place: Place, cause: &str| {
            let holds = |node: &&Node| oracle::has_held(round.fleet.host(**node), place, &key, value);
            // A migration can delete the key before a snapshot would have copied it.
            let is_kept = nodes.iter().filter(holds).count() >= count || round.risks().has_moved(tag);
            assert!(is_kept, "{cause} promised {key} = {value} in the {place:?} of {count} of the nodes {nodes:?}");
        };
        let write = vec![args(&format!("SET {key} {value}"))];
        let neighbor = format!("{{{}}}neighbor", TAGS[session.tag_with(tag)]);
        let noise = vec![args(&format!("INCR {neighbor}"))];
        let write = match session.chance.below(8) {
            2 => [noise.clone(), write].concat(),
            3 => [write, noise.clone()].concat(),
            4 => vec![args(&format!("MSET {neighbor} 0 {key} {value}"))],
            0 => transaction(write),
            1 => vec![script::eval(&write, |arg| arg == key, script::Style::Declared, "call", &mut session.chance)],
            _ => write,
        };
        let (count, timeout) =
            (session.chance.below(replicas.len() as u64 + 1), session.chance.pick(&[1, 1, 50, 50, 50, 1500, 0]));
        let wait = args(&match session.chance.below(60) {
            0 => "SAVE".into(),
            1..30 if keeps_aof && plan.syncs_aof() => format!("WAITAOF {} {count} {timeout}", session.chance.below(2)),
            _ => format!("WAIT {} {timeout}", count.max(replicas.len().min(1) as u64)),
        });
        let is_pipelined = session.chance.once_in(2);
        session.client.send(&[write.clone(), Vec::from_iter(is_pipelined.then(|| wait.clone()))].concat())?;
        for _ in &write {
            if session.reply().map(|it| it.is_error() || it.items().iter().any(|item| item.is_error()))? {
                return Ok(());
            }
        }
        if round.fleet.pid(node) == session.server
            && ![Operation::MoveSlot, Operation::MoveKeys].iter().any(|it| round.has_operation(*it))
        {
            oracle::record_acknowledged(round.fleet.host(node), &key, value);
            // Only an fsync or a failing disk may postpone the write.
            let is_written = plan.persistence == Persistence::AofNoFsync && keeps_aof && !round.may_change_roles();
            if is_written && !round.has_fault(|it| it.is_stop() || matches!(it, Fault::FullDisk | Fault::FailingDisk)) {
                require(1, &[node], Place::CachedAof, "the reply");
            }
        }
        let on_disk = always_syncs || matches!(policy, AckPolicy::Disk | AckPolicy::ReplicaDisk);
        require(usize::from(on_disk), &[node], Place::Aof, "the reply");
        require(usize::from(policy.waits_for_replicas()), &replicas, Place::Memory, "the reply");
        require(usize::from(policy == AckPolicy::ReplicaDisk), &replicas, Place::Aof, "the reply");
        if session.chance.once_in(2) {
            other.pipeline(&noise)?;
        }
        session.client.send(&Vec::from_iter((!is_pipelined).then(|| wait.clone())))?;
        let reply = session.eventual_reply()?;
        match (reply.kind(), reply.items()) {
            (':', _) => require(reply.text().parse().unwrap(), &replicas, Place::Memory, "WAIT"),
            ('*', [local, remote]) => {
                require(local.text().parse().unwrap(), &[node], Place::Aof, "WAITAOF");
                require(remote.text().parse().unwrap(), &replicas, Place::Aof, "WAITAOF");
            }
            ('+', _) => require(1, &[node], Place::Dump, "SAVE"),
            _ => {}
        }
    }
    Ok(())
}
