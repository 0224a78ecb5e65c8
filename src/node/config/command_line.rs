//! The command line: redis-server's grammar, `coreslot [redis.conf | -] [--directive value ...] [-]`.
//!
//! As in Redis, the arguments are converted to configuration file lines, so that even unusual forms mean what they do in Redis:
//! `--save 900 1`, `--save ''`, `--port --1`, or `"--maxmemory 1gb"` as one argument. A first pass joins each directive and its
//! values into `--name=values`. clap cannot do that, because where a directive ends depends on the arguments that follow. Then
//! clap, configured from the directive table, handles names, switches and help. Finally, the lines are parsed like a file.

use super::directive::Meaning;
use super::error::ConfigError;
use super::{Config, manual, reference, table};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use clap_complete::Shell;
use coreslot_base::text_file;
use coreslot_base::version::{VERSION, git_dirty, git_sha1};
use coreslot_resp::quote::quote;
use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// What the command line asks for.
#[derive(Debug)]
pub enum Invocation {
    /// Start a node.
    Run(Box<Config>),
    /// Report the contents of the data directory and verify their integrity.
    Inspect(Box<Config>),
    /// Print this to standard output and exit with success.
    Print(String),
}

/// The maximum width of `--help`, in columns.
const HELP_WIDTH: usize = 120;

/// Switches that are not directives.
const SWITCHES: [&str; 9] = [
    "check-config",
    "check-data",
    "help-directives",
    "help",
    "version",
    "man-page",
    "completions-bash",
    "completions-zsh",
    "completions-fish",
];

/// Generates a man page or a completion script from the command definition.
type Page = fn(Command) -> String;

/// Switches that print generated files, for packaging.
const PAGES: [(&str, Page); 4] = [
    ("man-page", manual::man_page),
    ("completions-bash", |command| manual::completions(command, Shell::Bash)),
    ("completions-zsh", |command| manual::completions(command, Shell::Zsh)),
    ("completions-fish", |command| manual::completions(command, Shell::Fish)),
];

/// Parses the arguments that follow the program name. If `-` is given, also reads configuration lines from `input`.
pub fn parse(args: impl IntoIterator<Item = OsString>, input: impl Read) -> Result<Invocation, ConfigError> {
    let mut args: Vec<Vec<u8>> = args.into_iter().map(OsString::into_vec).collect();
    if let [subcommand, dir] = args.as_slice()
        && subcommand == b"check"
    {
        args = vec![b"--dir".to_vec(), dir.clone(), b"--check-data".to_vec()];
    }
    let grouped = GroupedArgs::from_args(args);
    let matches = match command().try_get_matches_from(grouped.for_clap()) {
        Ok(matches) => matches,
        Err(error) => return handle_clap_error(&error, &grouped, input),
    };
    if matches.get_flag("version") {
        return Ok(Invocation::Print(version()));
    }
    if let Some((_, page)) = PAGES.iter().find(|(name, _)| matches.get_flag(name)) {
        return Ok(Invocation::Print(page(command())));
    }
    if matches.get_flag("help-directives") {
        return Ok(Invocation::Print(reference::markdown()));
    }
    let config = grouped.load(&directive_lines(&matches), input)?;
    if matches.get_flag("check-config") {
        config.check_what_it_names()?;
        let mut report = config.warnings();
        report.extend(config.certificate_warning());
        report.push("The configuration is valid.".into());
        return Ok(Invocation::Print(report.join("\n") + "\n"));
    }
    let config = Box::new(config);
    Ok(if matches.get_flag("check-data") { Invocation::Inspect(config) } else { Invocation::Run(config) })
}

/// Returns the version line in redis-server's format, for programs that look for `v=`. It includes coreslot's own version.
pub fn version() -> String {
    let (sha, dirty) = (git_sha1(), git_dirty());
    format!("Redis server v=7.0.15 sha={sha}:{dirty} malloc=slots bits=64 build=coreslot-{VERSION}\n")
}

/// One directive on the command line. `rest` holds its values in configuration file syntax.
struct DirectiveArg {
    name: Vec<u8>,
    rest: Vec<u8>,
}

/// The arguments, grouped by directive.
#[derive(Default)]
struct GroupedArgs {
    file: Option<Vec<u8>>,
    from_input: bool,
    switches: Vec<OsString>,
    directives: Vec<DirectiveArg>,
}

