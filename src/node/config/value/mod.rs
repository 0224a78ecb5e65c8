//! Directive values: parsing, and formatting for CONFIG GET and redis.conf.

mod memory;
mod special;

use coreslot_base::notify::Class;
use coreslot_contract::ack_policy::AckPolicy;
use coreslot_contract::settings::OutputLimit;
use coreslot_resp::quote::{quote, quote_if_needed};
use std::borrow::Cow;
use std::path::Path;

/// The reason why a value was rejected, using Redis's message if there is one.
pub type Refusal = Cow<'static, str>;

/// The value of a directive. The directive's [`Kind`] determines the variant.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `yes` or `no`.
    Bool(bool),
    /// An integer. Memory sizes are in bytes.
    Number(i128),
    /// A number that is written in octal.
    Octal(i128),
    /// A percentage, in place of a number of bytes.
    Percent(u8),
    /// A string, a directory, or a list of CPUs.
    Text(Vec<u8>),
    /// One of the directive's keywords.
    Choice(&'static str),
    /// A subset of the directive's keywords, in table order.
    Choices(Vec<&'static str>),
    /// The save points, each a number of seconds and a minimum number of changes.
    Save(Vec<(i64, i64)>),
    /// The output buffer limits for normal clients, replicas and pub/sub clients, in that order.
    OutputLimits([OutputLimit; 3]),
    /// The OOM score adjustments for a primary, a replica and a child process. The third is unused.
    OomScores([i64; 3]),
    /// The classes of keyspace events to publish.
    Notify(Class),
    /// Addresses to listen on.
    Bind(Vec<Vec<u8>>),
    /// Host and port of the primary, if there is one.
    ReplicaOf(Option<(Vec<u8>, u16)>),
    /// A list of percentiles, each from 0 to 100.
    Percentiles(Vec<f64>),
    /// The acknowledgements that a write needs before its reply is sent.
    AckPolicy(AckPolicy),
}

impl Value {
    /// Parses a value from `args`. `old` is the previous value, for kinds that are updated incrementally.
    pub fn read_kind(kind: Kind, args: &[&[u8]], old: Option<&Value>) -> Result<Value, Refusal> {
        use special::*;
        match kind {
            Kind::Choices(known) => choices(args, known),
            Kind::Save => save(args, old),
            Kind::OutputLimits => output_limits(args, old),
            Kind::OomScores => oom_scores(args),
            Kind::Bind => bind(args),
            Kind::ReplicaOf => replica_of(args),
            Kind::Percentiles => percentiles(args),
            Kind::AckPolicy => AckPolicy::parse(args).map(Value::AckPolicy).ok_or(AckPolicy::USAGE.into()),
            _ => {
                let [arg] = args else { return Err("wrong number of arguments".into()) };
                Value::read_single(kind, arg, old)
            }
        }
    }

    fn read_single(kind: Kind, arg: &[u8], old: Option<&Value>) -> Result<Value, Refusal> {
        use special::*;
        match kind {
            Kind::Bool => yes_or_no(arg),
            Kind::Number(min, max) => {
                let number = integer(arg).ok_or("argument couldn't be parsed into an integer")?;
                within(number.into(), min, max).map(Value::Number)
            }
            Kind::Memory(min, max) => {
                let bytes = memory::read(arg).ok_or("argument must be a memory value")?;
                within(bytes.into(), min, max).map(Value::Number)
            }
            Kind::MemoryLimit if arg.ends_with(b"%") || memory::read(arg).is_some() => {
                memory_or_percent(arg, u64::MAX.into())
            }
            Kind::MemoryLimit => Err("argument must be a memory value".into()),
            Kind::MemoryOrPercent(max) => memory_or_percent(arg, max),
            Kind::Octal(min, max) => octal(arg, min, max),
            Kind::Choice(known) => choice(arg, known).map(Value::Choice),
            Kind::OomScoreAdj => match choice(arg, &["no", "yes", "relative", "absolute"])? {
                "relative" => Ok(Value::Choice("yes")),
                keyword => Ok(Value::Choice(keyword)),
            },
            Kind::Directory => directory(arg, old),
            Kind::Notify => notify(arg),
            Kind::CpuList => cpu_list(arg).map(|_| Value::Text(arg.into())),
            _ => Ok(Value::Text(arg.into())),
        }
    }

    /// Formats the value for CONFIG GET.
    pub fn show(&self) -> Vec<u8> {
        match self {
            Value::Bool(yes) => if *yes { "yes" } else { "no" }.into(),
            Value::Number(number) => number.to_string().into(),
            Value::Octal(number) => format!("{number:o}").into(),
            Value::Percent(percent) => format!("{percent}%").into(),
            Value::Text(text) => text.clone(),
            Value::Choice(keyword) => (*keyword).into(),
            Value::Choices(keywords) => keywords.join(" ").into(),
            Value::Save(points) => joined(points.iter().map(|(seconds, changes)| format!("{seconds} {changes}"))),
            Value::OutputLimits(limits) => joined(
                special::CLASSES
                    .iter()
                    .zip(limits)
                    .map(|(class, limit)| format!("{class} {} {} {}", limit.hard, limit.soft, limit.soft_seconds)),
            ),
            Value::OomScores(scores) => joined(scores.iter().map(i64::to_string)),
            Value::Notify(classes) => special::notify_letters(*classes).into(),
            Value::AckPolicy(policy) => policy.to_string().into(),
            Value::Bind(addresses) => addresses.join(&b' '),
            Value::ReplicaOf(None) => Vec::new(),
            Value::ReplicaOf(Some((host, port))) => [host, format!(" {port}").as_bytes()].concat(),
            Value::Percentiles(percentiles) => joined(percentiles.iter().map(|number| special::decimal(*number))),
        }
    }

    /// Formats the value for redis.conf. Returns the arguments of each line, without the directive's name. The result is empty if
    /// the value needs no line.
    pub fn lines(&self, kind: Kind) -> Vec<Vec<u8>> {
        match self {
            Value::Number(bytes) if matches!(kind, Kind::Memory(..) | Kind::MemoryOrPercent(_) | Kind::MemoryLimit) => {
                vec![memory::show(*bytes).into()]
            }
            Value::Text(text) => vec![quote(text)],
            Value::Notify(classes) => {
                let mut letters = self.show();
                // CONFIG GET omits `n` after `A`, as Redis 7.0 does, but the file must keep it.
                if classes.contains(Class::NEW) && !letters.contains(&b'n') {
                    letters.push(b'n');
                }
                vec![quote(&letters)]
            }
            Value::Save(points) if !points.is_empty() => {
                points.iter().map(|(seconds, changes)| format!("{seconds} {changes}").into()).collect()
            }
            Value::OutputLimits(limits) => {
                let line = |(class, limit): (&&str, &OutputLimit)| {
                    let (hard, soft) = (memory::show(limit.hard.into()), memory::show(limit.soft.into()));
                    let class = if *class == "slave" { "replica" } else { class };
                    format!("{class} {hard} {soft} {}", limit.soft_seconds).into()
                };
                special::CLASSES.iter().zip(limits).map(line).collect()
            }
            Value::ReplicaOf(None) => Vec::new(),
            Value::Save(_) | Value::Bind(_) | Value::Percentiles(_) if self.show().is_empty() => vec![quote(b"")],
            Value::ReplicaOf(Some((host, port))) => vec![[quote_if_needed(host), format!(" {port}").into()].concat()],
            Value::Bind(addresses) => {
                let line = addresses.iter().map(|address| quote_if_needed(address)).collect::<Vec<_>>().join(&b' ');
                // Quote a lone address twice if needed, because the config file parser splits a single argument a second time.
                vec![if addresses.len() == 1 { quote_if_needed(&line) } else { line }]
            }
            Value::Percentiles(percentiles) => vec![joined(percentiles.iter().map(f64::to_string))],
            // The variants are listed instead of using `_`, so that a new one with free text is not left unquoted by accident.
            Value::Bool(_)
            | Value::Number(_)
            | Value::Octal(_)
            | Value::Percent(_)
            | Value::Choice(_)
            | Value::Choices(_)
            | Value::Save(_)
            | Value::OomScores(_)
            | Value::AckPolicy(_) => vec![self.show()],
        }
    }

    /// Returns whether the value is `no`, 0 or empty.
    pub fn asks_nothing(&self) -> bool {
        matches!(self.show().as_slice(), b"" | b"no" | b"0")
    }

    /// Returns the bytes of a `Text`; empty for other variants.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Value::Text(text) => text,
            _ => b"",
        }
    }
}

