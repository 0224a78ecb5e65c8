//! Introspection commands: COMMAND, SLOWLOG, COMMANDLOG, HOTKEYS, LATENCY and MEMORY.

use crate::Plane;
use crate::commands::info;
use crate::commands::stats::reply_from_report;
use crate::holds::totals::HoldTotals;
use crate::message::ThreadId;
use crate::request::{Done, Flow, Request, SessionHandler, borrowed, owned};
use crate::shard::has_slot;
use coreslot_base::ids::ClientSlot;
use coreslot_command::slowlog::Kind;
use coreslot_command::{hotkeys, latency, slowlog, spec};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Handlers that wait for all earlier replies of their client.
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
    ("slowlog|help", |plane, at, _| plane.respond(at, slowlog::write_help)),
    ("commandlog|get", commandlog_get),
    ("commandlog|len", |plane, at, request| read_log(plane, at, Kind::parse(request.args[2])?, None)),
    ("commandlog|reset", |plane, at, request| reset_log(plane, at, Kind::parse(request.args[2])?)),
    ("commandlog|help", |plane, at, _| plane.respond(at, slowlog::write_commandlog_help)),
    ("hotkeys|start", hotkeys_start),
    ("hotkeys|stop", |plane, at, _| control_hotkeys(plane, at, hotkeys::Order::Stop)),
    ("hotkeys|reset", |plane, at, _| control_hotkeys(plane, at, hotkeys::Order::Reset)),
    ("hotkeys|cores", hotkeys_cores),
    ("hotkeys|get", hotkeys_get),
    ("hotkeys|help", |plane, at, _| plane.respond(at, hotkeys::write_help)),
    ("latency|latest", latency_report),
    ("latency|history", latency_report),
    ("latency|graph", latency_report),
    ("latency|doctor", latency_report),
    ("latency|holds", latency_holds),
    ("latency|reset", latency_reset),
    ("latency|histogram", latency_histogram),
    ("latency|help", |plane, at, _| plane.respond(at, latency::write_help)),
    ("memory|purge", super::memory::purge),
];

fn command(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let registry = plane.registry;
    // Clients know commands by the names from `rename-command`, so translate these arguments back to the original names.
    let named = match request.args.get(1).map(|arg| arg.to_ascii_lowercase()).as_deref() {
        Some(b"info" | b"docs") => 2..usize::MAX,
        Some(b"getkeys" | b"getkeysandflags") => 2..3,
        _ => 0..0,
    };
    let real_args = request.args.iter().enumerate().map(|(index, arg)| match named.contains(&index) {
        true => registry.full_name(arg).unwrap_or_default().into(),
        false => Cow::Borrowed(*arg),
    });
    let real_args: Vec<Cow<'_, [u8]>> = real_args.collect();
    let args: Vec<&[u8]> = real_args.iter().map(|arg| &**arg).collect();
    spec::introspect::command(&args, &mut plane.reply(at), |spec| registry.has(spec))?;
    Ok(Flow::Done)
}

/// Replies with the newest `count` entries of a command log, or with its length if `count` is `None`.
fn read_log(plane: &mut Plane, at: ClientSlot, kind: Kind, count: Option<usize>) -> Done {
    let entries = move |plane: &mut Plane| plane.stats.logs[kind as usize].entries(usize::MAX).cloned().collect();
    plane.on_cores(at, plane.data_cores(), entries, move |plane, logs| {
        let entries = slowlog::merge(logs, kind.max_len(&plane.settings));
        plane.respond(at, |reply| match count {
            Some(count) => slowlog::write(&entries[..entries.len().min(count)], reply),
            None => reply.int(entries.len() as i64),
        })
    })
}

fn reset_log(plane: &mut Plane, at: ClientSlot, kind: Kind) -> Done {
    plane.update_cores(at, move |plane| plane.stats.logs[kind as usize].reset())
}

/// `COMMANDLOG GET count SLOW | LARGE-REQUEST | LARGE-REPLY`
fn commandlog_get(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let count = slowlog::parse_count(&request.args[..3])?;
    read_log(plane, at, Kind::parse(request.args[3])?, Some(count))
}