impl GroupedArgs {
    fn from_args(args: Vec<Vec<u8>>) -> GroupedArgs {
        let mut grouped = GroupedArgs::default();
        // Whether the last directive has a value. If so, an argument like `--x` starts a new directive; otherwise it is the
        // value.
        let mut complete = true;
        let last = args.len().saturating_sub(1);
        for (index, arg) in args.iter().enumerate() {
            let next_is_option = args.get(index + 1).is_none_or(|next| next.starts_with(b"--"));
            match arg.strip_prefix(b"--").filter(|_| complete) {
                _ if index == 0 && [&b"-h"[..], b"-v"].contains(&arg.as_slice()) => grouped.switch(arg),
                _ if arg == b"-" && (index == 0 || index == last) => grouped.from_input = true,
                Some(name) if SWITCHES.iter().any(|switch| switch.as_bytes() == name) => grouped.switch(arg),
                Some(option) => complete = grouped.option(option, next_is_option),
                None if grouped.is_file(index, arg, complete) => grouped.file = Some(arg.clone()),
                None => {
                    grouped.value(arg);
                    complete = true;
                }
            }
        }
        grouped
    }

    fn switch(&mut self, arg: &[u8]) {
        self.switches.push(OsStr::from_bytes(arg).to_owned());
    }

    /// Starts a directive and returns whether it already has a value. Values may follow in the same argument after a space or,
    /// unlike in Redis, after `=`. A bare `--save` means no save points.
    fn option(&mut self, option: &[u8], next_is_option: bool) -> bool {
        let end = option.iter().position(|byte| byte.is_ascii_whitespace() || *byte == b'=');
        let (name, rest) = option.split_at(end.unwrap_or(option.len()));
        let mut directive = DirectiveArg { name: name.to_ascii_lowercase(), rest: Vec::new() };
        match rest.split_first() {
            Some((b'=', value)) => directive.rest = quote(value),
            Some((_, values)) => directive.rest = values.to_vec(),
            None if name.eq_ignore_ascii_case(b"save") && next_is_option => directive.rest = quote(b""),
            None => {}
        }
        let complete = !directive.rest.trim_ascii().is_empty();
        self.directives.push(directive);
        complete
    }

    /// Returns whether `arg` is the configuration file: the first argument, unless it is an option. Unlike in Redis, the name of
    /// an existing file may also follow a complete single-valued directive.
    fn is_file(&self, index: usize, arg: &[u8], complete: bool) -> bool {
        if index == 0 {
            return !arg.starts_with(b"-");
        }
        let single = |directive: &DirectiveArg| table::find(&directive.name).is_some_and(|row| !row.kind.is_multi());
        self.file.is_none()
            && complete
            && self.directives.last().is_none_or(single)
            && Path::new(OsStr::from_bytes(arg)).is_file()
    }

    fn value(&mut self, arg: &[u8]) {
        match self.directives.last_mut() {
            Some(directive) => {
                if !directive.rest.is_empty() && !directive.rest.ends_with(b" ") {
                    directive.rest.push(b' ');
                }
                directive.rest.extend(quote(arg));
            }
            // Redis also accepts a directive without dashes directly after the file.
            None => self.directives.push(DirectiveArg { name: arg.to_ascii_lowercase(), rest: Vec::new() }),
        }
    }

    /// Loads the file, then `input` if requested, then the options in `lines`.
    fn load(&self, lines: &[u8], mut input: impl Read) -> Result<Config, ConfigError> {
        let mut more = Vec::new();
        if self.from_input {
            let read = input.read_to_end(&mut more).and_then(|_| text_file::decode_config(more));
            more =
                read.map_err(|error| ConfigError::new(format!("Can't read the configuration from stdin: {error}")))?;
            more.push(b'\n');
        }
        more.extend(lines);
        let mut config = Config::default();
        match &self.file {
            Some(path) => config.load_file(Path::new(OsStr::from_bytes(path)), &more)?,
            None if self.from_input => config.load_text(&more)?,
            None => config.load_text(&[b"\n", more.as_slice()].concat())?,
        }
        Ok(config)
    }

    fn for_clap(&self) -> Vec<OsString> {
        let mut args = vec![OsString::from("coreslot")];
        args.extend(self.switches.iter().cloned());
        for DirectiveArg { name, rest } in &self.directives {
            // clap knows a family of directives only by the name of its row.
            let family = table::find_for_line(name).filter(|_| table::find(name).is_none());
            let name = family.map_or(&name[..], |row| row.name.as_bytes());
            args.push(OsString::from_vec([b"--", name, b"=", rest].concat()));
        }
        if let Some(file) = &self.file {
            args.push("--".into());
            args.push(OsString::from_vec(file.clone()));
        }
        args
    }
}

