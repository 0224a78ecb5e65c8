//! Parses redis.conf line by line. Later lines override earlier ones, and `include` is expanded in place.

use super::directive::{Directive, Meaning};
use super::error::ConfigError;
use super::sources::Source;
use super::value::{Value, os_message};
use super::{Config, include, key, module, table, user};
use crate::config::value::{Kind, Line};
use coreslot_base::text_file;
use coreslot_command::{foreign, spec};
use coreslot_resp::inline::split_args;
use rustix::fs::Access;
use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The maximum nesting of includes. Redis has no limit, and overflows its stack on a cycle.
const MAX_DEPTH: usize = 16;
const BAD_DIRECTIVE: &str = "Bad directive or wrong number of arguments";

impl Config {
    /// Loads the file at `path`, then the lines in `more` as if they were appended to the file. Records `path` for CONFIG
    /// REWRITE.
    pub fn load_file(&mut self, path: &Path, more: &[u8]) -> Result<(), ConfigError> {
        let path = std::path::absolute(path).map_err(|error| cannot_open(path, &error))?;
        let text = self.inputs.read(&path).map_err(|error| cannot_open(&path, &error))?;
        self.file = Some(path);
        self.inputs.arguments = more.to_vec();
        self.load_lines(&text, more, None)
    }

    /// Loads directives from `text`, which has the format of redis.conf.
    pub fn load_text(&mut self, text: &[u8]) -> Result<(), ConfigError> {
        self.inputs.text.extend(text.iter().chain(b"\n"));
        self.load_lines(text, b"", None)
    }

    /// Returns what a restart would load if the main file held `main`, and the errors of the lines that were skipped.
    pub(super) fn load_again(&self, main: &[u8]) -> (Config, Vec<ConfigError>) {
        let mut next = Config { file: self.file.clone(), inputs: self.inputs.clone(), ..Config::default() };
        if let Some(dir) = &self.inputs.dir {
            next.values.insert(key!("dir").name(), dir.clone());
        }
        let mut errors = Vec::new();
        let result = match text_file::decode_config(main.to_vec()) {
            Ok(main) => next.load_lines(&main, &self.inputs.arguments, Some(&mut errors)),
            Err(error) => Err(ConfigError::new(error.to_string())),
        };
        errors.extend(result.err());
        (next, errors)
    }

    fn load_lines(
        &mut self,
        main: &[u8],
        arguments: &[u8],
        skipped: Option<&mut Vec<ConfigError>>,
    ) -> Result<(), ConfigError> {
        if self.inputs.dir.is_none() {
            self.inputs.dir = Some(self.value(key!("dir")).clone());
        }
        let mut loader = Loader {
            config: self,
            save_seen: false,
            depth: 0,
            source: Source::Main,
            follows_main: false,
            users: BTreeSet::new(),
            skipped,
        };
        loader.text(main, 1)?;
        loader.source = Source::Argument;
        loader.follows_main = true;
        loader.text(arguments, 1 + main.split(|byte| *byte == b'\n').count())?;
        self.check_consistency()
    }

    /// Checks the constraints that involve several directives.
    fn check_consistency(&self) -> Result<(), ConfigError> {
        if let Some(path) = self.path(key!("logfile")) {
            can_append(&path)
                .map_err(|error| ConfigError::new(format!("Can't open the log file: {}", os_message(&error))))?;
        }
        if self.flag(key!("cluster-enabled")) && self.replica_of().is_some() {
            return Err(ConfigError::new("replicaof directive not allowed in cluster mode"));
        }
        if self.group_name().is_some() && self.replica_of().is_some() {
            return Err(ConfigError::new("A group elects its primary: remove replicaof, and run coreslot cluster add"));
        }
        self.check_group().and_then(|()| self.check_bus_protection()).map_err(ConfigError::new)
    }
}

