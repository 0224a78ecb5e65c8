//! CLIENT PAUSE on a replica: it holds for the primary's stream too, as in Redis. Owned by the controller.
//!
//! The stream waits here and not on the data cores: snapshots, changes of role and the node's end wait for what those have.

use crate::base::ids::QueryId;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::Answer;
use crate::data::plane::message::{Message, ThreadId};
use crate::node::controller::{Controller, now};

/// See the module's header.
#[derive(Default)]
pub struct ClientPause {
    /// The end of the pause, Unix ms.
    until: Option<u64>,
    /// Commands that wait for what the data cores got before it: one of a client at most.
    asking: Vec<(ThreadId, QueryId)>,
}

impl Controller {
    /// Holds the primary's stream until this time, or lets it go on.
    pub(crate) fn pause_stream(&mut self, until: Option<u64>, outgoing: &mut Outgoing) {
        self.client_pause.until = until;
        self.with_replication(outgoing, |replication| replication.set_clients_paused(until.is_some()));
    }

    /// Answers when the data cores have executed what they got before the pause.
    pub(crate) fn answer_when_stream_rests(&mut self, from: ThreadId, number: QueryId, outgoing: &mut Outgoing) {
        self.client_pause.asking.push((from, number));
        self.advance_client_pause(outgoing);
    }

    /// Ends a pause whose time is over, and answers those who need not wait any more.
    pub(crate) fn advance_client_pause(&mut self, outgoing: &mut Outgoing) {
        if self.client_pause.until.is_some_and(|until| until <= now().unix_ms) {
            self.pause_stream(None, outgoing);
        }
        if self.client_pause.until.is_none() || !self.replication_driver.replication.is_executing() {
            for (to, number) in self.client_pause.asking.drain(..) {
                outgoing.push((to, Message::Answer(number, Answer::Done)));
            }
        }
    }
}
