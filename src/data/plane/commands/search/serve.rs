//! Runs the subrequests of another node's client, and reports the results.

use super::coverage::{Coverage, destinations};
use super::job::Job;
use super::rounds::{Extent, Running, advance};
use super::subrequest::{Report, Subrequest, Task, needs_password};
use crate::Plane;
use crate::catalogue::indexes::definition;
use crate::cross_core::query::Next;
use crate::request::{Done, Flow, Request};
use crate::shard::Shard;
use coreslot_base::ids::ClientSlot;
use coreslot_command::spec::access::{ACCESS, DELETE};
use coreslot_resp::Error;
use coreslot_search::command::{Command, Verb};
use coreslot_search::schema::Schema;
use coreslot_search::wire::corrupt;
use coreslot_search::{Scope, Status};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::sync::Arc;

pub(super) fn verb_of(request: &Request<'_>) -> Option<Verb> {
    match request.admitted().spec.full_name() {
        "ft.search" => Some(Verb::Search),
        "ft.aggregate" => Some(Verb::Aggregate),
        "ft.hybrid" => Some(Verb::Hybrid),
        _ => None,
    }
}

pub(super) fn subrequest(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, subrequest: Subrequest) -> Done {
    let (command, subject, client) = (request.admitted(), &subrequest.subject, &plane.clients[at]);
    if !plane.settings.cluster_enabled || plane.transacting(at) {
        return Err(corrupt());
    }
    if client.session.login.user.name != subject.user {
        return Err(needs_password());
    }
    let behind = |what: &str| Error::new(format!("TRYAGAIN Node {} {what}", plane.topology.myself().id));
    if let Task::Adopt(entries) = &subrequest.task {
        return match plane.catalogue.indexes.has_adopted(entries)? {
            true => plane.respond(at, |reply| reply.bulk(&Report::default().encode(&[]))),
            false => Err(behind("has not received the definition yet")),
        };
    }
    let found = plane.catalogue.indexes.find(&subject.index).filter(|it| definition(it) == subject.definition);
    let schema = found.ok_or_else(|| behind("has another definition of the index"))?.clone();
    let access = if matches!(subrequest.task, Task::Delete) { ACCESS | DELETE } else { ACCESS };
    plane.access.admit_prefixes(client, (command, request.args), &schema.prefixes, access, plane.now)?;
    plane.routes.check_readable(&plane.topology)?;
    plane.catalogue.indexes.touch(&schema.name, plane.now.mono_ns / 1_000_000);
    match (&subrequest.task, verb_of(request), command.spec.full_name()) {
        (Task::Statistics(pass) | Task::Part(pass, _), Some(verb), _) => {
            let (pass, mut command) = (*pass, Command::parse(verb, &schema, &request.args[2..], subject.context)?);
            let job = Job::new(plane.now, command.timeout_ms());
            match &subrequest.task {
                _ if pass >= command.passes() => return Err(corrupt()),
                Task::Part(_, statistics) => command.add_statistics(pass, statistics)?,
                _ => return survey(plane, at, (&command, pass), job),
            }
            search(plane, at, (command, pass), (subrequest, false), job)
        }
        (Task::Status, _, "ft.info") => {
            let respond = move |plane: &mut Plane, status: Status| {
                plane.respond(at, |reply| reply.bulk(&Report::default().encode(&status.encode())))
            };
            measure(plane, at, schema, Box::new(respond))
        }
        (Task::Delete, _, "ft.drop" | "ft.dropindex" | "ft._dropifx" | "ft._dropindexifx") => {
            delete(plane, at, subrequest)
        }
        _ => Err(corrupt()),
    }
}

