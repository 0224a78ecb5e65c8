//! Describes and selects this core's clients, for CLIENT LIST, CLIENT KILL and the log.

use crate::base::ids::{ClientId, ClientSlot};
use crate::base::{escape, user_data};
use crate::data::plane::Plane;
use crate::data::plane::client::Client;
use crate::data::plane::client::tracking::Mode;
use crate::data::plane::message::client_filter::{ClientFilter, ClientType, Seen};
use crate::data::plane::request::StallReason;
use crate::resp::Proto;

impl Plane {
    /// One line of CLIENT LIST.
    pub(crate) fn client_line(&self, at: ClientSlot) -> String {
        self.describe_client(at, str::to_owned)
    }

    /// Like `client_line`, but respects `hide-user-data-from-log`.
    pub(crate) fn client_log_line(&self, at: ClientSlot) -> String {
        self.describe_client(at, |name| user_data::show(name))
    }

    fn describe_client(&self, at: ClientSlot, show_name: fn(&str) -> String) -> String {
        let client = &self.clients[at];
        let (session, flags) = (&client.session, flags(client));
        let (sub, psub, ssub) =
            session.subscriptions.as_ref().map_or((0, 0, 0), |subscriptions| subscriptions.counts());
        let multi = session.multi.as_ref().map_or(-1, |transaction| transaction.commands.len() as i64);
        let now = self.now.unix_ms;
        let (memory, long) = (client.memory(), client.long_argument.as_deref());
        // As in Redis, what came before a large argument is not shown as input any more.
        let large = long.map(|long| long.place).or(client.parse.large_argument());
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={flags} db={} sub={sub} psub={psub} ssub={ssub} \
             multi={multi} qbuf={} qbuf-free={} argv-mem=0 multi-mem={} rbs=0 rbp=0 obl=0 oll={} omem={} tot-mem={memory} \
             events=r cmd={} user={} redir={} resp={} lib-name={} lib-ver={}{} watch={}",
            session.id.0,
            escape::line(&session.ends.addr),
            escape::line(&session.ends.laddr),
            session.activity.fd,
            show_name(&String::from_utf8_lossy(&session.name)),
            now.saturating_sub(session.activity.created) / 1000,
            now.saturating_sub(session.activity.active) / 1000,
            session.db,
            (client.input_bytes() + client.reading.bytes).saturating_sub(large.map_or(0, |large| large.start)),
            client.input.capacity() - client.input.len()
                + long.map_or(0, |long| long.bytes.capacity() - long.bytes.len()),
            session.multi.as_ref().map_or(0, |transaction| transaction.bytes),
            client.queue.len(),
            client.output_bytes(),
            session.activity.last.map_or("NULL", |spec| spec.full_name()),
            show_name(&escape::line(&session.login.user.name)),
            session.redirection(),
            if session.proto == Proto::Resp3 { 3 } else { 2 },
            String::from_utf8_lossy(&session.library().name),
            String::from_utf8_lossy(&session.library().version),
            if session.library().redirects { " capa=r" } else { "" },
            session.watches.len(),
        )
    }

    fn matches(&self, filter: &ClientFilter, client: &Client) -> bool {
        let (session, library, now) = (&client.session, client.session.library(), self.now.unix_ms);
        filter.matches(&Seen {
            id: session.id,
            kind: if session.subscriptions.is_some() { ClientType::PubSub } else { ClientType::Normal },
            addr: &session.ends.addr,
            laddr: &session.ends.laddr,
            user: &session.login.user.name,
            name: &session.name,
            library: &library.name,
            version: &library.version,
            db: session.db,
            age: now.saturating_sub(session.activity.created) / 1000,
            idle: now.saturating_sub(session.activity.active) / 1000,
            flags: &flags(client),
            capabilities: if library.redirects { "r" } else { "" },
        })
    }

    pub(crate) fn client_lines(&self, filter: &ClientFilter) -> Vec<(ClientId, String)> {
        self.clients
            .iter()
            .filter(|client| self.matches(filter, client))
            .map(|client| (client.session.id, self.client_line(client.reference.index)))
            .collect()
    }

    /// Closes the clients that match. Returns their ids.
    pub(crate) fn kill_clients(&mut self, filter: &ClientFilter) -> Vec<u64> {
        let victims: Vec<_> =
            self.clients.iter().filter(|client| self.matches(filter, client)).map(|client| client.reference).collect();
        let ids = victims.iter().map(|victim| self.clients[victim.index].session.id.0).collect();
        for victim in &victims {
            if filter.asked_by == Some(self.clients[victim.index].session.id) {
                // A client that kills itself gets its reply first.
                self.close_after_reply(victim.index);
            } else {
                self.close(victim.index);
            }
        }
        ids
    }
}

/// Returns a client's CLIENT LIST flags.
fn flags(client: &Client) -> String {
    let session = &client.session;
    let tracking = session.tracking.as_deref();
    let is_waiting = client.waiting.is_some() || client.stall == Some(StallReason::Pause);
    let letters = [
        (session.subscriptions.is_some(), 'P'),
        (session.monitors, 'O'),
        (session.multi.is_some(), 'x'),
        (tracking.is_some(), 't'),
        (tracking.and_then(|tracking| tracking.redirect.as_ref()).is_some_and(|redirect| redirect.broken), 'R'),
        (tracking.is_some_and(|tracking| matches!(tracking.mode, Mode::Broadcast(_))), 'B'),
        (is_waiting, 'b'),
        (session.closing, 'c'),
        (session.readonly, 'r'),
        (session.no_evict, 'e'),
        (session.library().no_touch, 'T'),
        (session.library().import_source, 'I'),
    ];
    let flags: String = letters.iter().filter(|(is_set, _)| *is_set).map(|(_, letter)| letter).collect();
    if flags.is_empty() { "N".to_owned() } else { flags }
}
