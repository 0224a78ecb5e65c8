//! Process management, logging and operating system settings.

use super::{INT, NO_FORK, OWN_THREADS};
use crate::config::directive::{Directive, choice, flag, number, special, text};
use crate::config::value::{Kind, Value};

const FACILITIES: &[&str] = &["user", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7"];
const SHUTDOWN: &[&str] = &["default", "save", "nosave", "now", "force", "safe", "failover"];

pub(super) const ROWS: &[Directive] = &[
    special("dir", Kind::Directory, ".", "Working directory, for data files and relative paths.")
        .protected()
        .not_while_loading(),
    text("hash-seed", "", "Fixed seed of the key hash, which determines the SCAN order. Only a random one (empty) resists crafted collisions.")
        .immutable()
        .hidden(),
    flag("daemonize", "no", "Run in the background.").immutable(),
    choice("supervised", &["upstart", "systemd", "auto", "no"], "no", "Service manager to notify of readiness.")
        .immutable(),
    text("pidfile", "", "The file that holds the process id while the node runs.").immutable(),
    choice("loglevel", &["debug", "verbose", "notice", "warning", "nothing"], "notice", "Minimum severity to log."),
    choice("log-format", &["legacy", "logfmt", "json"], "legacy", "Log line format; legacy is Redis's."),
    choice("log-timestamp-format", &["legacy", "iso8601", "milliseconds"], "legacy", "Log timestamp format."),
    text("logfile", "", "The file to log to; empty means standard output.").immutable(),
    flag("hide-user-data-from-log", "no", "Keep keys, values, client names and user names out of the log."),
    flag("syslog-enabled", "no", "Log to syslog too.").immutable(),
    text("syslog-ident", "redis", "Program name in syslog entries.").immutable(),
    choice("syslog-facility", FACILITIES, "local0", "The syslog facility.").immutable(),
    flag("always-show-logo", "no", "Begin the log with a logo.").immutable().without_effect("coreslot has no logo"),
    flag("set-proc-title", "yes", "Show the node's address and mode in process lists.").immutable(),
    text("proc-title-template", "{title} {listen-addr} {server-mode}", "Template for the process title.")
        .check(title_template),
    flag("crash-log-enabled", "yes", "Log a report when the process crashes."),
    flag("crash-memcheck-enabled", "yes", "Test the memory when the process crashes.")
        .without_effect("coreslot has no memory test"),
    flag("use-exit-on-panic", "no", "Exit instead of aborting on an internal error.")
        .hidden()
        .without_effect("an internal error always aborts, and leaves a report"),
    number(
        "watchdog-period",
        0,
        INT,
        "0",
        "Log a stack trace when an event loop iteration takes this many milliseconds; 0 is off.",
    )
    .hidden()
    .without_effect("use latency-monitor-threshold to record stalls"),
    special("shutdown-on-sigint", Kind::Choices(SHUTDOWN), "default", "How SIGINT shuts the node down.")
        .check(save_or_nosave),
    special("shutdown-on-sigterm", Kind::Choices(SHUTDOWN), "default", "How SIGTERM shuts the node down.")
        .check(save_or_nosave),
    number("shutdown-timeout", 0, INT, "10", "How many seconds a shutdown waits for replicas that lag behind."),
    special("oom-score-adj", Kind::OomScoreAdj, "no", "Whether to adjust the kernel's out-of-memory score."),
    special(
        "oom-score-adj-values",
        Kind::OomScores,
        "0 200 800",
        "OOM scores of a primary and a replica; the third value is unused.",
    ),
    flag("disable-thp", "yes", "Turn transparent huge pages off for this process.").immutable(),
    text("ignore-warnings", "", "Startup warnings to ignore.")
        .without_effect("Redis's only such warning concerns fork, which coreslot does not use"),
    number("io-threads", 1, 128, "1", "Number of Redis I/O threads.").without_effect(OWN_THREADS),
    flag("io-threads-do-reads", "no", "Use Redis I/O threads for reads.").without_effect(OWN_THREADS),
    text("server_cpulist", "", "The CPUs of Redis's server threads.")
        .immutable()
        .newer_alias("server-cpulist")
        .without_effect(OWN_THREADS),
    text("bio_cpulist", "", "The CPUs of Redis's background threads.")
        .immutable()
        .newer_alias("bio-cpulist")
        .without_effect(OWN_THREADS),
    text("aof_rewrite_cpulist", "", "The CPUs of Redis's AOF child.")
        .immutable()
        .newer_alias("aof-rewrite-cpulist")
        .without_effect(NO_FORK),
    text("bgsave_cpulist", "", "The CPUs of Redis's snapshot child.")
        .immutable()
        .newer_alias("bgsave-cpulist")
        .without_effect(NO_FORK),
];

fn save_or_nosave(value: &Value) -> Result<(), &'static str> {
    match value {
        Value::Choices(words) if words.contains(&"save") && words.contains(&"nosave") => {
            Err("shutdown options SAVE and NOSAVE can't be used simultaneously")
        }
        _ => Ok(()),
    }
}

/// Checks that a process title template uses only Redis's variables, and contains more than just `{title}` and whitespace.
fn title_template(value: &Value) -> Result<(), &'static str> {
    const VARIABLES: [&str; 7] =
        ["title", "listen-addr", "server-mode", "port", "tls-port", "unixsocket", "config-file"];
    const INVALID: &str = "template format is invalid or contains unknown variables";
    let template = String::from_utf8_lossy(value.bytes());
    let mut rest = template.as_ref();
    while let Some((_, variable)) = rest.split_once('{') {
        let (name, after) = variable.split_once('}').ok_or(INVALID)?;
        if !VARIABLES.contains(&name) {
            return Err(INVALID);
        }
        rest = after;
    }
    if template.replace("{title}", "").trim().is_empty() { Err(INVALID) } else { Ok(()) }
}
