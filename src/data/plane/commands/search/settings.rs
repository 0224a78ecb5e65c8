//! FT.CONFIG, whose only option is another name for the directive `search-default-dialect`.

use crate::Plane;
use crate::request::{Done, Request};
use coreslot_base::ids::ClientSlot;
use coreslot_command::spec;
use coreslot_resp::{Error, Proto};

const OPTION: &str = "DEFAULT_DIALECT";

pub(super) fn config(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    let is_known = |option| is(option, OPTION);
    match request.args[1..] {
        [action, option] if is(action, "GET") && (is_known(option) || option == b"*") => {
            let dialect = plane.options.common.default_dialect();
            plane.respond(at, |reply| {
                if reply.proto() == Proto::Resp2 {
                    reply.array(1);
                }
                reply.map(1);
                reply.simple(OPTION);
                reply.bulk_int(dialect.into());
            })
        }
        [action, option, value] if is(action, "SET") && is_known(option) => {
            // A user who may not run CONFIG SET must not change the directive under its other name.
            let args = [b"CONFIG", action, b"search-default-dialect", value];
            let spec = spec::lookup(&args).expect("CONFIG SET is in the command table");
            plane.access.check(&mut plane.clients[at], spec, &args, plane.now).map_err(|denied| denied.error(spec))?;
            plane.ask_bus(at, request.args)
        }
        [action, option, ..] if (is(action, "GET") || is(action, "SET")) && !is_known(option) => {
            let option = option[..option.len().min(128)].escape_ascii();
            Err(Error::new(format!("ERR The option {option} is not supported: FT.CONFIG has only {OPTION}")))
        }
        _ => Err(Error::new("ERR FT.CONFIG needs GET and an option, or SET, an option and a value")),
    }
}