/// Loads a configuration file and the files that it includes.
struct Loader<'c> {
    config: &'c mut Config,
    /// Whether a `save` line has been read. The first one replaces the default save points, and later ones add more.
    save_seen: bool,
    depth: usize,
    source: Source,
    /// Whether the line is an argument, or is included by one.
    follows_main: bool,
    /// The users of the current source, which may define each only once.
    users: BTreeSet<Vec<u8>>,
    /// Collects the errors if a running node loads its files again. At startup, the first error is final.
    skipped: Option<&'c mut Vec<ConfigError>>,
}

impl Loader<'_> {
    /// Loads the lines of one source, which are numbered from `first`.
    fn text(&mut self, text: &[u8], first: usize) -> Result<(), ConfigError> {
        let outer_users = std::mem::take(&mut self.users);
        let mut result = Ok(());
        for (line, number) in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(first..) {
            let Err(error) = self.line(line) else { continue };
            match (&mut self.skipped, &self.source) {
                // An error ends an include, so that a cycle of includes takes few steps.
                (Some(skipped), Source::Main | Source::Argument) => skipped.push(error.at(number, line)),
                _ => {
                    result = Err(error.at(number, line));
                    break;
                }
            }
        }
        self.users = outer_users;
        result
    }

    fn line(&mut self, line: &[u8]) -> Result<(), ConfigError> {
        if line.is_empty() || line[0] == b'#' {
            if self.source == Source::Main {
                self.config.users.add_comment(line);
            }
            return Ok(());
        }
        let args = split_args(line).ok_or_else(|| ConfigError::new("Unbalanced quotes in configuration line"))?;
        let Some((name, args)) = args.split_first() else { return Ok(()) };
        let Some(row) = table::find_for_line(name) else { return Err(unknown(name)) };
        self.config.named.insert(row.name);
        self.config.sizing.record(row.name, args);
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        match row.kind {
            Kind::Line(kind) => self.file_only_directive(row, kind, &args),
            _ => self.parameter(row, &args),
        }
    }

    fn parameter(&mut self, row: &'static Directive, args: &[&[u8]]) -> Result<(), ConfigError> {
        // If a multi-argument directive has just one argument, split it, so that `save "900 1"` equals `save 900 1`.
        let inner = match args {
            [arg] if row.kind.is_multi() && !arg.is_empty() => {
                Some(split_args(arg).ok_or_else(|| ConfigError::new("Unbalanced quotes in configuration line"))?)
            }
            _ => None,
        };
        let inner: Option<Vec<&[u8]>> = inner.as_ref().map(|args| args.iter().map(Vec::as_slice).collect());
        let is_first_save = row.kind == Kind::Save && !std::mem::replace(&mut self.save_seen, true);
        let old = self.config.values.get(row.name).filter(|_| !is_first_save);
        let value = row.read_value(inner.as_deref().unwrap_or(args), old).map_err(ConfigError::new)?;
        check_supported(row, &value).map_err(ConfigError::new)?;
        self.config.external.record(row, &value, &self.source, self.follows_main);
        self.config.put(row, value);
        Ok(())
    }

    fn file_only_directive(&mut self, row: &Directive, kind: Line, args: &[&[u8]]) -> Result<(), ConfigError> {
        if let Meaning::Refused(reason) = row.meaning {
            return Err(ConfigError::new(format!("{} is not supported: {reason}", row.name)));
        }
        match (kind, args) {
            (Line::Include, [pattern]) => self.include(pattern),
            (Line::RenameCommand, [command, name]) => self.rename(command, name).map_err(ConfigError::new),
            (Line::User, [name, rules @ ..]) => {
                let is_duplicate = !self.users.insert(name.to_vec());
                let rules = user::read(name, rules, is_duplicate).map_err(ConfigError::new)?;
                self.config.users.add(self.source.clone(), name.to_vec(), rules);
                Ok(())
            }
            (Line::LoadModule, [path, args @ ..]) => self.module(path, args),
            (Line::Forgotten, [_]) => Ok(()),
            _ => Err(ConfigError::new(BAD_DIRECTIVE)),
        }
    }

    /// Applies the arguments of a built-in module. Directives take precedence, because CONFIG REWRITE updates only those.
    fn module(&mut self, path: &[u8], args: &[&[u8]]) -> Result<(), ConfigError> {
        for (name, value) in module::settings(path, args).map_err(ConfigError::new)? {
            if !self.config.named.contains(name) {
                self.parameter(table::find(name.as_bytes()).expect("a known directive"), &[value])?;
            }
        }
        Ok(())
    }

    /// Records a `rename-command`. An unknown command is an error, so that a typo cannot leave a dangerous command enabled.
    fn rename(&mut self, command: &[u8], name: &[u8]) -> Result<(), &'static str> {
        let renames = &mut self.config.renames;
        if !is_command(renames, command) {
            return if foreign::is_absent(command) { Ok(()) } else { Err("No such command in rename-command") };
        }
        if !name.is_empty() && !name.eq_ignore_ascii_case(command) && is_command(renames, name) {
            return Err("Target command name already exists");
        }
        renames.push((command.to_vec(), name.to_vec()));
        Ok(())
    }

    fn include(&mut self, pattern: &[u8]) -> Result<(), ConfigError> {
        if self.depth == MAX_DEPTH {
            return Err(ConfigError::new(format!("Includes are nested more than {MAX_DEPTH} deep")));
        }
        let pattern = Path::new(std::ffi::OsStr::from_bytes(pattern));
        let paths = include::files(self.config.dir(), pattern).map_err(|error| cannot_open(pattern, &error))?;
        for path in paths.into_iter().filter(|path| !path.is_dir()) {
            let inputs = &mut self.config.inputs;
            let text = if self.skipped.is_none() { inputs.read(&path) } else { inputs.read_again(&path) };
            let text = text.map_err(|error| cannot_open(&path, &error))?;
            self.depth += 1;
            let outer = std::mem::replace(&mut self.source, Source::Include(path.clone()));
            let result = self.text(&text, 1);
            self.source = outer;
            self.depth -= 1;
            result.map_err(|mut error| {
                error.included.get_or_insert(path);
                error
            })?;
        }
        Ok(())
    }
}

