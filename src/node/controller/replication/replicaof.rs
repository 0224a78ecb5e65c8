//! REPLICAOF and other role changes.

use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::BusCommand;
use crate::data::plane::message::{Message, Notice};
use crate::node::controller::{Controller, Handled, Requester, parse_number};
use crate::resp::Error;

impl Controller {
    /// Executes REPLICAOF.
    pub(crate) fn replicaof(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) -> Handled {
        if self.config.flag("cluster-enabled") {
            return Err(Error::new("ERR REPLICAOF not allowed in cluster mode."));
        }
        let (host, port) = (&command.args[1], &command.args[2]);
        if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
            self.set_primary(None, Some(requester), outgoing);
            return Ok(());
        }
        if self.replication.is_failing_over() {
            return Err(Error::new("ERR REPLICAOF not allowed while failing over."));
        }
        let host = String::from_utf8_lossy(host).into_owned();
        let port = u16::try_from(parse_number::<i64>(port)?).map_err(|_| Error::new("ERR Invalid master port"))?;
        match self
            .replication
            .upstream()
            .is_some_and(|old| old.host().eq_ignore_ascii_case(&host) && old.port() == port)
        {
            true => requester.reply("+OK Already connected to specified master\r\n", outgoing),
            false => self.set_primary(Some((host, port)), Some(requester), outgoing),
        }
        Ok(())
    }

    /// Replicates `primary`, or becomes a primary. Answers `command` when the change is complete.
    pub(crate) fn set_primary(
        &mut self,
        primary: Option<(String, u16)>,
        command: Option<Requester>,
        outgoing: &mut Outgoing,
    ) {
        self.config.set_primary(primary.clone());
        if let Some(Requester { core, id }) = command {
            // Draining the primary's stream needs the shards. Becoming a replica only needs a transaction's consent.
            let leaves = primary.is_none() && self.replication.is_replica();
            let notice = if leaves { Notice::ReleaseLocks(id) } else { Notice::ChangesRole(id) };
            outgoing.push((core, Message::Tell(notice)));
        }
        self.replication_driver.pending.extend(command);
        // Local data is loaded first, so that a partial resync can start from it.
        if self.replication_driver.begun {
            self.with_replication(outgoing, |replication| replication.follow(primary));
        }
    }
}
