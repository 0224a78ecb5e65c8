//! What a data core and the bus core's migrate sender tell each other for MIGRATE.

use crate::resp::Error;
use std::time::Duration;

/// What a data core wants of the bus core's migrate sender, who talks to other nodes.
pub enum MigrateRequest {
    /// Connect to this node.
    Connect(Address),
    /// Send what is to be sent, and read the replies.
    Send(MigratePayload),
    /// Nothing is to be sent after all.
    Forget,
}

/// A node to connect to.
#[derive(Clone)]
pub struct Address {
    /// Its name or IP address.
    pub host: String,
    /// Its port; 0: what was given is none.
    pub port: u16,
    /// How long connecting, each write and each read may take.
    pub timeout: Duration,
}

/// What is to be sent, each command with one line of reply.
pub struct MigratePayload {
    /// AUTH, if the target wants it.
    pub auth: Option<Vec<u8>>,
    /// The database, and SELECT for it.
    pub db: (i64, Vec<u8>),
    /// A RESTORE for each key.
    pub commands: Vec<u8>,
    /// How many.
    pub count: usize,
    /// The RESTOREs of those keys again whose values Redis and Valkey read in different formats, in the other one. Each with its
    /// place among all.
    pub in_other_format: Vec<(usize, Vec<u8>)>,
}

/// What the migrate sender tells.
pub enum MigrateResult {
    /// There is a connection, or why there is none.
    Connected(Result<(), Error>),
    /// For each key the target has answered for, whether it has it now; and the first error.
    Delivered(Vec<bool>, Option<Error>),
}
