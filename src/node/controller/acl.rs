//! ACL commands that change users, and the ACL file. The reply is sent once every data core has applied the change.

use super::{Controller, Handled, Requester, Then, as_slices, refusal};
use crate::base::escape;
use crate::base::number::parse_i64;
use crate::cores::bus::driver::Outgoing;
use crate::data::acl::{DEFAULT, Users};
use crate::data::command::help;
use crate::data::plane::message::query::{BusCommand, Query};
use crate::node::config::Config;
use crate::resp::{Error, Proto};
use std::io::Read;
use std::sync::Arc;

/// The most bits ACL GENPASS makes. Source: Redis 7.0 `GENPASS_MAX_BITS`.
const MAX_PASSWORD_BITS: i64 = 4096;

const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via \
                       the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration \
                       file set) in order to store users in the Redis configuration.";

impl Controller {
    pub(crate) fn acl(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) -> Handled {
        let args = as_slices(&command.args);
        let (users, reply) = match args[1].to_ascii_lowercase().as_slice() {
            b"setuser" => (set_user(&self.users, &self.config, args[2], &args[3..])?, "+OK\r\n".into()),
            b"deluser" => {
                delete_users(&self.users, &args[2..]).map(|(users, count)| (users, format!(":{count}\r\n")))?
            }
            b"load" => (load_users(&self.users, &self.config)?, "+OK\r\n".into()),
            b"save" => return save_users(&self.users, &self.config).map(|()| requester.ok(outgoing)),
            b"genpass" => {
                return generate(&args).map(|text| requester.reply_with(Proto::Resp2, outgoing, |to| to.bulk(&text)));
            }
            _ => return Err(help::syntax_error(&args)),
        };
        self.users = Arc::new(users);
        self.close_deleted_users(outgoing);
        let query = Query::AdoptUsers(self.users.clone(), Some(command.client));
        self.cores.ask_all(&query, Then::Reply(requester, reply.into()), outgoing);
        Ok(())
    }

    /// Reloads the ACL file and broadcasts its users.
    pub(crate) fn reload_users(&mut self, outgoing: &mut Outgoing) -> Result<(), Error> {
        self.users = Arc::new(load_users(&self.users, &self.config)?);
        self.close_deleted_users(outgoing);
        self.cores.ask_all(&Query::AdoptUsers(self.users.clone(), None), Then::Nothing, outgoing);
        Ok(())
    }

    /// Makes `requirepass` the default user's password.
    pub(crate) fn apply_requirepass(&mut self, outgoing: &mut Outgoing) {
        Arc::make_mut(&mut self.users).set_default_password(self.config.text("requirepass"));
        self.cores.ask_all(&Query::AdoptUsers(self.users.clone(), None), Then::Nothing, outgoing);
    }

    /// Returns the `user` lines for redis.conf, unless an ACL file is configured.
    pub(crate) fn user_lines(&self) -> Vec<Vec<u8>> {
        match self.config.path("aclfile") {
            Some(_) => Vec::new(),
            None => self.users.iter().map(|user| user.config_line()).collect(),
        }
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

fn load_users(users: &Users, config: &Config) -> Result<Users, Error> {
    if config.path("aclfile").is_none() {
        return Err(Error::new(NO_FILE));
    }
    config.users_of_file(users).map_err(refusal)
}

fn save_users(users: &Users, config: &Config) -> Result<(), Error> {
    let path = config.path("aclfile").ok_or(Error::new(NO_FILE))?;
    let mut text = Vec::new();
    for user in users.iter() {
        text.extend(user.acl_file_line().map_err(|rule| {
            let (rule, name) = (escape::line(&rule), escape::line(&user.name));
            Error::new(format!(
                "ERR Rule '{rule}' of user '{name}' contains whitespace, which an ACL file cannot store. Remove the \
                     rule, or put it in double quotes inside a selector"
            ))
        })?);
        text.push(b'\n');
    }
    crate::node::config::replace_file(&path, &text).map_err(|error| {
        log::warn!("Writing ACL file for ACL SAVE: {error}");
        Error::new("ERR There was an error trying to save the ACLs. Please check the server logs for more information")
    })
}

/// Executes ACL GENPASS with the kernel's CSPRNG.
fn generate(args: &[&[u8]]) -> Result<Vec<u8>, Error> {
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
    Ok(random.iter().map(|byte| b"0123456789abcdef"[usize::from(byte & 15)]).collect())
}
