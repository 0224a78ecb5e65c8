//! Generates the man page and shell completions from the command definition, for packaging.

use clap::Command;
use clap_complete::Shell;

/// Returns the page for `man coreslot`.
pub fn man_page(command: Command) -> String {
    let mut page = Vec::new();
    // Writing to a `Vec` cannot fail.
    let _ = clap_mangen::Man::new(command).manual("coreslot").render(&mut page);
    String::from_utf8_lossy(&page).into_owned()
}

/// Returns the completion script for `shell`.
pub fn completions(mut command: Command, shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "coreslot", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}