/// Collects this node's figures for FT.INFO.
pub(super) fn measure(plane: &mut Plane, at: ClientSlot, schema: Arc<Schema>, next: Next<Status>) -> Done {
    let measure = move |shard: Shard<'_>| Status::of(shard.store, &schema, shard.now);
    plane.on_shards(at, plane.data_cores(), measure, move |plane, parts| {
        let mut status = Status::default();
        for part in parts {
            status.merge(part.ok_or_else(|| Error::new("TRYAGAIN The index was dropped or altered"))?);
        }
        next(plane, status)
    })
}

fn survey(plane: &mut Plane, at: ClientSlot, (command, pass): (&Command, usize), job: Job) -> Done {
    let extent = Extent::Some(Arc::new(Coverage::new(SlotSet::default(), false, &plane.topology)));
    let running = Running::new(command.survey(pass, plane.options.cores), job, extent);
    let respond = move |plane: &mut Plane, running: Running| {
        plane.respond(at, |reply| reply.bulk(&Report::default().encode(&running.search.into_part().0)))
    };
    advance(plane, at, running, Box::new(respond))
}

/// Searches the subrequest's slots. Remembering every match is costly, so the first attempt does that only for slots that are already
/// moving. If another starts to, a second attempt `tracks_all`.
fn search(
    plane: &mut Plane,
    at: ClientSlot,
    (command, pass): (Command, usize),
    (subrequest, tracks_all): (Subrequest, bool),
    job: Job,
) -> Done {
    let coverage = Coverage::new(subrequest.slots.clone(), subrequest.is_asking, &plane.topology);
    let searched = coverage.searched();
    if searched.is_empty() {
        return report(plane, at, (&coverage.unfinished(), &searched), Vec::new(), &[]);
    }
    let tracked = if tracks_all { subrequest.slots.clone() } else { coverage.unfinished() };
    let scope = Scope::new(searched.clone(), tracked.clone(), subrequest.excluded.iter().map(|key| &**key));
    let running = command.search(pass, Some(scope), plane.options.cores);
    let finish = move |plane: &mut Plane, running: Running| {
        let Extent::Some(coverage) = &running.extent else { unreachable!("only all slots can be lost") };
        let unfinished = coverage.unfinished();
        if !unfinished.without(&tracked).is_empty() {
            return search(plane, at, (command, pass), (subrequest, true), running.job);
        }
        let (part, mut seen) = running.search.into_part();
        seen.retain(|key| unfinished.has(Slot::of_key(key)));
        report(plane, at, (&unfinished, &searched), seen, &part)
    };
    advance(plane, at, Running::new(running, job, Extent::Some(Arc::new(coverage))), Box::new(finish))
}

fn report(
    plane: &mut Plane,
    at: ClientSlot,
    (unfinished, searched): (&SlotSet, &SlotSet),
    seen: Vec<Box<[u8]>>,
    result: &[u8],
) -> Done {
    let redirects = destinations(unfinished, searched, &plane.topology).ok_or(Error::ClusterDown)?;
    let bytes = Report { redirects: redirects.into_iter().collect(), seen }.encode(result);
    plane.respond(at, |reply| reply.bulk(&bytes))
}

/// Deletes all documents that this node has, and keeps the index.
fn delete(plane: &mut Plane, at: ClientSlot, subrequest: Subrequest) -> Done {
    let mut coverage = Coverage::new(subrequest.slots, subrequest.is_asking, &plane.topology);
    let searched = coverage.searched();
    if searched.is_empty() {
        return report(plane, at, (&coverage.unfinished(), &searched), Vec::new(), &[]);
    }
    let finish: Next<Result<(), Error>> = Box::new(move |plane, result| {
        result?;
        coverage.disturb(&coverage.disturbed_in(&plane.topology));
        report(plane, at, (&coverage.unfinished(), &searched), Vec::new(), &[])
    });
    let instance = plane.catalogue.indexes.instance(&subrequest.subject.index).expect("it has just been found").clone();
    let query = plane.cross_core.queries.expect(plane.clients[at].reference, finish);
    plane.drops.start_emptying(instance, query);
    Ok(Flow::Wait)
}