/// Builds the clap command, with one argument per directive, grouped and documented as in the directive table.
fn command() -> Command {
    let mut command = Command::new("coreslot")
        .about("A Redis Cluster node: one process per machine, one pinned thread per CPU core.")
        .override_usage("coreslot [redis.conf | -] [--directive value [value ...]] ... [-]")
        .after_help(EXAMPLES)
        .max_term_width(HELP_WIDTH)
        .next_line_help(true)
        .disable_version_flag(true)
        .disable_help_subcommand(true)
        .arg(Arg::new("file").value_name("redis.conf").value_parser(value_parser!(PathBuf)).help(FILE_HELP))
        .arg(switch("version", "Print the version.").short('v'))
        .arg(switch("check-config", "Report configuration errors and directives that have no effect, then exit."))
        .arg(switch("check-data", "Verify the files in the data directory, then exit. Short form: coreslot check DIR."))
        .arg(switch("help-directives", "Print the directive reference as Markdown."))
        .args(PAGES.map(|(name, _)| switch(name, "Print this generated file, for packaging.").hide(true)));
    for group in &table::GROUPS {
        command = command.next_help_heading(group.title);
        for row in group.rows {
            let mut arg = Arg::new(row.name)
                .long(row.name)
                .value_name(row.kind.shape())
                .hide(row.hidden || matches!(row.meaning, Meaning::Refused(_)))
                .value_parser(value_parser!(OsString))
                .action(ArgAction::Append)
                .help(help(row));
            for alias in row.alias.into_iter().chain(row.later_name) {
                arg = arg.alias(alias);
            }
            command = command.arg(arg);
        }
    }
    command
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn help(row: &super::directive::Directive) -> String {
    let default = if row.default.is_empty() { String::new() } else { format!(" [{}]", row.default) };
    let note = match row.meaning {
        Meaning::Accepted(reason) => format!(" (No effect: {reason}.)"),
        Meaning::Always(how) => format!(" (Always on: {how}.)"),
        Meaning::Active | Meaning::Refused(_) => String::new(),
    };
    format!("{}{default}{note}", row.doc)
}

const FILE_HELP: &str = "The configuration file, or - for standard input. Options override it.";

/// The text of `-h`. It fits a terminal of 24 lines and 80 columns.
const SHORT_HELP: &str = "\
A Redis Cluster node: one process per machine, one pinned thread per CPU core.

Usage:
  coreslot [redis.conf] [--directive value ...]   Run a node
  coreslot cluster --help    Create, check, resize, back up or restore a cluster
  coreslot top HOST:PORT     Show live statistics
  coreslot check DIR         Verify data files or a backup

Common directives:
  --port 6379                The client port
  --dir PATH                 The data directory
  --data-cores N             Threads that serve data (default: all CPUs but one)
  --cluster-enabled yes      Run as a cluster node
  --appendonly yes           Log every write to disk
  --maxmemory 4gb            The memory limit
  --http-port 9121           Serve the status page and metrics

Options:
  --check-config             Validate the configuration, then exit
  -v, --version              Print the version
  --help                     List all options and directives
";

const EXAMPLES: &str = "\
Examples:
  coreslot                                        a node on port 6379 with defaults
  coreslot /etc/redis/7000.conf                   use a configuration file
  coreslot 7000.conf --loglevel verbose           override one directive
  coreslot --port 7000 --cluster-enabled yes      a cluster node
  coreslot --save 900 1 --save 300 10             repeat a directive
  coreslot --client-output-buffer-limit normal 0 0 0
  echo 'maxmemory 128mb' | coreslot -             read the configuration from standard input
  coreslot 7000.conf --check-config               validate the configuration
  coreslot check /var/lib/coreslot                verify data files or a backup
  coreslot top localhost:7000                     show live statistics
  coreslot cluster --help                         create, check, resize or back up a cluster

Redis 7.0's directives are accepted in a file or as options, except sentinel.";

/// Returns the directives in `matches` as configuration file lines, in command-line order.
fn directive_lines(matches: &ArgMatches) -> Vec<u8> {
    let mut found: Vec<(usize, Vec<u8>)> = Vec::new();
    for row in table::all() {
        let (Some(indices), Some(values)) = (matches.indices_of(row.name), matches.get_many::<OsString>(row.name))
        else {
            continue;
        };
        let lines = values.map(|rest| [row.name.as_bytes(), b" ", rest.as_bytes()].concat());
        found.extend(indices.zip(lines));
    }
    found.sort_by_key(|(index, _)| *index);
    found.iter().map(|(_, line)| line.as_slice()).collect::<Vec<_>>().join(&b'\n')
}

/// Handles a clap error. For `--help`, returns the help text. Otherwise loads the directives as configuration lines, so that the
/// first invalid line, such as an unknown directive, is reported in Redis's format.
fn handle_clap_error(error: &clap::Error, grouped: &GroupedArgs, input: impl Read) -> Result<Invocation, ConfigError> {
    if error.kind() == ErrorKind::DisplayHelp {
        let is_short = grouped.switches.iter().any(|switch| switch == "-h");
        return Ok(Invocation::Print(if is_short { SHORT_HELP.to_owned() } else { error.to_string() }));
    }
    let lines = grouped.directives.iter().map(|directive| [&directive.name[..], b" ", &directive.rest].concat());
    grouped.load(&lines.collect::<Vec<_>>().join(&b'\n'), input)?;
    Err(ConfigError::new(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::key;
    use proptest::prelude::*;
    use std::io;

    fn run(args: &[&str]) -> Config {
        match parse(args.iter().map(OsString::from), io::empty()) {
            Ok(Invocation::Run(config)) => *config,
            other => panic!("{other:?}"),
        }
    }

    fn printed(args: &[&str]) -> String {
        match parse(args.iter().map(OsString::from), io::empty()) {
            Ok(Invocation::Print(text)) => text,
            other => panic!("{other:?}"),
        }
    }

    fn refused(args: &[&str]) -> String {
        parse(args.iter().map(OsString::from), io::empty()).unwrap_err().to_string()
    }

    fn shown(args: &[&str], name: &str) -> String {
        String::from_utf8(run(args).values.get(name).unwrap().show()).unwrap()
    }

    #[test]
    fn clap_definition_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn no_arguments_give_defaults() {
        assert_eq!(shown(&[], "port"), "6379");
        assert_eq!(run(&[]).file(), None);
    }

    #[test]
    fn options_take_as_many_values_as_follow() {
        assert_eq!(shown(&["--save", "900", "1", "--save", "300", "10", "--port", "1"], "save"), "900 1 300 10");
        assert_eq!(
            shown(&["--client-output-buffer-limit", "normal", "1mb", "0", "0"], "client-output-buffer-limit")
                .split(' ')
                .nth(1),
            Some("1048576")
        );
        assert_eq!(
            shown(&["--shutdown-on-sigint", "nosave", "force", "now"], "shutdown-on-sigint"),
            "nosave now force"
        );
        assert_eq!(shown(&["--shutdown-on-sigterm", "nosave force"], "shutdown-on-sigterm"), "nosave force");
        assert_eq!(shown(&["--PORT", "1", "--port", "2"], "port"), "2");
        assert_eq!(shown(&["--slave-priority", "1", "--replica-priority", "2"], "replica-priority"), "2");
    }

    #[test]
    fn empty_save_clears_save_points() {
        for args in [
            &["--save", "--loglevel", "verbose"][..],
            &["--loglevel", "verbose", "--save"],
            &["--save", "", "--loglevel", "verbose"],
            &["--loglevel", "verbose", "--save", ""],
            &["--save=", "--loglevel=verbose"],
        ] {
            assert_eq!((shown(args, "save"), shown(args, "loglevel")), (String::new(), "verbose".into()), "{args:?}");
        }
    }

    #[test]
    fn a_value_may_begin_with_dashes_and_share_an_argument_with_its_name() {
        assert_eq!(shown(&["--logfile", "--x", "--logfile", ""], "logfile"), "");
        assert_eq!(shown(&["--slowlog-log-slower-than", "-1"], "slowlog-log-slower-than"), "-1");
        assert_eq!(shown(&["--proc-title-template", "--a--b", "--port", "1"], "proc-title-template"), "--a--b");
        assert_eq!(shown(&["--proc-title-template --a", "--port 7"], "proc-title-template"), "--a");
        assert_eq!(shown(&["--maxmemory '700mb'"], "maxmemory"), "734003200");
        assert_eq!(shown(&["--port=7"], "port"), "7");
    }

    /// The cases of Redis's tests/unit/introspection.tcl.
    #[test]
    fn argument_errors_match_redis() {
        for (args, line, reason) in [
            (&["--port"][..], "port", "wrong number of arguments"),
            (&["--port", "6380", "--loglevel"], "loglevel", "wrong number of arguments"),
            (&["--port", "6379", "6380"], "port \"6379\" \"6380\"", "wrong number of arguments"),
            (&["--port", "--loglevel", "verbose"], "port \"--loglevel\" \"verbose\"", "wrong number of arguments"),
            (&["--port", "--bla", "--hz", "1"], "port \"--bla\"", "argument couldn't be parsed into an integer"),
            (&["--shutdown-on-sigint"], "shutdown-on-sigint", "argument(s) must be one of the following"),
            (&["--replicaof", "127.0.0.1", "abc"], "replicaof \"127.0.0.1\" \"abc\"", "Invalid master port"),
            (&["--replicaof", "--127.0.0.1", "--abc"], "replicaof \"--127.0.0.1\"", "wrong number of arguments"),
            (&["--prot", "1"], "prot \"1\"", "Bad directive or wrong number of arguments\nDid you mean 'port'?"),
            (&["--", "1"], "\"1\"", "Bad directive or wrong number of arguments"),
        ] {
            let error = refused(args);
            assert!(error.contains(&format!(">>> '{line}'\n{reason}")), "{args:?}: {error}");
        }
    }

    #[test]
    fn the_file_comes_first_and_options_win() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.conf");
        std::fs::write(&path, "port 1\nhz 20\nsave 1 1").unwrap();
        let path = path.to_str().unwrap();
        for args in
            [&[path, "--port", "2"][..], &["--port", "2", path], &[path, "port", "2"], &[path, "--port", "2", "-"]]
        {
            let config = run(args);
            assert_eq!((config.number::<u16>(key!("port")), config.number::<u32>(key!("hz"))), (2, 20), "{args:?}");
            assert_eq!(config.file(), Some(Path::new(path)));
        }
        assert_eq!(shown(&[path, "--save", "2 2"], "save"), "1 1 2 2");
        let error = refused(&[path, "--hz", "x"]);
        assert!(error.contains("at line 4\n>>> 'hz \"x\"'"), "{error}");
        assert!(refused(&["/no/such.conf"]).contains("can't open config file '/no/such.conf': No such file"));
    }

    #[test]
    fn a_dash_reads_lines_from_standard_input() {
        let args = ["-", "--hz", "7"].map(OsString::from);
        let Ok(Invocation::Run(config)) = parse(args, &b"port 5\nhz 6"[..]) else { panic!() };
        assert_eq!((config.number::<u16>(key!("port")), config.number::<u32>(key!("hz"))), (5, 7));
    }

    #[test]
    fn short_help_fits_one_screen_and_names_real_options() {
        let (short, long) = (printed(&["-h"]), printed(&["--help"]));
        assert!(short.lines().count() < 24 && short.lines().all(|line| line.len() <= 80), "{short}");
        assert!(short.contains("coreslot cluster"));
        for option in short.split_whitespace().filter(|word| word.starts_with("--")) {
            assert!(long.split_whitespace().any(|word| word == option), "{option}");
        }
    }

    #[test]
    fn help_and_version_succeed() {
        for args in [&["--help"][..], &["--port", "1", "--help"]] {
            let help = printed(args);
            for part in ["Examples:", "--maxmemory-policy", "Cluster:", "A Redis Cluster node", "[6379]"] {
                assert!(help.contains(part), "{part} in {help}");
            }
            assert!(!help.contains("watchdog-period"));
            // Exempt the lines that name an option from the width check, because one directive has a long list of values.
            let mut texts = help.lines().filter(|line| !line.trim_start().starts_with("--"));
            assert!(texts.all(|line| line.chars().count() <= HELP_WIDTH), "{help}");
        }
        assert!(printed(&["-v"]).starts_with("Redis server v=7.0.15 "));
        assert_eq!(printed(&["--version"]), version());
        assert!(printed(&["--help-directives"]).contains("| `maxmemory` |"));
        assert!(printed(&["--man-page"]).contains("\\fB\\-\\-maxmemory\\fR"));
        for shell in ["bash", "zsh", "fish"] {
            assert!(printed(&[&format!("--completions-{shell}")]).contains("maxmemory-policy"), "{shell}");
        }
    }

    #[test]
    fn check_config_reports_warnings_and_errors() {
        let report = printed(&["--always-show-logo", "yes", "--check-config"]);
        assert!(report.starts_with("Accepted without effect: always-show-logo: "), "{report}");
        assert!(report.ends_with("\nThe configuration is valid.\n"), "{report}");
        assert!(refused(&["--check-config", "--hz", "x"]).contains("integer"));
        assert!(refused(&["--check-config", "--bind", "127.0.0.1 192.0.2.1"]).contains("192.0.2.1"));
        assert!(printed(&["--check-config", "--bind", "127.0.0.1 -192.0.2.1"]).contains("valid"));
        assert!(refused(&["--check-config", "--port", "0"]).contains("not listen anywhere"));
    }

    proptest! {
        #[test]
        fn parsing_never_panics(args in proptest::collection::vec("(--)?[a-z=' \"-]{0,8}|--port|--save|-", 0..6)) {
            let _ = parse(args.into_iter().map(OsString::from), io::empty());
        }
    }
}
