//! Formats and filters clients, for CLIENT LIST, CLIENT KILL and the log. Times are Unix milliseconds.

use crate::client::Client;
use crate::client::tracking::Mode;
use crate::message::client_filter::{ClientFilter, ClientType, Seen};
use crate::request::StallReason;
use coreslot_base::{escape, user_data};
use coreslot_resp::Proto;
use coreslot_resp::parse::ProtocolError;
use coreslot_resp::quote::quote;

impl Client {
    /// Returns the client's CLIENT LIST line.
    pub(crate) fn describe(&self, now: u64) -> String {
        self.describe_with(now, str::to_owned)
    }

    /// Like `describe`, but respects `hide-user-data-from-log`.
    #[doc(hidden)]
    pub fn describe_for_log(&self, now: u64) -> String {
        self.describe_with(now, |name| user_data::show(name))
    }

    fn describe_with(&self, now: u64, show_name: fn(&str) -> String) -> String {
        let (session, flags) = (&self.session, self.flags());
        let (sub, psub, ssub) =
            session.subscriptions.as_ref().map_or((0, 0, 0), |subscriptions| subscriptions.counts());
        let multi = session.multi.as_ref().map_or(-1, |transaction| transaction.commands.len() as i64);

        let (memory, long) = (self.memory(), self.long_argument.as_deref());
        // As in Redis, `qbuf` excludes the bytes that precede a large argument.
        let large = long.map(|long| long.place).or(self.parse.large_argument());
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
            (self.input_bytes() + self.reading.bytes).saturating_sub(large.map_or(0, |large| large.start)),
            self.input.capacity() - self.input.len() + long.map_or(0, |long| long.bytes.capacity() - long.bytes.len()),
            session.multi.as_ref().map_or(0, |transaction| transaction.bytes),
            self.queue.len(),
            self.output_bytes(),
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

    /// Returns whether the client passes a filter.
    pub(crate) fn matches(&self, filter: &ClientFilter, now: u64) -> bool {
        let (session, library) = (&self.session, self.session.library());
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
            flags: &if filter.reads_flags() { self.flags() } else { String::new() },
            capabilities: if library.redirects { "r" } else { "" },
        })
    }

    /// Returns a client's CLIENT LIST flags.
    fn flags(&self) -> String {
        let session = &self.session;
        let tracking = session.tracking.as_deref();
        let is_waiting = self.waiting.is_some() || self.stall == Some(StallReason::Pause);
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

    /// Logs that the client is being closed for exceeding `client-query-buffer-limit`.
    pub(crate) fn log_long_input(&self, now: u64) {
        const SAMPLE_BYTES: usize = 64;
        let input = &self.input;
        let beginning = quote(&input[..input.len().min(SAMPLE_BYTES)]);
        log::warn!(
            "Closing client that reached max query buffer length: {} (qbuf initial bytes: {})",
            self.describe_for_log(now),
            user_data::show(String::from_utf8_lossy(&beginning))
        );
    }

    /// Logs a protocol error with the start and end of `input`.
    #[cold]
    pub(crate) fn log_protocol_error(&self, now: u64, error: &ProtocolError, input: &[u8]) {
        const SAMPLE_BYTES: usize = 64;
        if !log::log_enabled!(log::Level::Debug) {
            return;
        }
        let quoted = |part: &[u8]| user_data::show(String::from_utf8_lossy(&quote(part)));
        let sample = match input.len().checked_sub(2 * SAMPLE_BYTES) {
            None | Some(0) => quoted(input),
            Some(omitted) => {
                let (first, last) = (&input[..SAMPLE_BYTES], &input[input.len() - SAMPLE_BYTES..]);
                format!("{} (... more {omitted} bytes ...) {}", quoted(first), quoted(last))
            }
        };
        let (reason, line) = (error.to_string(), self.describe_for_log(now));
        let reason = reason.trim_start_matches("ERR Protocol error: ");
        log::debug!("Protocol error ({reason}) from client: {line}. Query buffer during protocol error: {sample}");
    }
}
