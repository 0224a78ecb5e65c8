//! Takes over replication connections from the data cores, and tracks them for CLIENT LIST and CLIENT KILL.

use super::now;
use coreslot_base::escape;
use coreslot_base::ids::{ClientId, CoreId, Db};
use coreslot_command::acl::{User, Users};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::replica_links::{Direction, StreamCommand};
use coreslot_plane::message::client_filter::{ClientFilter, ClientType, Seen};
use coreslot_plane::message::replication::ReplicaHandoff;
use coreslot_replication::LinkId;
use coreslot_tls::Session;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

/// A client ID includes the ID of a data core. Connections that the bus core opens use this placeholder instead.
const BUS: CoreId = CoreId(u8::MAX);

#[derive(Default)]
pub(crate) struct Connections(BTreeMap<LinkId, Connection>);

struct Connection {
    id: ClientId,
    addr: String,
    laddr: String,
    /// The authenticated ACL user, or `None` for the connection to the primary.
    user: Option<Arc<User>>,
    /// When the connection was registered, as Unix time in ms.
    since: u64,
}

impl Connections {
    /// Registers a connection. `client` is the ID and user of a connection that a data core has handed over, or `None` for the
    /// connection to the primary.
    pub fn add(&mut self, link: LinkId, client: Option<(ClientId, Arc<User>)>, addr: String, laddr: String) {
        let (id, user) = client.map_or((ClientId::new(link.0, BUS), None), |(id, user)| (id, Some(user)));
        self.0.insert(link, Connection { id, addr, laddr, user, since: now().unix_ms });
    }

    pub fn remove(&mut self, link: LinkId) {
        self.0.remove(&link);
    }

    pub fn matching(&self, filter: &ClientFilter) -> Vec<LinkId> {
        self.0.iter().filter(|(_, connection)| connection.matches(filter)).map(|(link, _)| *link).collect()
    }

    /// Returns the connections whose user was deleted.
    pub fn of_deleted_users(&self, users: &Users) -> Vec<LinkId> {
        let is_deleted = |user: &Arc<User>| users.successor(user).is_none();
        self.0.iter().filter(|(_, entry)| entry.user.as_ref().is_some_and(is_deleted)).map(|(link, _)| *link).collect()
    }

    pub fn lines(&self, filter: &ClientFilter) -> Vec<(ClientId, String)> {
        let matching = self.0.values().filter(|connection| connection.matches(filter));
        matching.map(|connection| (connection.id, connection.line())).collect()
    }
}

impl Connection {
    fn matches(&self, filter: &ClientFilter) -> bool {
        filter.matches(&Seen {
            id: self.id,
            kind: if self.user.is_none() { ClientType::Primary } else { ClientType::Replica },
            addr: &self.addr,
            laddr: &self.laddr,
            user: self.user_name(),
            name: b"",
            library: b"",
            version: b"",
            db: Db(0),
            age: self.age(),
            idle: 0,
            flags: self.flags(),
            capabilities: "",
        })
    }

    fn flags(&self) -> &'static str {
        if self.user.is_none() { "M" } else { "S" }
    }

    fn age(&self) -> u64 {
        now().unix_ms.saturating_sub(self.since) / 1000
    }

    fn user_name(&self) -> &[u8] {
        self.user.as_ref().map_or(b"(superuser)", |user| &user.name)
    }

    fn line(&self) -> String {
        let command = if self.user.is_none() { "NULL" } else { "replconf" };
        let (flags, age) = (self.flags(), self.age());
        format!(
            "id={} addr={} laddr={} fd=-1 name= age={age} idle=0 flags={flags} db=0 sub=0 psub=0 ssub=0 multi=-1 qbuf=0 \
             qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={command} \
             user={} redir=-1 resp=2 lib-name= lib-ver= watch=0",
            self.id.0,
            escape::field(&self.addr, &[' ']),
            escape::line(&self.laddr),
            escape::line(self.user_name())
        )
    }
}

/// Takes over a connection from a data core, and registers it as stream `link`.
pub fn adopt(handoff: &mut ReplicaHandoff, link: LinkId, direction: Direction, nodelay: bool, outgoing: &mut Outgoing) {
    let session = handoff.tls.take().and_then(|tls| tls.downcast().ok());
    outgoing.streams.extend(handoff.fd.take().map(|fd| StreamCommand::Adopt(link, direction, fd, nodelay, session)));
}

/// Sends an error and closes the connection.
pub(crate) fn refuse(handoff: ReplicaHandoff, reason: &str) {
    let Some(fd) = handoff.fd else { return };
    let mut bytes = format!("-{}\r\n", escape::line(reason)).into_bytes();
    if let Some(mut session) = handoff.tls.and_then(|tls| tls.downcast::<Session>().ok()) {
        let plain = std::mem::take(&mut bytes);
        let _ = session.send(&plain);
        session.take_output(&mut bytes);
    }
    let mut stream = std::net::TcpStream::from(fd);
    let _ = stream.set_nonblocking(true);
    let _ = stream.write_all(&bytes);
}
