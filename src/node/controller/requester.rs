//! The return address of a request that a data core sent to the bus core.

use coreslot_base::ids::QueryId;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::query::Answer;
use coreslot_plane::message::{Message, ThreadId};
use coreslot_resp::{Error, Proto, Reply};

/// Identifies a request. Its client is suspended until the request is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requester {
    pub core: ThreadId,
    pub id: QueryId,
}

impl Requester {
    pub fn answer(self, answer: Answer, outgoing: &mut Outgoing) {
        outgoing.push((self.core, Message::Answer(self.id, answer)));
    }

    /// Sends a reply that is already encoded as RESP.
    pub fn reply(self, bytes: impl Into<Vec<u8>>, outgoing: &mut Outgoing) {
        self.answer(Answer::Reply(Ok(bytes.into())), outgoing);
    }

    pub fn reply_with(self, proto: Proto, outgoing: &mut Outgoing, write: impl FnOnce(&mut Reply<'_>)) {
        let mut bytes = Vec::new();
        write(&mut Reply::new(&mut bytes, proto));
        self.reply(bytes, outgoing);
    }

    pub fn ok(self, outgoing: &mut Outgoing) {
        self.reply("+OK\r\n", outgoing);
    }

    /// Replies with OK or the error.
    pub fn finish(self, result: Result<(), Error>, outgoing: &mut Outgoing) {
        self.answer(Answer::Reply(result.map(|()| b"+OK\r\n".to_vec())), outgoing);
    }

    pub fn fail(self, error: Error, outgoing: &mut Outgoing) {
        self.answer(Answer::Reply(Err(error)), outgoing);
    }
}