/// Checks that a file can be written or created. Does not create it, because `--check-config` may run as a different user.
pub(super) fn can_append(path: &Path) -> std::io::Result<()> {
    match OpenOptions::new().append(true).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
            Ok(rustix::fs::access(folder, Access::WRITE_OK | Access::EXEC_OK)?)
        }
        opened => opened.map(drop),
    }
}

/// Returns whether a command called `name` exists once `renames` have been applied.
fn is_command(renames: &[(Vec<u8>, Vec<u8>)], name: &[u8]) -> bool {
    let last = renames.iter().rev().find_map(|(old, new)| match name {
        _ if new.eq_ignore_ascii_case(name) => Some(true),
        _ if old.eq_ignore_ascii_case(name) => Some(false),
        _ => None,
    });
    last.unwrap_or_else(|| spec::lookup(&[name]).is_some())
}

/// Rejects a `value` that enables an unsupported feature.
pub(super) fn check_supported(row: &Directive, value: &Value) -> Result<(), String> {
    match row.meaning {
        Meaning::Refused(reason) if !value.asks_nothing() => Err(format!("{} is not supported: {reason}", row.name)),
        _ => Ok(()),
    }
}

fn unknown(name: &[u8]) -> ConfigError {
    let mut error = ConfigError::new(BAD_DIRECTIVE);
    error.hint = table::nearest(name).map(|nearest| format!("Did you mean '{nearest}'?"));
    error
}

/// Returns whether the error is about a directive that this version does not have.
pub(super) fn is_unknown(error: &ConfigError) -> bool {
    let name = error.line.as_ref().and_then(|(_, line)| line.split_whitespace().next());
    error.reason == BAD_DIRECTIVE && name.is_some_and(|name| table::find_for_line(name.as_bytes()).is_none())
}

