//! `/history`: the flight recorder's samples and stalls as JSON. A file keeps the last minutes for the next process.

use super::refusal::Refusal;
use crate::config::{Config, key};
use coreslot_cores::{clock, unpinned};
use coreslot_plane::recorder::{KEPT_SECONDS, Recorder, SECOND, Sample, WeakRecorder};
use serde_json::json;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

const MAX_POINTS: u64 = 600;
const MAX_STALLS: usize = 200;
const MS: u64 = 1_000_000;
const SAVED_PERIOD: &str = "seconds=300";
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// The file that the previous process has left.
static PREVIOUS: OnceLock<PathBuf> = OnceLock::new();

/// Starts a thread that keeps the last minutes in a file in `dir`, if there is an HTTP port. A slow disk then delays nothing else.
pub(crate) fn start_saving(recorder: WeakRecorder, config: &Config) -> io::Result<()> {
    let port = config.number::<u16>(key!("http-port"));
    if port == 0 {
        return Ok(());
    }
    let dir = config.dir();
    let path = dir.join(format!("history-{port}.json"));
    let previous = PREVIOUS.get_or_init(|| dir.join(format!("history-{port}.previous.json")));
    // The file is created only under load, so a process that crashes at startup does not displace it.
    _ = fs::rename(&path, previous);
    unpinned::spawn_light("history", move || {
        let mut saved_ns = 0;
        while let Some(recorder) = recorder.upgrade() {
            let span = std::mem::replace(&mut saved_ns, clock::monotonic_ns()).saturating_sub(SECOND)..u64::MAX;
            let has_commands = recorder.samples(&span, 1).iter().any(|sample| sample.values[0] > 0);
            if has_commands && let Ok(text) = document(&recorder, SAVED_PERIOD) {
                // A full or read-only disk has its own reports.
                _ = overwrite(&path, text);
            }
            drop(recorder);
            std::thread::sleep(SAVE_INTERVAL);
        }
    })
}

/// Replaces the file's contents with one write, so that it is valid whenever the process ends. A rename would start disk I/O.
fn overwrite(path: &Path, text: String) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    let mut bytes = text.into_bytes();
    bytes.resize(bytes.len().max(file.metadata()?.len() as usize), b' ');
    file.write_all_at(&bytes, 0)
}

/// Returns the history of the period in the query string: `seconds` up to the Unix time `until`, by default everything.
pub(super) fn document(recorder: &Recorder, query: &str) -> Result<String, Refusal> {
    if query == "previous" {
        let missing = Refusal { reason: "No earlier process has left a history.".into(), ..Refusal::UNKNOWN };
        return PREVIOUS.get().and_then(|path| fs::read_to_string(path).ok()).ok_or(missing);
    }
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
