//! `coreslot top`: shows live statistics of a node or its cluster in a terminal.

mod fetch;
mod view;

use super::access::Access;
use crate::base::escape;
use clap::{Arg, ArgAction, Command};
use fetch::{Sample, Watcher};
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The interval between samples.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the tool; the first argument is its name.
pub fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments = Vec::from_iter(arguments);
    if let Err(error) = super::access::reject_urls(&arguments) {
        eprintln!("coreslot top: {error}");
        return ExitCode::FAILURE;
    }
    let matches = match super::access::trim_addresses(command()).try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => error.exit(),
    };
    let text = |name: &str| matches.get_one::<String>(name).cloned();
    let address = text("address").unwrap_or_else(|| "localhost:6379".into());
    let address = if address.contains(':') { address } else { format!("{address}:6379") };
    let mut watcher = Watcher::new(address, Access::from_options(&matches));
    let result = if matches.get_flag("once") || !io::stdout().is_terminal() {
        print_once(&mut watcher)
    } else {
        show(&mut watcher)
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("coreslot top: {}", escape::line(&error));
            ExitCode::FAILURE
        }
    }
}

fn command() -> Command {
    Command::new("coreslot top")
        .bin_name("coreslot top")
        .about("Show live statistics of a node or its cluster.")
        .arg(Arg::new("address").value_name("HOST:PORT").help("A node [localhost:6379]"))
        .arg(Arg::new("once").long("once").action(ArgAction::SetTrue).help("Print one report and exit"))
        .args(Access::arguments().map(|argument| argument.help_heading("Connection options, as in redis-cli")))
        // Always send a user name, because AUTH then also succeeds on a node that needs no password.
        .mut_arg("user", |user| user.default_value("default"))
        .after_help("Keys: Up and Down select a node, q quits.")
}

/// Prints one report as text. Computing rates requires two samples.
fn print_once(watcher: &mut Watcher) -> Result<(), String> {
    watcher.sample(0)?;
    std::thread::sleep(REFRESH_INTERVAL);
    let sample = watcher.sample(0)?;
    let size = io::stdout().is_terminal().then(ratatui::crossterm::terminal::size).and_then(Result::ok);
    let width = size.map(|(columns, _)| usize::from(columns)).filter(|columns| *columns > 0);
    print!("{}", view::text(&sample, width.unwrap_or(usize::MAX)));
    Ok(())
}

/// Runs the interactive display until the user quits.
fn show(watcher: &mut Watcher) -> Result<(), String> {
    let mut sample = watcher.sample(0)?;
    let mut terminal = ratatui::try_init().map_err(|error| error.to_string())?;
    let (mut selected, mut refresh_error) = (0, None);
    let result = loop {
        if let Err(error) = terminal.draw(|frame| view::draw(frame, &sample, selected, refresh_error.as_deref())) {
            break Err(error.to_string());
        }
        match wait_for_key(&sample, &mut selected) {
            Ok(true) => break Ok(()),
            Ok(false) => {}
            Err(error) => break Err(error.to_string()),
        }
        match watcher.sample(selected) {
            Ok(next) => (sample, refresh_error) = (next, None),
            Err(error) => refresh_error = Some(error),
        }
    };
    ratatui::restore();
    result
}

/// Waits until the next refresh is due or the selection changes. Returns true if the user quits.
fn wait_for_key(sample: &Sample, selected: &mut usize) -> io::Result<bool> {
    let deadline = Instant::now() + REFRESH_INTERVAL;
    while event::poll(deadline.saturating_duration_since(Instant::now()))? {
        let Event::Key(key) = event::read()? else { continue };
        if key.kind != KeyEventKind::Press {
            continue;
        }
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return Ok(true),
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(true),
            KeyCode::Up => *selected = selected.saturating_sub(1),
            KeyCode::Down => *selected = (*selected + 1).min(sample.nodes.len().saturating_sub(1)),
            _ => continue,
        }
        return Ok(false);
    }
    Ok(false)
}
