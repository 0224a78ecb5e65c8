//! Introspection commands: COMMAND, SLOWLOG, COMMANDLOG, HOTKEYS, LATENCY and MEMORY.

use crate::base::ids::ClientSlot;
use crate::data::command::slowlog::Kind;
use crate::data::command::{hotkeys, latency, slowlog, spec};
use crate::data::plane::Plane;
use crate::data::plane::commands::info;
use crate::data::plane::message::query::{Answer, Query, StatsQuery};
use crate::data::plane::request::{Finish, Flow, Next, Request, SessionHandler};
use crate::resp::{Error, Reply};
use crate::slot::Slot;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Handlers of this file; all wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[
    ("command", command),
    ("command|count", command),
    ("command|docs", command),
    ("command|getkeys", command),
    ("command|getkeysandflags", command),
    ("command|help", command),
    ("command|info", command),
    ("command|list", command),
    ("slowlog|get", |plane, at, request| read_log(plane, at, Kind::Slow, Some(slowlog::parse_count(request.args)?))),
    ("slowlog|len", |plane, at, _| read_log(plane, at, Kind::Slow, None)),
    ("slowlog|reset", |plane, at, _| reset_log(plane, at, Kind::Slow)),
    ("slowlog|help", |plane, at, _| written(plane, at, slowlog::write_help)),
    ("commandlog|get", commandlog_get),
    ("commandlog|len", |plane, at, request| read_log(plane, at, Kind::parse(request.args[2])?, None)),
    ("commandlog|reset", |plane, at, request| reset_log(plane, at, Kind::parse(request.args[2])?)),
    ("commandlog|help", |plane, at, _| written(plane, at, slowlog::write_commandlog_help)),
    ("hotkeys|start", hotkeys_start),
    ("hotkeys|stop", |plane, at, _| order_hotkeys(plane, at, hotkeys::Order::Stop)),
    ("hotkeys|reset", |plane, at, _| order_hotkeys(plane, at, hotkeys::Order::Reset)),
    ("hotkeys|get", hotkeys_get),
    ("hotkeys|help", |plane, at, _| written(plane, at, hotkeys::write_help)),
    ("latency|latest", |plane, at, request| latency_report(plane, at, request, Report::Latest)),
    ("latency|history", |plane, at, request| latency_report(plane, at, request, Report::History)),
    ("latency|graph", |plane, at, request| latency_report(plane, at, request, Report::Graph)),
    ("latency|doctor", |plane, at, request| latency_report(plane, at, request, Report::Doctor)),
    ("latency|reset", latency_reset),
    ("latency|histogram", latency_histogram),
    ("latency|help", |plane, at, _| written(plane, at, latency::write_help)),
    ("memory|purge", super::memory::purge),
];

type Done = Result<Flow, Error>;

