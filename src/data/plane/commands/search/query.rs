//! FT.SEARCH, FT.AGGREGATE, FT.HYBRID, FT.EXPLAIN and FT.INFO. A node that has all slots answers by itself. Any other merges the parts
//! of the slots' owners, of which it may be one.

use super::cursor;
use super::fan_out::{FanOut, Order, run_fan_out};
use super::job::Job;
use super::rounds::{Extent, Running, advance};
use super::serve::{self, verb_of};
use super::subrequest::{Subject, Subrequest, Task};
use crate::Plane;
use crate::catalogue::indexes::{Instance, definition};
use crate::request::{Done, Request, borrowed, owned};
use coreslot_base::ids::ClientSlot;
use coreslot_resp::Error;
use coreslot_search::command::{Command, Context, Verb};
use coreslot_search::schema::Schema;
use coreslot_search::{Search, Status, request};
use rand_xoshiro::rand_core::Rng;
use std::rc::Rc;
use std::sync::Arc;

/// A client's query.
struct Query {
    verb: Verb,
    schema: Arc<Schema>,
    instance: Instance,
    args: Vec<Vec<u8>>,
    context: Context,
}

impl Query {
    fn parse(&self) -> Result<Command, Error> {
        Command::parse(self.verb, &self.schema, &borrowed(&self.args[2..]), self.context)
    }
}

pub(super) fn search(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if let Some(subrequest) = Subrequest::decode(request.args[1]) {
        return serve::subrequest(plane, at, request, subrequest?);
    }
    let (verb, schema) = (verb_of(request).expect("it handles only queries"), plane.open_index(at, request)?);
    let instance = plane.catalogue.indexes.instance(&schema.name).expect("it has just been opened").clone();
    let (dialect, proto) = (plane.options.common.default_dialect(), plane.clients[at].session.proto);
    let context = Context { dialect, proto, seed: plane.random.next_u64() };
    let query = Query { verb, schema, instance, args: owned(request.args), context };
    let is_whole = plane.routes.has_whole_keyspace(&plane.topology);
    if verb != Verb::Search || !is_whole {
        let command = query.parse()?;
        let job = Job::new(plane.now, command.timeout_ms());
        return if is_whole { pass_here(plane, at, (query, command, 0), job) } else { ask_all(plane, at, query, job) };
    }
    // With one part, the reply needs no merge.
    let parsed = request::Request::parse_with_dialect(&query.schema, &request.args[2..], dialect)?;
    let job = Job::new(plane.now, parsed.timeout_ms);
    let search = Search::new(query.schema.clone(), parsed, proto, plane.options.cores)?;
    let respond = move |plane: &mut Plane, running: Running| match running.extent {
        Extent::Lost => ask_all(plane, at, query, running.job),
        _ => plane.respond(at, |reply| running.search.reply(reply)),
    };
    advance(plane, at, Running::new(search, job, Extent::All), Box::new(respond))
}

/// A query, what has been collected for it, and the number of its next pass.
type Progress = (Query, Command, usize);

/// Runs the remaining passes on this node alone.
fn pass_here(plane: &mut Plane, at: ClientSlot, (query, mut command, pass): Progress, job: Job) -> Done {
    if pass == command.passes() {
        return finish(plane, at, (query.instance, command), job);
    }
    let running = Running::new(command.search(pass, None, plane.options.cores), job, Extent::All);
    let next = move |plane: &mut Plane, mut running: Running| {
        if matches!(running.extent, Extent::Lost) {
            return ask_all(plane, at, query, running.job);
        }
        command.add_part(pass, running.search.into_part().0, 0)?;
        running.job.held = command.bytes();
        pass_here(plane, at, (query, command, pass + 1), running.job)
    };
    advance(plane, at, running, Box::new(next))
}

/// Starts a query from the beginning, on the owners of all slots.
fn ask_all(plane: &mut Plane, at: ClientSlot, query: Query, job: Job) -> Done {
    plane.routes.check_readable(&plane.topology)?;
    let (user, index) = (plane.clients[at].session.login.user.name.clone(), query.schema.name[..].into());
    let subject = Subject { user, index, definition: definition(&query.schema), context: query.context };
    let (order, command) = (Rc::new(Order { subject, args: query.args.clone() }), query.parse()?);
    pass_everywhere(plane, at, (query, command, 0), (order, false), job)
}