/// Handles HOTKEYS START, STOP and RESET. Core 0 applies the request first, and so decides between concurrent requests. The other
/// cores apply it only if core 0 has accepted it.
fn control_hotkeys(plane: &mut Plane, at: ClientSlot, order: hotkeys::Order) -> Done {
    let apply = move |plane: &mut Plane| plane.stats.control_hotkeys(&order, plane.now);
    plane.on_cores(at, [ThreadId(0)], apply.clone(), move |plane, mut first| match first.remove(0)? {
        true => plane.on_cores(at, plane.data_cores().skip(1), apply, move |plane, _| plane.ok(at)),
        false => plane.respond(at, |reply| reply.null()),
    })
}

fn hotkeys_start(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let plan = hotkeys::Plan::parse(&request.args[2..], plane.settings.cluster_enabled, plane.now.unix_ms)?;
    if let Some(slot) =
        plan.slots.iter().flat_map(|slots| slots.iter()).find(|slot| !has_slot(&plane.settings, &plane.topology, *slot))
    {
        return Err(Error::new(format!("ERR slot {} not handled by this node", slot.number())));
    }
    control_hotkeys(plane, at, hotkeys::Order::Start(plan.into()))
}

fn hotkeys_cores(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let owner = |slot: &&[u8]| coreslot_command::keyspace::parse_slot(slot).map(|slot| plane.options.owners.of(slot));
    let cores = request.args[2..].iter().map(owner).collect::<Result<Vec<_>, _>>()?;
    plane.respond(at, |reply| {
        reply.array(cores.len());
        cores.iter().for_each(|core| reply.int(core.0.into()));
    })
}

fn hotkeys_get(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    let summary = |plane: &mut Plane| plane.stats.report_hotkeys(plane.now);
    plane.on_cores(at, plane.data_cores(), summary, move |plane, parts| {
        let served = Slot::all().filter(|slot| has_slot(&plane.settings, &plane.topology, *slot)).collect();
        plane.respond(at, |reply| match parts.into_iter().flatten().reduce(hotkeys::Tracker::merge) {
            Some(all) => all.write(&served, reply),
            None => reply.null(),
        })
    })
}

fn latency_report(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let name = request.admitted().spec.full_name();
    let event = request.args.get(2).map(|event| event.to_vec()).unwrap_or_default();
    let events = |plane: &mut Plane| {
        crate::cron::report_to_recorder(plane);
        plane.stats.latency.clone()
    };
    plane.on_cores(at, plane.data_cores(), events, move |plane, parts| {
        let mut monitor = latency::Monitor::default();
        parts.iter().for_each(|part| monitor.merge(part));
        let now = plane.now.unix_ms;
        let mut doctor = latency::doctor::report(&monitor, &plane.settings, now);
        if name == "latency|doctor" {
            doctor.insert_str(0, &plane.options.common.recorder.describe(plane.now.mono_ns, now));
        }
        let mut reply = plane.reply(at);
        match name {
            "latency|latest" => monitor.write_latest(&mut reply),
            "latency|history" => monitor.write_history(&event, &mut reply),
            "latency|graph" => monitor.write_graph(&event, now, &mut reply)?,
            _ => reply.verbatim(doctor.as_bytes()),
        }
        Ok(Flow::Done)
    })
}

fn latency_holds(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    plane.on_cores(
        at,
        plane.data_cores(),
        |plane: &mut Plane| plane.stats.counters.holds.clone(),
        move |plane, parts| {
            let mut totals = HoldTotals::default();
            parts.iter().for_each(|part| totals.merge(part));
            plane.respond(at, |reply| {
                reply.array(totals.rows().len());
                for (name, numbers) in totals.rows() {
                    reply.array(1 + numbers.len());
                    reply.bulk(name.as_bytes());
                    numbers.into_iter().for_each(|number| reply.int(number as i64));
                }
            })
        },
    )
}

fn latency_reset(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let events = owned(&request.args[2..]);
    let reset = move |plane: &mut Plane| plane.stats.latency.reset(&borrowed(&events));
    plane.on_cores(at, plane.data_cores(), reset, move |plane, names| {
        plane.respond(at, |reply| reply.int(BTreeSet::from_iter(names.concat()).len() as i64))
    })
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
    reply_from_report(plane, at, plane.data_cores(), true, move |report, reply| {
        report.commands.histograms(ids.as_deref(), info::command_name, reply)
    })
}