/// Parses a CPU list such as `0-3,6` into CPU numbers, in the order given. Returns `None` if the list is invalid.
pub fn cpus(list: &[u8]) -> Option<Vec<usize>> {
    special::cpu_list(list).ok()
}

/// Checks that `path` is a directory that this process may enter. Fails with the OS error message.
pub(super) fn enterable(path: &Path) -> Result<(), Refusal> {
    match path.join(".").metadata() {
        Ok(_) => Ok(()),
        Err(error) => Err(os_message(&error).into()),
    }
}

/// Returns the OS message for `error`, without the error number that Rust appends.
pub(super) fn os_message(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error") {
        Some((message, _)) => message.to_owned(),
        None => text,
    }
}

fn joined(parts: impl Iterator<Item = String>) -> Vec<u8> {
    parts.collect::<Vec<_>>().join(" ").into()
}

/// The type of a directive's value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// `yes` or `no`.
    Bool,
    /// A decimal integer within bounds.
    Number(i128, i128),
    /// A number of bytes within bounds, with units.
    Memory(i128, i128),
    /// A number of bytes, or a percentage up to 100.
    MemoryOrPercent(i128),
    /// Bytes, or a percentage of the memory that the process may use.
    MemoryLimit,
    /// An octal integer within bounds.
    Octal(i128, i128),
    /// Any string. An empty string means that the parameter is unset.
    Text,
    /// One of these keywords.
    Choice(&'static [&'static str]),
    /// A subset of these keywords. The first keyword represents the empty set.
    Choices(&'static [&'static str]),
    /// The keywords of `oom-score-adj`, where `relative` is a synonym for `yes`.
    OomScoreAdj,
    /// A directory that exists.
    Directory,
    /// Save points, each a number of seconds and a minimum number of changes.
    Save,
    /// Quadruples of client class, hard limit, soft limit, soft seconds.
    OutputLimits,
    /// Three OOM score adjustments: for a primary, a replica and a child process.
    OomScores,
    /// Keyspace event classes, one letter each.
    Notify,
    /// Addresses to listen on.
    Bind,
    /// Host and port, or `no one`.
    ReplicaOf,
    /// A list of percentiles, each from 0 to 100.
    Percentiles,
    /// An acknowledgement policy and its replica count.
    AckPolicy,
    /// CPU numbers and ranges: `0-3,6`.
    CpuList,
    /// A file-only directive, which has no value and is not available through CONFIG.
    Line(Line),
}

