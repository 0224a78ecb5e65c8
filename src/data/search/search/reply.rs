//! Writes the reply of a search.

use super::hits::{Hit, Rank};
use super::plan::Plan;
use crate::request::Content;
use coreslot_base::double;
use coreslot_resp::{Proto, Reply};

/// The significant digits of a distance.
const DIGITS: u32 = 12;

/// Returns the number of elements of a row, with its key.
pub(super) fn parts(plan: &Plan) -> usize {
    let request = &plan.request;
    let optional =
        [request.with_scores, request.with_payloads, request.with_sort_keys, request.content != Content::Nothing];
    1 + optional.into_iter().filter(|is_wanted| *is_wanted).count()
}

/// Writes the reply around `count` encoded rows. In RESP2, each has this many `parts`.
pub(crate) fn write_results(total: u64, (count, rows): (usize, &[u8]), parts: usize, reply: &mut Reply<'_>) {
    if reply.proto() != Proto::Resp3 {
        reply.array(1 + count * parts);
        reply.int(total as i64);
        reply.raw(rows);
        return;
    }
    reply.map(5);
    reply.simple("attributes");
    reply.array(0);
    reply.simple("format");
    reply.simple("STRING");
    reply.simple("results");
    reply.array(count);
    reply.raw(rows);
    reply.simple("total_results");
    reply.int(total as i64);
    reply.simple("warning");
    reply.array(0);
}

pub(crate) fn write_row(plan: &Plan, hit: &Hit, highest_score: f64, reply: &mut Reply<'_>) {
    let request = &plan.request;
    let is_map = reply.proto() == Proto::Resp3;
    let label = |reply: &mut Reply<'_>, name: &str| {
        if is_map {
            reply.simple(name);
        }
    };
    if is_map {
        reply.map(parts(plan) + 1);
    }
    label(reply, "id");
    reply.bulk(&hit.place.key);
    if request.with_scores {
        label(reply, "score");
        reply.double(request.scorer.scale(hit.score, highest_score));
    }
    if request.with_payloads {
        label(reply, "payload");
        reply.null();
    }
    if request.with_sort_keys {
        label(reply, "sortkey");
        reply.bulk_or_null(request.sort.as_ref().and_then(|_| sort_key(hit.sort_value())).as_deref());
    }
    if request.content != Content::Nothing {
        label(reply, "extra_attributes");
        write_fields(plan, hit, reply);
    }
    if is_map {
        reply.simple("values");
        reply.array(0);
    }
}

fn sort_key(rank: &Rank) -> Option<Vec<u8>> {
    let number = rank.number().map(|number| [b"#", double::Buffer::new().format(number)].concat());
    number.or_else(|| Some([b"$", rank.text()?].concat()))
}

fn write_fields(plan: &Plan, hit: &Hit, reply: &mut Reply<'_>) {
    let distances: Vec<(&[u8], f64)> = match &plan.request.content {
        _ if plan.distances.is_empty() => Vec::new(),
        Content::Fields(fields) => {
            fields.iter().filter_map(|it| Some((&*it.name, hit.distances[plan.distance_named(&it.source)?]?))).collect()
        }
        _ => {
            plan.distances.iter().zip(&hit.distances).filter_map(|(it, value)| it.name.as_deref().zip(*value)).collect()
        }
    };
    reply.map(distances.len() + hit.row.as_ref().map_or(0, |row| row.pairs));
    for (name, distance) in distances {
        reply.bulk(name);
        reply.bulk(double::Buffer::new().format_with(distance, DIGITS));
    }
    if let Some(row) = &hit.row {
        reply.raw(&row.bytes);
    }
}
