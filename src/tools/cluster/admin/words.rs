//! The words of an action, such as `setuser app -@admin >{secret}`.

use crate::base::text_file;
use crate::tools::Result;
use crate::tools::access::option;
use crate::tools::progress::print;
use clap::{Arg, ArgMatches};
use std::ffi::OsString;
use std::io::Read;

const PLACEHOLDER: &str = "{secret}";
const VARIABLE: &str = "CORESLOT_SECRET";
const MAX_SECRET: u64 = 64 << 10;
/// No real argument contains this.
const MARK: char = '\0';

/// Marks values and rules that start with one hyphen, which clap would take for options. Letting clap accept hyphens there would
/// make it take a later `--dry-run` for a value.
pub fn protect(arguments: impl Iterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    let (mut is_admin, mut is_action) = (false, false);
    arguments.map(move |argument| {
        let text = argument.to_string_lossy();
        is_admin |= ["config", "acl"].contains(&&*text);
        is_action |= is_admin && ["set", "setuser"].contains(&&*text.to_lowercase());
        let is_value =
            is_action && text.starts_with('-') && !text.starts_with("--") && !["-", "-a", "-h"].contains(&&*text);
        if is_value { format!("{MARK}{text}").into() } else { argument }
    })
}

pub fn secret_file() -> Arg {
    option(
        "secret-file",
        "FILE",
        "Replace {secret} in the action by this file's line; - is stdin [default: $CORESLOT_SECRET]",
    )
}

/// Returns the action in lowercase, and its arguments.
pub fn action(options: &ArgMatches) -> (String, Vec<String>) {
    let mut words = options.get_many::<String>("ACTION").into_iter().flatten().map(|word| word.replace(MARK, ""));
    (words.next().map_or("diff".into(), |word| word.to_lowercase()), words.collect())
}

/// Inserts the secret into `words`. It is accepted only in those that `is_private`, by their index, because others are printed.
pub fn insert_secret(
    options: &ArgMatches,
    words: &[String],
    is_private: impl Fn(usize) -> bool,
) -> Result<Vec<String>> {
    let places = Vec::from_iter((0..words.len()).filter(|at| words[*at].contains(PLACEHOLDER)));
    let text = match options.get_one::<String>("secret-file") {
        None if places.is_empty() => return Ok(words.into()),
        _ if places.is_empty() || !places.into_iter().all(is_private) => {
            return Err(format!(
                "write {PLACEHOLDER} in the place of a password, as in masterauth '{PLACEHOLDER}' or '>{PLACEHOLDER}'"
            ));
        }
        Some(path) => String::from_utf8(read(path, MAX_SECRET)?).map_err(|_| format!("{path}: it is not UTF-8"))?,
        None => std::env::var(VARIABLE).map_err(|_| format!("{PLACEHOLDER} needs --secret-file or ${VARIABLE}"))?,
    };
    match text.trim_end_matches(['\r', '\n']) {
        secret if secret.is_empty() || secret.contains('\n') => {
            Err("the secret must be one line, and not empty".into())
        }
        secret => {
            if secret.trim() != secret {
                print("warning: the secret starts or ends with whitespace, which is part of the password");
            }
            Ok(words.iter().map(|word| word.replace(PLACEHOLDER, secret)).collect())
        }
    }
}

/// Reads a text file of at most `limit` bytes, or standard input for `-`.
pub fn read(path: &str, limit: u64) -> Result<Vec<u8>> {
    let (mut text, explain) = (Vec::new(), |error| format!("{path}: {error}"));
    let input: Box<dyn Read> =
        if path == "-" { Box::new(std::io::stdin()) } else { Box::new(std::fs::File::open(path).map_err(explain)?) };
    if input.take(limit + 1).read_to_end(&mut text).map_err(explain)? as u64 > limit {
        return Err(format!("{path}: it is larger than {}", crate::tools::progress::size(limit)));
    }
    text_file::decode(text).map_err(explain)
}