impl Kind {
    /// Returns whether the value can consist of several arguments. If so, a value given as a single argument, in CONFIG SET or in
    /// a file, is split at spaces.
    pub fn is_multi(self) -> bool {
        use Kind::*;
        matches!(self, Choices(_) | Save | OutputLimits | OomScores | Bind | ReplicaOf | Percentiles | AckPolicy)
    }

    /// Returns a summary of the value's syntax, for help texts.
    pub fn shape(self) -> String {
        match self {
            Kind::Bool => "yes|no".into(),
            Kind::Number(min, max) if max < i128::from(i32::MAX) => format!("{min}..{max}"),
            Kind::Number(..) => "number".into(),
            Kind::Memory(..) => "bytes".into(),
            Kind::MemoryOrPercent(_) | Kind::MemoryLimit => "bytes|percent%".into(),
            Kind::Octal(..) => "octal".into(),
            Kind::Text => "text".into(),
            Kind::Choice(keywords) => keywords.join("|"),
            Kind::Choices(keywords) => keywords.join(" "),
            Kind::OomScoreAdj => "no|yes|relative|absolute".into(),
            Kind::Directory => "directory".into(),
            Kind::Save => "seconds changes".into(),
            Kind::OutputLimits => "class hard soft seconds".into(),
            Kind::OomScores => "primary replica child".into(),
            Kind::Notify => "letters".into(),
            Kind::Bind => "address".into(),
            Kind::ReplicaOf => "host port".into(),
            Kind::Percentiles => "percent".into(),
            Kind::AckPolicy => "policy count".into(),
            Kind::CpuList => "cpus".into(),
            Kind::Line(Line::Include) => "path".into(),
            Kind::Line(Line::RenameCommand) => "command name".into(),
            Kind::Line(Line::User) => "name rules".into(),
            Kind::Line(Line::LoadModule) => "path arguments".into(),
            Kind::Line(Line::Sentinel) => "option value".into(),
            Kind::Line(Line::Forgotten) => "value".into(),
        }
    }
}

