//! Allowed differences from Redis when a stream is trimmed with ACKED or DELREF. Each two-element array holds coreslot's result
//! first and the reference server's second.

use super::call::Call;
use super::server::{Data, differing};
use super::value::Value;
use std::collections::BTreeSet;

type Id = (u64, u64);

/// Returns whether two trim results are equivalent. With ACKED, `max-deleted-entry-id` may differ. With `~` (approximate
/// trimming), either stream may keep entries that the trim was allowed to delete.
pub fn is_equivalent(call: &Call, replies: [&Value; 2], data: [&Data; 2]) -> bool {
    if !matches!(call.name(), "xadd" | "xtrim") || !(call.has("ACKED") || call.has("DELREF")) {
        return false;
    }
    let [key] = Vec::from_iter(differing(data[0], data[1]))[..] else { return false };
    let [Some(ours), Some(theirs)] = data.map(|data| data.get(key)) else { return false };
    let streams = [ours, theirs].map(|contents| &contents.items()[0]);
    let [our_ids, their_ids] = streams.map(|stream| ids(stream, "entries"));
    let optional = &our_ids ^ &their_ids;
    let is_allowed =
        |id: &Id| call.has("~") && may_delete(call, *id, streams[usize::from(their_ids.contains(id))], streams);
    let replies_agree = match replies.map(|reply| reply.text().parse::<usize>()) {
        [Ok(a), Ok(b)] if call.name() == "xtrim" => a + our_ids.len() == b + their_ids.len(),
        _ => replies[0].matches(replies[1]),
    };
    // Also ignore the fields that are derived from the entries or from `max-deleted-entry-id`.
    let mut ignored = vec!["lag"];
    ignored.extend(call.has("ACKED").then_some("max-deleted-entry-id"));
    ignored.extend(["length", "recorded-first-entry-id", "pel-count"].iter().filter(|_| !optional.is_empty()));
    (call.has("ACKED") || !optional.is_empty())
        && replies_agree
        && optional.iter().all(is_allowed)
        && without(ours, &optional, &ignored).matches(&without(theirs, &optional, &ignored))
}

/// Returns whether the trim was allowed to delete the entry `id`. `keeper` is the one of `streams` that still has that entry.
fn may_delete(call: &Call, id: Id, keeper: &Value, streams: [&Value; 2]) -> bool {
    let threshold = call.args.iter().skip_while(|arg| *arg != "~").nth(1).and_then(|arg| parse_id(arg));
    let is_excess = threshold.is_some_and(|threshold| match call.has("MINID") {
        true => id < threshold,
        false => streams.iter().all(|stream| list(stream, "entries").len() as u64 >= threshold.0),
    });
    let is_pending = |stream: &Value| list(stream, "groups").iter().any(|group| ids(group, "pending").contains(&id));
    let is_unread = |group: &Value| group.field("last-delivered-id").and_then(|last| parse_id(last.text())) < Some(id);
    let is_needed = is_pending(keeper) || list(keeper, "groups").iter().any(is_unread);
    let dangles = streams.iter().any(|stream| is_pending(stream) && !ids(stream, "entries").contains(&id));
    is_excess && !dangles && !(call.has("ACKED") && is_needed)
}

/// Returns a copy of a stream without the given `entries` and their pending entries, and with `fields` masked.
fn without(contents: &Value, entries: &BTreeSet<Id>, fields: &[&str]) -> Value {
    let mut contents = contents.clone();
    contents.walk(&|value| {
        for pair in value.items_mut().as_chunks_mut::<2>().0 {
            let is_entry_list = matches!(pair[0].text(), "entries" | "pending");
            if fields.contains(&pair[0].text()) {
                pair[1] = Value::note("ignored");
            } else if is_entry_list && let Value::List(_, items) = &mut pair[1] {
                items.retain(|item| id_of(item).is_none_or(|id| !entries.contains(&id)));
            }
        }
    });
    contents
}

fn list<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    value.field(name).map_or(&[], Value::items)
}

fn ids(value: &Value, name: &str) -> BTreeSet<Id> {
    list(value, name).iter().filter_map(id_of).collect()
}

fn id_of(entry: &Value) -> Option<Id> {
    parse_id(entry.items().first()?.text())
}

fn parse_id(text: &str) -> Option<Id> {
    let (time, sequence) = text.split_once('-').unwrap_or((text, "0"));
    time.parse().ok().zip(sequence.parse().ok())
}