/// Runs the remaining passes on the owners of all slots. Scores depend on all documents, so a pass may need a survey first.
fn pass_everywhere(
    plane: &mut Plane,
    at: ClientSlot,
    (query, mut command, pass): Progress,
    (order, is_surveyed): (Rc<Order>, bool),
    job: Job,
) -> Done {
    if pass == command.passes() {
        return finish(plane, at, (query.instance, command), job);
    }
    let is_survey = !is_surveyed && command.needs_statistics(pass);
    let task = if is_survey { Task::Statistics(pass) } else { Task::Part(pass, command.statistics(pass)) };
    let fan_out = FanOut::new(order.clone(), task, job, &plane.topology)?;
    let next = move |plane: &mut Plane, fan_out: Result<FanOut, Error>| {
        let FanOut { mut job, parts, .. } = fan_out?;
        for (bytes, start) in parts {
            match is_survey {
                true => command.add_statistics(pass, &bytes[start..])?,
                false => command.add_part(pass, bytes, start)?,
            }
        }
        job.held = command.bytes();
        pass_everywhere(plane, at, (query, command, pass + usize::from(!is_survey)), (order, is_survey), job)
    };
    run_fan_out(plane, at, fan_out, Box::new(next))
}

/// Merges the parts in steps, and replies.
fn finish(plane: &mut Plane, at: ClientSlot, (index, mut command): (Instance, Command), mut job: Job) -> Done {
    job.held = 0;
    while !command.step()? {
        job.check_time(plane.options.clock)?;
        if !plane.transacting(at) {
            job.suspend(command.bytes(), &mut plane.clients[at], &mut plane.memory.clients)?;
            let resume = move |plane: &mut Plane, _| finish(plane, at, (index, command), job);
            return plane.on_shards_later(at, [plane.core().into()], |_| (), resume);
        }
    }
    let milliseconds = job.elapsed_ms(plane.options.clock);
    match command.cursor() {
        Some(options) => cursor::open(plane, at, index, command.into_cursors(), options),
        None => plane.respond(at, |reply| command.reply(milliseconds, reply)),
    }
}

pub(super) fn explain(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let schema = plane.open_index(at, request)?;
    let parsed =
        request::Request::parse_with_dialect(&schema, &request.args[2..], plane.options.common.default_dialect())?;
    let text = parsed.query.explain(&schema, parsed.language)?;
    if request.admitted().spec.full_name() == "ft.explain" {
        return plane.respond(at, |reply| reply.bulk(text.as_bytes()));
    }
    plane.respond(at, |reply| {
        reply.array(text.split('\n').count());
        for line in text.split('\n') {
            reply.simple(line);
        }
    })
}

pub(super) fn info(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    if let Some(subrequest) = Subrequest::decode(request.args[1]) {
        return serve::subrequest(plane, at, request, subrequest?);
    }
    let schema = plane.open_index(at, request)?;
    plane.routes.check_readable(&plane.topology)?;
    if plane.routes.has_whole_keyspace(&plane.topology) {
        let measured = schema.clone();
        let respond = move |plane: &mut Plane, status: Status| plane.respond(at, |reply| status.reply(&schema, reply));
        return serve::measure(plane, at, measured, Box::new(respond));
    }
    let order = Order::about(Some(&schema), &plane.clients[at].session, request.args);
    let fan_out = FanOut::new(order, Task::Status, Job::new(plane.now, None), &plane.topology)?;
    let respond = move |plane: &mut Plane, fan_out: Result<FanOut, Error>| {
        let mut status = Status::default();
        for (bytes, start) in fan_out?.parts {
            status.merge(Status::decode(&schema, &bytes[start..])?);
        }
        plane.respond(at, |reply| status.reply(&schema, reply))
    };
    run_fan_out(plane, at, fan_out, Box::new(respond))
}