/// The file-only directives.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Line {
    /// Read another file here.
    Include,
    /// Rename a command.
    RenameCommand,
    /// Define an ACL user.
    User,
    /// Load a module.
    LoadModule,
    /// Configure Sentinel.
    Sentinel,
    /// An obsolete directive that Redis accepts and ignores.
    Forgotten,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::table;
    use proptest::prelude::*;

    fn read(name: &str, args: &[&str]) -> Result<String, String> {
        let row = table::find(name.as_bytes()).unwrap();
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        let old = row.default_value();
        match row.read_value(&args, Some(&old)) {
            Ok(value) => Ok(String::from_utf8(value.show()).unwrap()),
            Err(refusal) => Err(refusal.into_owned()),
        }
    }

    #[test]
    fn numbers_are_strict_and_bounded() {
        assert_eq!(read("port", &["7000"]).unwrap(), "7000");
        assert_eq!(read("port", &["70000"]).unwrap_err(), "argument must be between 0 and 65535 inclusive");
        for wrong in ["", "x", "+1", "01", "-0", " 1", "1 "] {
            assert_eq!(read("port", &[wrong]).unwrap_err(), "argument couldn't be parsed into an integer", "{wrong}");
        }
        assert_eq!(read("hz", &["0"]).unwrap(), "1");
        assert_eq!(read("hz", &["10000"]).unwrap(), "500");
    }

    #[test]
    fn memory_has_units_and_may_be_a_percentage() {
        assert_eq!(read("maxmemory", &["1GB"]).unwrap(), "1073741824");
        assert_eq!(read("maxmemory", &["18446744073709551615"]).unwrap(), "18446744073709551615");
        assert_eq!(read("maxmemory", &["-1"]).unwrap_err(), "argument must be a memory value");
        assert_eq!(read("maxmemory-clients", &["5%"]).unwrap(), "5%");
        assert_eq!(read("maxmemory-clients", &["0%"]).unwrap(), "0");
        assert_eq!(read("maxmemory-clients", &["1k"]).unwrap(), "1000");
        assert_eq!(
            read("maxmemory-clients", &["101%"]).unwrap_err(),
            "percentage argument must be less or equal to 100"
        );
        assert_eq!(read("maxmemory-clients", &["x%"]).unwrap_err(), "argument must be a memory or percent value");
    }

    #[test]
    fn keywords_are_case_insensitive() {
        assert_eq!(read("maxmemory-policy", &["AllKeys-LRU"]).unwrap(), "allkeys-lru");
        assert_eq!(read("appendonly", &["YES"]).unwrap(), "yes");
        assert_eq!(read("oom-score-adj", &["relative"]).unwrap(), "yes");
        assert_eq!(read("shutdown-on-sigint", &["force", "nosave"]).unwrap(), "nosave force");
        assert_eq!(read("appendonly", &["1"]).unwrap_err(), "argument must be 'yes' or 'no'");
        assert_eq!(
            read("loglevel", &["x"]).unwrap_err(),
            "argument(s) must be one of the following: debug, verbose, notice, warning, nothing"
        );
        assert_eq!(
            read("shutdown-on-sigint", &["save", "nosave"]).unwrap_err(),
            "shutdown options SAVE and NOSAVE can't be used simultaneously"
        );
    }

    #[test]
    fn output_limits_change_only_the_named_class() {
        assert_eq!(
            read("client-output-buffer-limit", &["replica", "1mb", "2k", "3"]).unwrap(),
            "normal 0 0 0 slave 1048576 2000 3 pubsub 33554432 8388608 60"
        );
        for (args, refusal) in [
            (&["normal", "1", "2"][..], "Wrong number of arguments in buffer limit configuration."),
            (&["master", "1", "2", "3"], "Invalid client class specified in buffer limit configuration."),
            (&["normal", "0", "0", "x"], "Error in hard, soft or soft_seconds setting in buffer limit configuration."),
        ] {
            assert_eq!(read("client-output-buffer-limit", args).unwrap_err(), refusal);
        }
    }

    #[test]
    fn the_other_special_forms_are_read_and_shown() {
        assert_eq!(read("notify-keyspace-events", &["KEAm"]).unwrap(), "AKEm");
        assert_eq!(read("notify-keyspace-events", &["xgE"]).unwrap(), "gxE");
        assert_eq!(read("latency-tracking-info-percentiles", &["50.5", "1e1"]).unwrap(), "50.5 10");
        assert_eq!(read("unixsocketperm", &["700"]).unwrap(), "700");
        assert_eq!(read("replicaof", &["localhost", "1"]).unwrap(), "localhost 1");
        assert_eq!(read("replicaof", &["NO", "one"]).unwrap(), "");
        assert_eq!(read("bind", &[""]).unwrap(), "");
        assert_eq!(read("save", &["0", "1"]).unwrap_err(), "Invalid save parameters");
        assert_eq!(read("oom-score-adj-values", &["1", "2", "-2000"]).unwrap(), "1 2 -2000");
        assert_eq!(read("cpu-list", &["1-3,6"]).unwrap(), "1-3,6");
        assert!(read("cpu-list", &["3-1"]).is_err());
        assert_eq!(
            read("notify-keyspace-events", &["KEAq"]).unwrap_err(),
            "Invalid event class character. Use 'Ag$lshzxeKEtmdn'."
        );
    }

    #[test]
    fn lists_of_cpus_keep_their_order() {
        assert_eq!(cpus(b"6,1-3").unwrap(), [6, 1, 2, 3]);
        assert_eq!(cpus(b"").unwrap(), [0usize; 0]);
        assert_eq!(cpus(b"1,,2"), None);
        assert_eq!(cpus(b"0-99999999999"), None);
    }

    proptest! {
        #[test]
        fn reading_never_panics(
            row in 0..table::all().count(),
            args in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..12), 0..6),
        ) {
            let row = table::all().nth(row).unwrap();
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let _ = row.read_value(&args, None);
        }

        #[test]
        fn formatted_value_round_trips(number in any::<u32>(), percent in 1u8..=100) {
            for (name, text) in [("maxmemory", number.to_string()), ("maxmemory-clients", format!("{percent}%"))] {
                prop_assert_eq!(read(name, &[&text]).unwrap(), text);
            }
        }
    }
}
