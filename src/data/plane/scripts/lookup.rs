//! Script lookup and admission. Part of [`run`](crate::data::plane::scripts::run).

use crate::base::number;
use crate::data::plane::Plane;
use crate::data::plane::message::Notice;
use crate::data::plane::request::Command;
use crate::data::plane::scripts::job::{NO_ENGINE, Name, Scripts};
use crate::data::script::registration::{Flags, Kept};
use crate::resp::Error;
use std::sync::Arc;

/// A resolved script and its arguments.
pub(crate) struct Prepared<'a> {
    pub(crate) function: Kept,
    pub(crate) flags: Flags,
    pub(crate) name: Name,
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) argv: &'a [&'a [u8]],
    pub(crate) read_only: bool,
    pub(crate) is_function: bool,
}

type Words<'a> = &'a [&'a [u8]];

/// Splits the arguments into KEYS and ARGV.
fn split_arguments<'a>(args: &'a [&'a [u8]], not_a_number: Error) -> Result<(Words<'a>, Words<'a>), Error> {
    let count = number::parse_i64(args[2]).ok_or(not_a_number)?;
    if count > args.len() as i64 - 3 {
        return Err(Error::new("ERR Number of keys can't be greater than number of args"));
    }
    if count < 0 {
        return Err(Error::new("ERR Number of keys can't be negative"));
    }
    Ok(args[3..].split_at(count as usize))
}

const SHA_DIGITS: usize = 40;

pub(crate) const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

impl Plane {
    /// Finds the script that a command calls.
    pub(crate) fn prepare_script<'a>(
        &mut self,
        args: &'a [&'a [u8]],
        command: &Command,
    ) -> Result<Prepared<'a>, Error> {
        let name = command.spec.full_name();
        let (read_only, is_function) = (name.ends_with("_ro"), name.starts_with("fcall"));
        self.engine()?;
        if is_function {
            let found = self.scripts.libraries.function(args[1]).cloned();
            let function = found.ok_or(Error::new("ERR Function not found"))?;
            let (keys, argv) = split_arguments(args, Error::new("ERR Bad number of keys provided"))?;
            let (function, flags, name) = (function.function.clone(), function.flags, Name::Function(function));
            return Ok(Prepared { function, flags, name, keys, argv, read_only, is_function });
        }
        if name.starts_with("evalsha") && args[1].len() != SHA_DIGITS {
            return Err(Error::new(NO_SCRIPT));
        }
        let (keys, argv) = split_arguments(args, Error::NotAnInteger)?;
        let Scripts { engine, known, .. } = &mut self.scripts;
        let Some(engine) = engine.as_deref() else { return Err(Error::new(NO_ENGINE)) };
        let (sha, new) = if name.starts_with("evalsha") {
            (known.find(args[1]).map(|(sha, _)| sha).ok_or(Error::new(NO_SCRIPT))?, false)
        } else {
            known.load(engine, args[1])?
        };
        let (function, flags) = known.function(engine, &sha)?;
        if new {
            self.broadcast_script(args[1]);
        }
        Ok(Prepared { function, flags, name: Name::Script(sha), keys, argv, read_only, is_function })
    }

    /// Sends a script to the other cores' caches.
    fn broadcast_script(&mut self, body: &[u8]) {
        let body: Arc<[u8]> = body.into();
        self.outbox.broadcast(|| Notice::Script(body.clone()));
    }
}
