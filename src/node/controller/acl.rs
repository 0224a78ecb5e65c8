//! ACL commands that change users, and the ACL file. The reply is sent once every data core has applied the change.

use super::refusal;
use crate::config::{Config, key};
use coreslot_base::number::parse_i64;
use coreslot_base::{escape, text_file};
use coreslot_command::acl::{DEFAULT, Users};
use coreslot_command::help;
use coreslot_resp::Error;
use std::io::Read;

/// The maximum password size for ACL GENPASS. Source: Redis 7.0 `GENPASS_MAX_BITS`.
const MAX_PASSWORD_BITS: i64 = 4096;

const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via \
                       the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration \
                       file set) in order to store users in the Redis configuration.";

/// Executes an ACL subcommand. Returns the new user table, if the subcommand modifies it, and the encoded reply.
pub fn execute(args: &[&[u8]], users: &Users, config: &mut Config) -> Result<(Option<Users>, String), Error> {
    let ok = "+OK\r\n".to_owned();
    match args[1].to_ascii_lowercase().as_slice() {
        b"setuser" => {
            let users = set_user(users, config, args[2], &args[3..])?;
            config.user_changed(args[2]);
            Ok((Some(users), ok))
        }
        b"deluser" => {
            let (users, count) = delete_users(users, &args[2..])?;
            for name in &args[2..] {
                config.user_changed(name);
            }
            Ok((Some(users), format!(":{count}\r\n")))
        }
        b"load" => Ok((Some(load_users(users, config)?), ok)),
        b"save" if args.len() > 2 => save_users(users, config, Some(only(args, "acl|save")?)).map(|()| (None, ok)),
        b"save" => save_users(users, config, None).map(|()| (None, ok)),
        b"genpass" => generate(args).map(|text| (None, format!("${}\r\n{text}\r\n", text.len()))),
        _ => Err(help::syntax_error(args)),
    }
}

/// Returns the names after the option ONLY. Without that option, `command` takes no arguments.
pub(super) fn only<'a, 'b>(args: &'a [&'b [u8]], command: &'static str) -> Result<&'a [&'b [u8]], Error> {
    if args[2].eq_ignore_ascii_case(b"only") { Ok(&args[3..]) } else { Err(Error::Arity(command.into())) }
}

/// Returns the `user` lines for redis.conf, unless an ACL file is configured.
pub fn user_lines(users: &Users, config: &Config) -> Vec<Vec<u8>> {
    if config.path(key!("aclfile")).is_some() {
        Vec::new()
    } else {
        users.iter().map(|user| user.config_line()).collect()
    }
}

fn set_user(users: &Users, config: &Config, name: &[u8], rules: &[&[u8]]) -> Result<Users, Error> {
    if name.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0x0b || *byte == 0) {
        return Err(Error::new("ERR Usernames can't contain spaces or null characters"));
    }
    let mut users = users.clone();
    users.set(name, rules, config.new_users_hear_all()).map_err(refusal)?;
    Ok(users)
}

fn delete_users(users: &Users, names: &[&[u8]]) -> Result<(Users, usize), Error> {
    if names.contains(&DEFAULT) {
        return Err(Error::new("ERR The 'default' user cannot be removed"));
    }
    let mut users = users.clone();
    let count = names.iter().filter(|name| users.remove(name)).count();
    Ok((users, count))
}

pub fn load_users(users: &Users, config: &Config) -> Result<Users, Error> {
    config.path(key!("aclfile")).ok_or(Error::new(NO_FILE))?;
    config.users_of_file(users).map_err(refusal)
}

/// Writes all users, or replaces `only` the lines of some.
fn save_users(users: &Users, config: &Config, only: Option<&[&[u8]]>) -> Result<(), Error> {
    let path = config.path(key!("aclfile")).ok_or(Error::new(NO_FILE))?;
    let is_saved = |name: &[u8]| only.is_none_or(|names| names.contains(&name));
    let mut text = Vec::new();
    if only.is_some() {
        let old = text_file::read(&path).map_err(|error| refusal(format!("Cannot read the ACL file: {error}")))?;
        for line in old.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty()) {
            let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
            if line[0] == b'#' || !words.nth(1).is_some_and(is_saved) {
                text.extend(line.iter().chain(b"\n"));
            }
        }
    }
    for user in users.iter().filter(|user| is_saved(&user.name)) {
        text.extend(user.acl_file_line().map_err(|rule| {
            let (rule, name) = (escape::line(&rule), escape::line(&user.name));
            Error::new(format!(
                "ERR Rule '{rule}' of user '{name}' contains whitespace, which an ACL file cannot store. Remove the \
                     rule, or put it in double quotes inside a selector"
            ))
        })?);
        text.push(b'\n');
    }
    config.verify_acl_file(&text, users, only).map_err(|reason| {
        log::warn!("ACL SAVE failed: {reason}");
        Error::new(format!("ERR The ACL file was not changed, because {}", escape::line(&reason)))
    })?;
    crate::config::replace_file(&path, &text).map_err(|error| {
        log::warn!("Writing ACL file for ACL SAVE: {error}");
        Error::new("ERR There was an error trying to save the ACLs. Please check the server logs for more information")
    })
}

/// Executes ACL GENPASS with the kernel's CSPRNG.
fn generate(args: &[&[u8]]) -> Result<String, Error> {
    let bits = match args {
        [_, _] => 256,
        [_, _, bits] => parse_i64(bits).ok_or(Error::NotAnInteger)?,
        _ => return Err(help::syntax_error(args)),
    };
    if !(1..=MAX_PASSWORD_BITS).contains(&bits) {
        return Err(Error::new(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {MAX_PASSWORD_BITS}"
        )));
    }
    let digits = (bits as usize).div_ceil(4);
    let mut random = vec![0; digits];
    let read = std::fs::File::open("/dev/urandom").and_then(|mut source| source.read_exact(&mut random));
    read.map_err(refusal)?;
    Ok(random.iter().map(|byte| b"0123456789abcdef"[usize::from(byte & 15)] as char).collect())
}
