//! `/history`: the flight recorder's samples and stalls as JSON.

use super::refusal::Refusal;
use coreslot_cores::clock;
use coreslot_plane::recorder::{KEPT_SECONDS, Recorder, SECOND, Sample};
use serde_json::json;

const MAX_POINTS: u64 = 600;
const MAX_STALLS: usize = 200;
const MS: u64 = 1_000_000;

/// Returns the history of the period in the query string: `seconds` up to the Unix time `until`, by default everything.
pub(super) fn document(recorder: &Recorder, query: &str) -> Result<String, Refusal> {
    let now_ms = clock::monotonic_ns() / MS;
    let origin_ms = (clock::unix_us() / 1000).saturating_sub(now_ms);
    let end_ms = parameter(query, "until")?.map_or(u64::MAX, |until| until * 1000).min(origin_ms + now_ms);
    let seconds = parameter(query, "seconds")?.unwrap_or((now_ms / 1000 + 1).max(60)).clamp(1, KEPT_SECONDS);
    let (start_ms, step) = (end_ms.saturating_sub(seconds * 1000), seconds.div_ceil(MAX_POINTS));
    let span = start_ms.saturating_sub(origin_ms) * MS..end_ms.saturating_sub(origin_ms) * MS;
    let (samples, (total, stalls)) = (recorder.samples(&span, step as u32), recorder.stalls(&span, MAX_STALLS));
    let times = Vec::from_iter(samples.iter().map(|sample| origin_ms + u64::from(sample.second) * SECOND / MS));
    let mut series = json!({ "time_ms": times });
    for (index, name) in Sample::COLUMNS.into_iter().enumerate() {
        series[name] = samples.iter().map(|sample| sample.values[index]).collect();
    }
    let stalls = Vec::from_iter(stalls.iter().map(|stall| {
        json!({
            "time_ms": origin_ms + stall.span.start / MS, "duration_ms": stall.length() / MS, "count": stall.count,
            "cause": stall.cause.name(), "detail": stall.detail(), "advice": stall.cause.advice(),
        })
    }));
    let document = json!({
        "start_ms": start_ms, "end_ms": end_ms, "step_ms": step * 1000, "series": series, "stall_count": total, "stalls": stalls,
    });
    Ok(document.to_string())
}

fn parameter(query: &str, name: &str) -> Result<Option<u64>, Refusal> {
    let text = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    let invalid =
        |_| Refusal { reason: format!("'{name}' must be a whole number of seconds."), ..Refusal::BAD_REQUEST };
    text.map(|text| text.parse::<u32>().map(u64::from).map_err(invalid)).transpose()
}
