//! Sets the process title from `proc-title-template`, by overwriting the original arguments.
//!
//! The kernel reports the memory that holds `argv` as the process title. A title that does not fit there extends into the
//! adjacent environment, which is first moved to the heap. The title is written through `/proc/self/mem`, and is not set if
//! access to that file is denied.
//!
//! Owned by the bus core's thread.

use super::config::{Config, key};
use coreslot_base::environment;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;

/// The index of `arg_start` among the fields of `/proc/self/stat` that follow the process name. Source: proc(5).
const ARG_START_INDEX: usize = 48 - 3;

/// The memory area that holds the process title.
#[derive(Default)]
pub struct Title {
    /// The address and length of the argument and environment area.
    area: Option<(u64, usize)>,
    /// The original `argv[0]`.
    program_name: String,
}

impl Title {
    /// Reserves the argument and environment area for the title. Call this before spawning threads. The original arguments are
    /// lost once a title is set.
    pub fn claim() -> Title {
        let program_name = std::env::args_os().next().unwrap_or_default().to_string_lossy().into_owned();
        environment::move_to_heap();
        Title { area: find_area(), program_name }
    }

    /// Sets the configured title.
    pub fn show(&self, config: &Config) {
        let Some((start, capacity)) = self.area.filter(|_| config.flag(key!("set-proc-title"))) else { return };
        let mut title = self.text(config).into_bytes();
        // Pad with zeros, to terminate the title and erase any longer one.
        title.truncate(capacity - 1);
        title.resize(capacity, 0);
        if let Err(error) = write(start, &title) {
            log::debug!("Cannot set the process title: {error}");
        }
    }

    fn text(&self, config: &Config) -> String {
        let port = |key| config.number::<u16>(key);
        let address = config
            .addresses(key!("bind"))
            .first()
            .map_or("*".into(), |address| String::from_utf8_lossy(address).into_owned());
        let text = |key| String::from_utf8_lossy(config.text(key)).into_owned();
        let values = [
            ("{title}", self.program_name.clone()),
            ("{listen-addr}", format!("{address}:{}", config.main_port())),
            ("{server-mode}", if config.flag(key!("cluster-enabled")) { "[cluster]".into() } else { String::new() }),
            ("{port}", port(key!("port")).to_string()),
            ("{tls-port}", port(key!("tls-port")).to_string()),
            ("{unixsocket}", text(key!("unixsocket"))),
            ("{config-file}", config.file().map(|path| path.display().to_string()).unwrap_or_default()),
        ];
        expand(&text(key!("proc-title-template")), &values)
    }
}

/// Substitutes the variables in a template. Variables within the substituted values are not expanded.
fn expand(template: &str, values: &[(&str, String)]) -> String {
    let mut title = String::new();
    let mut rest = template;
    while let Some((before, _)) = rest.split_once('{') {
        title.push_str(before);
        let variable = &rest[before.len()..];
        let found = values.iter().find(|(name, _)| variable.starts_with(name));
        let (length, value) = found.map_or((1, "{"), |(name, value)| (name.len(), value.as_str()));
        title.push_str(value);
        rest = &variable[length..];
    }
    title.push_str(rest);
    title.trim_matches(' ').to_owned()
}

fn find_area() -> Option<(u64, usize)> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // Split at the last parenthesis, because the process name may itself contain parentheses.
    let fields: Vec<u64> = stat
        .rsplit_once(") ")?
        .1
        .split_whitespace()
        .skip(ARG_START_INDEX)
        .map(|field| field.parse().ok())
        .collect::<Option<_>>()?;
    let &[start, end, environment, environment_end, ..] = &fields[..] else { return None };
    let area_end = if environment == end { environment_end } else { end };
    let capacity = usize::try_from(area_end.checked_sub(start)?).ok()?;
    (start > 0 && capacity > 1).then_some((start, capacity))
}

fn write(start: u64, title: &[u8]) -> io::Result<()> {
    File::options().write(true).open("/proc/self/mem")?.write_all_at(title, start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_is_expanded_once_and_trimmed() {
        let values =
            [("{title}", "a{port}".to_owned()), ("{port}", "7000".to_owned()), ("{server-mode}", String::new())];
        assert_eq!(expand("{title} *:{port} {server-mode}", &values), "a{port} *:7000");
        assert_eq!(expand("{x}{port}", &values), "{x}7000");
    }

    #[test]
    fn title_area_covers_arguments() {
        let given: usize = std::env::args_os().map(|arg| arg.len() + 1).sum();
        assert!(find_area().is_some_and(|(_, capacity)| capacity >= given));
    }
}
