//! The DEBUG subcommands that concern the bus core.

use super::acl::user_lines;
use super::loading::state::Reload;
use super::{Controller, Handled, Requester, Then, crash, now, parse_number};
use coreslot_cluster::stats::MessageKind;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_resp::Error;

impl Controller {
    pub(super) fn debug(&mut self, requester: Requester, args: &[Vec<u8>], outgoing: &mut Outgoing) -> Handled {
        let [name, args @ ..] = args else { return Err(Error::Syntax) };
        match (name.to_ascii_lowercase().as_slice(), args) {
            (b"reload", _) => return self.begin_reload(Reload::parse(args)?, requester, outgoing),
            (b"loadaof", _) => return self.begin_reload(Reload::Aof, requester, outgoing),
            (b"segfault", []) => crash(libc::SIGSEGV),
            (b"panic", []) => crash(libc::SIGABRT),
            (b"config-rewrite-force-all", []) => self.config.save_all(true, &user_lines(&self.users, &self.config))?,
            (b"change-repl-id", []) => self.replication.change_id(),
            (b"aof-flush-sleep", [time]) => self.aof.sleep_before_writes(parse_number(time)?),
            (b"drop-cluster-packet-filter", [kind]) => {
                let kind = usize::try_from(parse_number::<i64>(kind)?).ok().and_then(|at| MessageKind::ALL.get(at));
                self.cluster.iter_mut().for_each(|driver| driver.cluster.drop_kind(kind.copied()));
            }
            (b"clusterlink", [_, direction, node]) => {
                let off = Error::new("ERR Debug option only available for cluster mode enabled setup!");
                let actions = self.cluster.as_mut().ok_or(off)?.cluster.kill_links(node, direction, now())?;
                self.queue_actions(actions, Then::Nothing, outgoing);
            }
            _ => return Err(Error::Syntax),
        }
        requester.ok(outgoing);
        Ok(())
    }
}
