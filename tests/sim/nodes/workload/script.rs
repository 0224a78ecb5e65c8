//! Turns a list of commands into a Lua script. The script's `Style` determines how a node locks its shards.

use crate::chance::Chance;
use crate::nodes::grammar::Args;
use coreslot::base::simulation::Threshold;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Every key is in `KEYS`.
    Declared,
    /// Every key is in `KEYS`, and the script starts with `#!lua`.
    Flagged,
    /// Only the first key is declared. The others are in `ARGV`, and half of the scripts hide that from the analysis of their source.
    Undeclared,
}

/// Returns an `EVAL` of `commands`, which replies with an array of their results. `is_key` identifies the key arguments. Between
/// commands, the script may loop for long enough to be suspended. `call` names the Lua function to use: `"call"` or `"pcall"`.
pub fn eval(commands: &[Args], is_key: impl Fn(&str) -> bool, style: Style, call: &str, chance: &mut Chance) -> Args {
    let (mut keys, mut values) = (Args::new(), Args::new());
    let mut text = format!("{}local r={{}} ", if style == Style::Flagged { "#!lua\n" } else { "" });
    let disguise = if style == Style::Undeclared && chance.once_in(2) { "..''" } else { "" };
    for (index, command) in commands.iter().enumerate() {
        let mut arguments = vec![format!("'{}'", command[0])];
        for argument in &command[1..] {
            let is_declared = is_key(argument) && (style != Style::Undeclared || keys.is_empty());
            let (table, list) = if is_declared { ("KEYS", &mut keys) } else { ("ARGV", &mut values) };
            list.push(argument.clone());
            arguments.push(format!("{table}[{}]{}", list.len(), if is_declared { "" } else { disguise }));
        }
        text += &format!("{}r[{}]=redis.{call}({}) ", work(chance), index + 1, arguments.join(","));
    }
    [vec!["EVAL".into(), text + "return r", keys.len().to_string()], keys, values].concat()
}

/// Randomly returns either an empty string or a Lua busy loop. The loop runs long enough for the node to check at least once
/// whether the script's time slice has expired.
pub fn work(chance: &mut Chance) -> String {
    match chance.pick(&[0, 0, 1, 3, 8]) * Threshold::ScriptInstructions.get() {
        0 => String::new(),
        iterations => format!("for i=1,{iterations} do end "),
    }
}