fn written(plane: &mut Plane, at: ClientSlot, write: impl FnOnce(&mut Reply<'_>)) -> Done {
    write(&mut plane.reply(at));
    Ok(Flow::Done)
}

fn command(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let registry = plane.registry;
    // Clients use the renamed command names.
    let named = match request.args.get(1).map(|word| word.to_ascii_lowercase()).as_deref() {
        Some(b"info" | b"docs") => 2..usize::MAX,
        Some(b"getkeys" | b"getkeysandflags") => 2..3,
        _ => 0..0,
    };
    let words = request.args.iter().enumerate().map(|(index, word)| match named.contains(&index) {
        true => registry.full_name(word).unwrap_or_default().into(),
        false => Cow::Borrowed(*word),
    });
    let words: Vec<Cow<'_, [u8]>> = words.collect();
    let args: Vec<&[u8]> = words.iter().map(|word| &**word).collect();
    spec::introspect::command(&args, &mut plane.reply(at), |spec| registry.has(spec))?;
    Ok(Flow::Done)
}

/// Replies the newest `count` entries of a log of commands, or how many it has.
fn read_log(plane: &mut Plane, at: ClientSlot, kind: Kind, count: Option<usize>) -> Done {
    let finish: Finish = Box::new(move |plane, at, answers| {
        let logs =
            answers.into_iter().map(|answer| if let Answer::SlowLog(entries) = answer { entries } else { Vec::new() });
        let entries = slowlog::merge(logs, kind.max_len(&plane.settings));
        match count {
            Some(count) => slowlog::write(&entries[..entries.len().min(count)], &mut plane.reply(at)),
            None => plane.reply(at).int(entries.len() as i64),
        }
    });
    plane.ask(at, plane.data_cores(), Query::Stats(StatsQuery::SlowLog(kind)), finish)
}

fn reset_log(plane: &mut Plane, at: ClientSlot, kind: Kind) -> Done {
    plane.broadcast_and_reply_ok(at, Query::Stats(StatsQuery::SlowLogReset(kind)))
}

/// `COMMANDLOG GET count SLOW | LARGE-REQUEST | LARGE-REPLY`
fn commandlog_get(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let count = slowlog::parse_count(&request.args[..3])?;
    read_log(plane, at, Kind::parse(request.args[3])?, Some(count))
}

/// Handles HOTKEYS START, STOP and RESET. The first core arbitrates concurrent requests.
fn order_hotkeys(plane: &mut Plane, at: ClientSlot, order: hotkeys::Order) -> Done {
    let query = Query::Stats(StatsQuery::OrderHotkeys(order));
    let for_others = query.clone();
    let next: Next = Box::new(move |plane, at, mut answers| match answers.pop() {
        Some(Answer::Reply(Err(error))) => Err(error),
        Some(Answer::Count(0)) => written(plane, at, |reply| reply.null()),
        _ => plane.ask(at, plane.data_cores().skip(1), for_others, Box::new(|plane, at, _| plane.reply(at).ok())),
    });
    plane.ask_then(at, plane.data_cores().take(1), query, next)
}

fn hotkeys_start(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let plan = hotkeys::Plan::parse(&request.args[2..], plane.settings.cluster_enabled, plane.now.unix_ms)?;
    if let Some(slot) = plan.slots.iter().flat_map(|slots| slots.iter()).find(|slot| !plane.has_slot(*slot)) {
        return Err(Error::new(format!("ERR slot {} not handled by this node", slot.number())));
    }
    order_hotkeys(plane, at, hotkeys::Order::Start(plan.into()))
}

fn hotkeys_get(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let finish: Finish = Box::new(|plane, at, answers| {
        let parts = answers
            .into_iter()
            .filter_map(|answer| if let Answer::Hotkeys(part) = answer { Some(*part) } else { None });
        let served = Slot::all().filter(|slot| plane.has_slot(*slot)).collect();
        match parts.reduce(hotkeys::Tracker::merge) {
            Some(all) => all.write(&served, &mut plane.reply(at)),
            None => plane.reply(at).null(),
        }
    });
    plane.ask(at, plane.data_cores(), Query::Stats(StatsQuery::Hotkeys), finish)
}

#[derive(Clone, Copy)]
enum Report {
    Latest,
    History,
    Graph,
    Doctor,
}

fn latency_report(plane: &mut Plane, at: ClientSlot, request: &Request<'_>, report: Report) -> Done {
    let event = request.args.get(2).map(|event| event.to_vec()).unwrap_or_default();
    let next: Next = Box::new(move |plane, at, answers| {
        let mut monitor = latency::Monitor::default();
        for answer in &answers {
            if let Answer::Latency(part) = answer {
                monitor.merge(part);
            }
        }
        let now = plane.now.unix_ms;
        let doctor = latency::doctor::report(&monitor, &plane.settings, now);
        let mut reply = plane.reply(at);
        match report {
            Report::Latest => monitor.write_latest(&mut reply),
            Report::History => monitor.write_history(&event, &mut reply),
            Report::Graph => monitor.write_graph(&event, now, &mut reply)?,
            Report::Doctor => reply.verbatim(doctor.as_bytes()),
        }
        Ok(Flow::Done)
    });
    plane.ask_then(at, plane.data_cores(), Query::Stats(StatsQuery::Latency), next)
}

fn latency_reset(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let events = request.args[2..].iter().map(|event| Box::from(*event)).collect();
    let finish: Finish = Box::new(|plane, at, answers| {
        let names: BTreeSet<&'static str> = answers
            .into_iter()
            .flat_map(|answer| if let Answer::Names(names) = answer { names } else { Vec::new() })
            .collect();
        plane.reply(at).int(names.len() as i64);
    });
    plane.ask(at, plane.data_cores(), Query::Stats(StatsQuery::LatencyReset(events)), finish)
}

fn latency_histogram(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let registry = plane.registry;
    let mut ids = Vec::new();
    for name in &request.args[2..] {
        let Some(found) = registry.find_by_full_name(name) else { continue };
        let members = std::iter::once(found).chain(found.subcommands());
        ids.extend(members.filter(|spec| registry.runs(spec)).map(|spec| spec.id() as u16));
    }
    let ids = (request.args.len() > 2).then_some(ids);
    let finish: Finish = Box::new(move |plane, at, answers| {
        let report = plane.sum_reports(at, answers);
        report.commands.histograms(ids.as_deref(), info::command_name, &mut plane.reply(at));
    });
    plane.ask(at, plane.data_cores(), Query::Stats(StatsQuery::Report { commands: true }), finish)
}
