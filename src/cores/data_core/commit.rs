//! A data core's part in [group commit](crate::cores::commit).

use super::DataCore;
use crate::base::simulation::RarePath;
use crate::contract::log::LogMark;
use crate::data::plane::message::{Message, Notice};

impl DataCore {
    /// Queues this turn's log batches, and leads a commit if one is due.
    pub(super) fn commit(&mut self) {
        let messages = self.plane.outbox.queue();
        let mut from = 0;
        while let Some(found) = messages[from..].iter().position(|(_, message)| matches!(message, Message::Log(_))) {
            from += found;
            let (bus, Message::Log(batch)) = messages.remove(from) else { unreachable!("it was just found") };
            match self.group_commit.submit(batch) {
                Some(batch) => {
                    messages.insert(from, (bus, Message::Log(batch)));
                    from += 1;
                }
                None => self.may_lead = true,
            }
        }
        if !std::mem::take(&mut self.may_lead) {
            return;
        }
        let committed = self.group_commit.lead();
        for LogMark { core, number } in committed.marks {
            RarePath::CommitForOtherCore.reached_if(core != self.plane.core());
            match core == self.plane.core() {
                true => self.reply_gate.logged(number),
                false => self.backlog.push_back((core.into(), Message::Notice(Notice::Logged(number)))),
            }
        }
        self.backlog.extend(committed.next_leader.map(|core| (core.into(), Message::Notice(Notice::LeadCommit))));
        if committed.wakes_bus {
            self.bus_waker.ring();
        }
    }
}