fn cannot_open(path: &Path, error: &std::io::Error) -> ConfigError {
    ConfigError::new(format!("Fatal error, can't open config file '{}': {}", path.display(), os_message(error)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn loaded(text: &str) -> Config {
        let mut config = Config::default();
        config.load_text(text.as_bytes()).unwrap_or_else(|error| panic!("{error}"));
        config
    }

    #[test]
    fn users_of_includes_and_arguments_load_again_after_a_rewrite() {
        let [main, included] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        std::fs::write(&included, "user app off").unwrap();
        std::fs::write(
            &main,
            format!("include {}\nuser app on\nuser ops off\nuser default on >old", included.path().display()),
        )
        .unwrap();
        let mut config = Config::default();
        config.load_file(main.path(), b"user ops on\nrequirepass new").unwrap();
        assert!(config.initial_users().unwrap().iter().all(|user| user.is_enabled()));
        assert!(config.password_warning().unwrap().contains("that password is rejected"));
    }

    fn load_error(text: &str) -> String {
        Config::default().load_text(text.as_bytes()).unwrap_err().to_string()
    }

    #[test]
    fn later_lines_win_and_comments_are_skipped() {
        let config = loaded("# comment\n\n  PORT 1\r\n\tport \"2\"\n slave-priority 7");
        assert_eq!(config.number::<u16>(key!("port")), 2);
        assert_eq!(config.number::<u32>(key!("replica-priority")), 7);
    }

    #[test]
    fn save_lines_add_up_after_the_first() {
        assert_eq!(loaded("save 900 1\nsave 300 10").value(key!("save")).show(), b"900 1 300 10");
        assert_eq!(loaded("save \"900 1\"\nsave ''").value(key!("save")).show(), b"");
        assert_eq!(loaded("save ''\nsave 1 2").value(key!("save")).show(), b"1 2");
    }

    #[test]
    fn error_format_matches_redis() {
        assert_eq!(
            load_error("port 1\nmaxmemroy 1"),
            "\n*** FATAL CONFIG FILE ERROR (Redis 7.0.15) ***\nReading the configuration file, at line 2\n\
             >>> 'maxmemroy 1'\nBad directive or wrong number of arguments\nDid you mean 'maxmemory'?"
        );
        assert!(load_error("port").ends_with("wrong number of arguments"));
        assert!(load_error("port 1 2").ends_with("wrong number of arguments"));
        assert!(load_error("port '1").ends_with("Unbalanced quotes in configuration line"));
        assert!(load_error("cluster-enabled yes\nreplicaof a 1").ends_with("not allowed in cluster mode"));
    }

    #[test]
    fn rename_requires_known_command_and_unused_name() {
        let config = loaded("rename-command CONFIG cfg\nrename-command cfg cfg2\nrename-command FLUSHALL \"\"");
        assert_eq!(config.renames().len(), 3);
        for (lines, reason) in [
            ("rename-command CONFGI ''", "No such command in rename-command"),
            ("rename-command 'CLIENT LIST' ''", "No such command in rename-command"),
            ("rename-command CONFIG a\nrename-command config b", "No such command in rename-command"),
            ("rename-command GET set", "Target command name already exists"),
            ("rename-command GET a\nrename-command SET A", "Target command name already exists"),
        ] {
            assert!(load_error(lines).ends_with(reason), "{lines}");
        }
    }

    #[test]
    fn newer_directives_warn_only_when_enabled() {
        let shipped = "set-max-listpack-entries 128\nlocale-collate \"\"\nrdb-version-check strict\n\
                       commandlog-request-larger-than 1048576\ncommandlog-slow-execution-max-len 7\nprimaryauth x\n\
                       hide-user-data-from-log yes\ndual-channel-replication-enabled no\ndisable-thp yes\n";
        let config = loaded(shipped);
        assert!(config.warnings().is_empty(), "{:?}", config.warnings());
        assert_eq!((config.number::<u64>(key!("slowlog-max-len")), config.text(key!("masterauth"))), (7, &b"x"[..]));
        assert_eq!(loaded("lookahead 1\nrdma-port 1").warnings().len(), 2);
    }

    #[test]
    fn unsupported_directives_are_rejected() {
        assert!(load_error("loadmodule x.so").contains("coreslot has no modules"));
        loaded("tls-cluster no");
    }

    #[test]
    fn user_lines_are_checked_when_they_are_read() {
        let users = |text: &str| loaded(text).initial_users();
        assert!(load_error("user alice on (+get").contains("Error in user declaration '(+get': Syntax error"));
        let both = users("user alice on >secret (+get ~a*)\nrequirepass x").unwrap();
        assert!(both.get(b"alice").is_some_and(|alice| alice.accepts(b"secret") && !alice.accepts(b"x")));
        assert!(both.default_user().accepts(b"x"), "requirepass sets the default user's password");
        let overridden = users("requirepass x\nuser default on nopass ~* +@all").unwrap();
        assert!(overridden.default_user().is_open(), "a user directive overrides requirepass");
        assert!(load_error("user foo\nuser foo").contains("Error in user declaration 'foo': Duplicate user found"));
        assert!(load_error("user foo +@all nonsense").contains("Error in user declaration 'nonsense': Syntax error"));
        let unknown = users("user foo +nonsense").map(|_| ()).unwrap_err();
        assert!(unknown.contains("Error loading ACL rule '+nonsense' for the user named 'foo'"), "{unknown}");
    }

    #[test]
    fn users_come_from_config_or_acl_file() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("users.acl"), "user alice on nopass ~* +@all\n").unwrap();
        let from = format!("dir {}\naclfile users.acl\n", dir.path().display());
        let users = loaded(&from).initial_users().unwrap();
        assert!(users.get(b"alice").is_some() && users.default_user().is_open());
        let both = loaded(&format!("{from}user bob on")).initial_users().map(|_| ()).unwrap_err();
        assert!(both.contains("but not both"));
        let absent = loaded("aclfile /absent.acl").initial_users().map(|_| ()).unwrap_err();
        assert!(absent.ends_with("opening file '/absent.acl': No such file or directory"), "{absent}");
    }

    #[test]
    fn includes_are_expanded_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("b.conf", "port 2\nmaxclients 20");
        write("a.conf", "port 1\ntimeout 1");
        write("cycle", "include cycle");
        write("wrong", "hz 10\nhz x");
        let from = format!("dir {}\n", dir.path().display());
        let config = loaded(&format!("{from}maxclients 5\ninclude *.conf\ntimeout 3\ninclude nothing-*"));
        assert_eq!(config.number::<u16>(key!("port")), 2, "matching files are read in name order");
        assert_eq!((config.number::<u32>(key!("maxclients")), config.number::<u32>(key!("timeout"))), (20, 3));
        assert!(load_error(&format!("{from}include absent")).contains("can't open config file"));
        assert!(load_error(&format!("{from}include cycle")).contains("more than 16 deep"));
        let error = load_error(&format!("{from}include wrong"));
        assert!(error.contains("at line 2\n>>> 'hz x'\n") && error.contains("included file"), "{error}");
    }

    #[test]
    fn the_stock_redis_conf_loads() {
        let stock = include_str!("testdata/stock.conf");
        let config = loaded(stock);
        assert_eq!(config.addresses(key!("bind")), [b"127.0.0.1".to_vec(), b"-::1".to_vec()]);
        assert!(config.warnings().len() < 12, "{:#?}", config.warnings());
    }

    proptest! {
        #[test]
        fn loading_never_panics(
            text in proptest::collection::vec(any::<u8>(), 0..200),
            row in 0..table::all().count(),
            rest in "[ -~\n]{0,20}",
        ) {
            let _ = Config::default().load_text(&text);
            let name = table::all().nth(row).unwrap().name;
            if !["include", "logfile"].contains(&name) {
                let _ = Config::default().load_text(format!("{name} {rest}").as_bytes());
            }
        }
    }
}
