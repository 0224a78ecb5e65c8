//! Log line formats: Redis's own, or a structured one (`log-format`, `log-timestamp-format`).
//!
//! Lines for the systemd journal have a priority prefix, which the journal strips.

use crate::config::{Config, key};
use jiff::ZonedDateTime;
use std::os::unix::fs::MetadataExt;

/// The formatting options for log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LineForm {
    format: Format,
    time: TimeForm,
    /// Whether the output goes to the systemd journal, so that lines need a priority prefix.
    pub for_journal: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Format {
    #[default]
    Legacy,
    Logfmt,
    Json,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TimeForm {
    #[default]
    Legacy,
    Iso8601,
    Milliseconds,
}

impl LineForm {
    /// Returns the configured format.
    pub fn of(config: &Config) -> LineForm {
        let format = match config.choice(key!("log-format")) {
            "logfmt" => Format::Logfmt,
            "json" => Format::Json,
            _ => Format::Legacy,
        };
        let time = match config.choice(key!("log-timestamp-format")) {
            "iso8601" => TimeForm::Iso8601,
            "milliseconds" => TimeForm::Milliseconds,
            _ => TimeForm::Legacy,
        };
        LineForm { format, time, for_journal: config.path(key!("logfile")).is_none() && is_stdout_journal() }
    }

    /// Formats a line. `mark` is the level character, and `role` the node's role letter.
    pub fn line(self, time: &ZonedDateTime, role: char, mark: char, text: &str) -> String {
        let time = match self.time {
            TimeForm::Legacy => time.strftime("%d %b %Y %H:%M:%S.%3f").to_string(),
            TimeForm::Iso8601 => time.strftime("%Y-%m-%dT%H:%M:%S.%3f%:z").to_string(),
            TimeForm::Milliseconds => time.timestamp().as_millisecond().to_string(),
        };
        let pid = std::process::id();
        let (level, priority) = match mark {
            '#' => ("warning", 4),
            '*' => ("notice", 5),
            '-' => ("info", 6),
            _ => ("debug", 7),
        };
        let long_role = if role == 'S' { "replica" } else { "primary" };
        let line = match self.format {
            Format::Legacy => format!("{pid}:{role} {time} {mark} {text}\n"),
            Format::Logfmt => {
                format!("pid={pid} role={long_role} timestamp=\"{time}\" level={level} message=\"{}\"\n", escape(text))
            }
            Format::Json => format!(
                "{{\"pid\":{pid},\"role\":\"{long_role}\",\"timestamp\":\"{time}\",\"level\":\"{level}\",\"message\":\"{}\"}}\n",
                escape(text)
            ),
        };
        if self.for_journal { format!("<{priority}>{line}") } else { line }
    }
}

/// Returns whether standard output goes to the journal. Source: systemd.exec(5), `$JOURNAL_STREAM`.
fn is_stdout_journal() -> bool {
    let found = std::fs::metadata("/proc/self/fd/1").map(|found| format!("{}:{}", found.dev(), found.ino()));
    matches!((found, std::env::var("JOURNAL_STREAM")), (Ok(output), Ok(journal)) if output == journal)
}

/// Escapes text for a double-quoted JSON string.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\\' | '"' => escaped.extend(['\\', character]),
            '\n' => escaped.push_str("\\n"),
            character if character.is_control() => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
            character => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use jiff::tz::TimeZone;

    fn line(options: &str, role: char, mark: char, text: &str) -> String {
        let mut config = Config::default();
        config.load_text(options.as_bytes()).unwrap();
        let time = Timestamp::from_millisecond(1_795_364_214_123).unwrap().to_zoned_datetime(TimeZone::UTC);
        let form = LineForm { for_journal: options.is_empty(), ..LineForm::of(&config) };
        form.line(&time, role, mark, text).replace(&std::process::id().to_string(), "PID")
    }

    #[test]
    fn formats_legacy_logfmt_and_json() {
        assert_eq!(line("", 'M', '#', "said \"a\""), "<4>PID:M 22 Nov 2026 16:16:54.123 # said \"a\"\n");
        assert_eq!(
            line("log-format logfmt\nlog-timestamp-format iso8601", 'S', '*', "said \"a\""),
            "pid=PID role=replica timestamp=\"2026-11-22T16:16:54.123+00:00\" level=notice message=\"said \\\"a\\\"\"\n"
        );
        assert_eq!(
            line("log-format json\nlog-timestamp-format milliseconds", 'M', '.', "a\\b\n\x1b"),
            "{\"pid\":PID,\"role\":\"primary\",\"timestamp\":\"1795364214123\",\"level\":\"debug\",\
             \"message\":\"a\\\\b\\n\\u001b\"}\n"
        );
    }
}
