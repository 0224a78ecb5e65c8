//! LATENCY DOCTOR: a readable report of latency events, with advice. The introduction and the event lines match Redis,
//! because users search for them. The advice is specific to coreslot.

use super::{Monitor, Series};
use coreslot_contract::settings::Settings;
use std::fmt::Write;

/// Returns the report on the events that `monitor` has recorded. `now` is in Unix milliseconds.
pub fn report(monitor: &Monitor, settings: &Settings, now: u64) -> String {
    if monitor.events().len() == 0 {
        return match settings.latency_monitor_threshold {
            0 => DISABLED.to_string(),
            _ => NO_SPIKES.to_string(),
        };
    }
    let mut text = String::from(INTRODUCTION);
    for (number, (event, series)) in (1..).zip(monitor.events()) {
        let _ = writeln!(text, "{number}. {event}: {}", describe(series, now));
    }
    text.push_str("\nI have a few advices for you:\n\n");
    for (event, _) in monitor.events() {
        for advice in advice(event, settings) {
            let _ = writeln!(text, "- {event}: {advice}");
        }
    }
    text
}

fn describe(series: &Series, now: u64) -> String {
    let count = series.samples().len().max(1) as u64;
    let times = series.samples().map(|sample| sample.milliseconds);
    let average = times.clone().sum::<u64>() / count;
    let deviation = times.map(|time| time.abs_diff(average)).sum::<u64>() / count;
    let oldest = series.samples().next().map_or(now / 1000, |sample| sample.at);
    let period = (now / 1000).saturating_sub(oldest).max(1) as f64 / count as f64;
    format!(
        "{count} latency spikes (average {average}ms, mean deviation {deviation}ms, period {period:.2} sec). \
         Worst all time event {}ms.",
        series.worst()
    )
}

fn advice(event: &str, settings: &Settings) -> Vec<String> {
    match event {
        "command" => {
            let threshold = settings.latency_monitor_threshold.saturating_mul(1000);
            let logged = u64::try_from(settings.slowlog_log_slower_than).is_ok_and(|slower| slower <= threshold);
            let inspect = "use SLOWLOG GET to find the slow commands. A command that processes many \
                           elements delays every client of its core."
                .to_string();
            let log = format!(
                "the slow log threshold is too high to record them all: use CONFIG SET slowlog-log-slower-than {threshold}."
            );
            if logged { vec![inspect] } else { vec![inspect, log] }
        }
        "fast-command" => vec![
            "an O(1) or O(log N) command was slow, which suggests a stalled thread: check for other processes on \
             the same CPU, CPU steal time, or swapping."
                .to_string(),
        ],
        "expire-cycle" => vec!["many keys expire at the same time: add jitter to their TTLs.".to_string()],
        "eviction-cycle" | "eviction-del" => {
            vec![
                "a lot of data was evicted at once: lower maxmemory in small steps, and avoid very large values."
                    .to_string(),
            ]
        }
        _ if event.starts_with("aof-") => vec![
            "the disk is slow: use a local SSD without other writers, or relax appendfsync to everysec.".to_string(),
        ],
        _ => Vec::new(),
    }
}

const DISABLED: &str = "I'm sorry, Dave, I can't do that. Latency monitoring is disabled in this Redis instance. \
    You may use \"CONFIG SET latency-monitor-threshold <milliseconds>.\" in order to enable it.\n";

const NO_SPIKES: &str =
    "Dave, no latency spike was observed during the lifetime of this Redis instance, not in the slightest bit.\n";

const INTRODUCTION: &str =
    "Dave, I have observed latency spikes in this Redis instance. You don't mind talking about it, do you Dave?\n\n";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_report_shows_monitor_state() {
        let mut settings = Settings::default();
        assert!(report(&Monitor::default(), &settings, 0).starts_with("I'm sorry, Dave"));
        settings.latency_monitor_threshold = 5;
        assert!(report(&Monitor::default(), &settings, 0).starts_with("Dave, no latency spike"));
    }

    #[test]
    fn report_has_summary_and_advice() {
        let mut monitor = Monitor::default();
        monitor.record("command", 100, 1, 10_000);
        monitor.record("command", 300, 1, 20_000);
        let settings = Settings { latency_monitor_threshold: 1, ..Settings::default() };
        let text = report(&monitor, &settings, 30_000);
        let line = "1. command: 2 latency spikes (average 200ms, mean deviation 100ms, period 10.00 sec). Worst all time event 300ms.\n";
        assert!(text.contains(line), "{text}");
        assert!(text.contains("CONFIG SET slowlog-log-slower-than 1000"), "{text}");
    }
}
