//! Client input: batch parsing, in-order execution and buffering.
//!
//! A batch is parsed, hashed and prefetched before it runs, so that its cache misses overlap. Precomputed results are only hints:
//! each command acts on the state at execution time.
//!
//! A client is *stalled* while its next command has to wait. Its input is buffered meanwhile. A *long argument* is received into
//! its own buffer instead of the input buffer. The *driver* is the data core's event loop, which does the socket I/O.

use super::Plane;
use crate::client::long_argument::LongArgument;
use crate::client::session::Session;
use crate::commands::scan::ScanRun;
use crate::holds::Reason;
use crate::output::Action;
use crate::request::{Command, Flow, Request, StallReason};
use bumpalo::Bump;
use coreslot_base::bytes::are_equal;
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_contract::settings::Settings;
use coreslot_resp::Error;
use coreslot_resp::parse::{self, Args, Limits, ParseState, Parsed, Span};
use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};

/// The maximum number of commands parsed ahead of execution.
const BATCH: usize = 32;
/// Parsing up to this many arguments counts as part of their execution.
const UNTIMED_ARGUMENTS: usize = 1024;

/// Parsed commands awaiting execution.
#[derive(Default)]
struct Batch {
    /// The arguments of all commands.
    spans: Args,
    /// Where each command begins in the input.
    starts: [usize; BATCH],
    /// For each command: its end offset in the input, and the end index of its arguments in `spans`.
    ends: [(usize, usize); BATCH],
    count: usize,
    /// The input offset at which parsing stopped.
    position: usize,
    /// The parse result that ended the batch early.
    interruption: Option<Parsed>,
}

impl Batch {
    /// Returns the bytes and argument spans of each command, starting with the command at index `first`.
    #[inline(always)]
    fn texts<'a>(&'a self, first: usize, input: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a [Span])> {
        let mut next = first.checked_sub(1).map_or(0, |before| self.ends[before].1);
        let bounds = self.starts[first..].iter().zip(&self.ends[first..]);
        bounds.map(move |(start, (end, last))| {
            (&input[*start..*end], &self.spans[std::mem::replace(&mut next, *last)..*last])
        })
    }

    /// Parses the next commands of `input`, advancing `used` past any leading blank lines.
    #[inline(always)]
    fn parse(
        &mut self,
        session: &Session,
        settings: &Settings,
        input: &[u8],
        used: &mut usize,
        state: &mut ParseState,
    ) {
        let authenticated = session.login.authenticated;
        let limits = Limits::new(settings.proto_max_bulk_len, authenticated);
        let max_commands = if authenticated { BATCH } else { 1 };
        (self.count, self.position) = (0, *used);
        self.spans.clear();
        while self.count < max_commands && self.position < input.len() {
            self.starts[self.count] = self.position;
            match parse::parse(&input[self.position..], state, &limits, &mut self.spans) {
                Parsed::Command { consumed } => {
                    self.position += consumed;
                    self.ends[self.count] = (self.position, self.spans.len());
                    self.count += 1;
                }
                Parsed::Empty { consumed } => {
                    self.position += consumed;
                    match self.count {
                        0 => *used = self.position,
                        count => self.ends[count - 1].0 = self.position,
                    }
                }
                other => {
                    self.interruption = Some(other);
                    break;
                }
            }
        }
    }
}

/// Input state shared by a core's clients.
#[derive(Default)]
pub struct Input {
    /// Buffer capacity needed for the last incomplete command.
    needed: usize,
    /// Clients stalled on the shard lock, a pause or an output flush.
    pub stalled_clients: Vec<ClientRef>,
    /// Scratch memory for a batch.
    batch: Option<Box<Batch>>,
    /// The serial number of the most recently connected client.
    pub last_serial: u64,
    /// Unix time in milliseconds of the last warning about an HTTP request.
    last_http_warning_ms: u64,
    pub(crate) scans: ScanRun,
}

impl Input {
    pub(super) fn trim(&mut self) {
        self.batch = None;
    }

    /// Detects an HTTP request, which indicates cross-protocol scripting. Warns at most once a minute.
    pub(super) fn detect_http(&mut self, name: &[u8], now_ms: u64) -> bool {
        let is_http = name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:");
        if is_http && now_ms.saturating_sub(self.last_http_warning_ms) > 60_000 {
            self.last_http_warning_ms = now_ms;
            log::warn!(
                "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: commands to Redis. \
                 This is likely due to an attacker attempting to use Cross Protocol Scripting to compromise your Redis \
                 instance. Connection aborted."
            );
        }
        is_http
    }
}

impl Plane {
    /// Handles received bytes, executing commands until the client stalls.
    pub fn received(&mut self, at: ClientSlot, bytes: &[u8], bump: &Bump) {
        let client = &mut self.clients[at];
        client.session.activity.active = self.now.unix_ms;
        self.stats.counters.net_input += bytes.len() as u64;
        self.stats.counters.reads += 1;
        let is_waiting = client.awaits_reply();
        self.stats.probe.received(&mut client.wait, is_waiting);
        let reference = client.reference;
        self.relocations.before_input(client, self.now.mono_ns);
        self.memory.clients.mark_changed(reference);
        self.consume(at, bytes, bump);
        // Otherwise, a later push message would count as the reply to input that has none.
        if let Some(client) = self.clients.get_mut(reference).filter(|client| !client.awaits_reply()) {
            client.wait.cancel();
        }
    }

    #[inline(always)]
    fn consume(&mut self, at: ClientSlot, bytes: &[u8], bump: &Bump) {
        let bytes = match self.clients[at].buffers_input() {
            true => self.consume_buffered(at, bytes, bump),
            false => Some(bytes),
        };
        let Some(bytes) = bytes else { return };
        let mut state = std::mem::take(&mut self.clients[at].parse);
        if let Some(used) = self.run(at, bytes, &mut state, bump) {
            let client = &mut self.clients[at];
            client.parse = state;
            if used < bytes.len() {
                client.keep_input(&bytes[used..], std::mem::take(&mut self.input.needed));
                self.limit_input(at);
            }
        }
    }

    /// Handles the bytes that follow buffered input. If possible, it copies only those that complete the buffered command, and
    /// returns the others to be parsed in place.
    #[inline(never)]
    fn consume_buffered<'b>(&mut self, at: ClientSlot, bytes: &'b [u8], bump: &Bump) -> Option<&'b [u8]> {
        let client = &mut self.clients[at];
        let reference = client.reference;
        let bytes = client.long_argument.as_mut().map_or(bytes, |long| long.fill(bytes));
        let missing = client.parse.command_len().map_or(usize::MAX, |len| len.saturating_sub(client.input.len()));
        let (end, later) = bytes.split_at(missing.min(bytes.len()));
        self.append_input(at, end, bump);
        let client = self.clients.get(reference).filter(|client| !later.is_empty() && !client.session.closing)?;
        if !client.buffers_input() {
            return Some(later);
        }
        self.append_input(at, later, bump);
        None
    }

    /// Buffers `bytes`, and executes the client's input unless it is stalled.
    fn append_input(&mut self, at: ClientSlot, bytes: &[u8], bump: &Bump) {
        self.clients[at].input.extend_from_slice(bytes);
        if self.evicts_for_input(at) {
            return;
        }
        if self.clients[at].stall.is_none() {
            self.run_input(at, bump);
        } else if self.scripts.stopped_for(self.clients[at].reference).is_some() {
            self.debugger_input(at, bump);
        } else {
            self.limit_input(at);
        }
    }

    /// Returns whether the client is sending a long argument, and so many of its bytes are still missing that the driver should
    /// receive them directly into the argument's buffer.
    pub fn awaits_long_argument(&self, client: ClientRef) -> bool {
        self.clients
            .get(client)
            .and_then(|client| client.long_argument.as_deref())
            .is_some_and(|long| long.missing() >= Threshold::LandedFrom.get())
    }

    /// Hands the buffer of an incomplete long argument to the driver. Also returns the number of bytes to receive into it.
    pub fn lend_long_argument(&mut self, client: ClientRef) -> Option<(Vec<u8>, usize)> {
        let long = self.clients.get_mut(client)?.long_argument.as_mut()?;
        (long.missing() > 0).then(|| long.lend())
    }

    /// Takes a long argument's buffer back from the driver. `tail` holds any further bytes that were received.
    pub fn long_argument_landed(&mut self, client: ClientRef, bytes: Vec<u8>, tail: &[u8], bump: &Bump) {
        let open = self.clients.get_mut(client).filter(|client| !client.session.closing);
        if let Some(long) = open.and_then(|client| client.long_argument.as_mut()) {
            self.stats.counters.net_input += long.take_back(bytes) as u64;
            self.received(client.index, tail, bump);
        }
    }

    /// Executes the client's buffered input.
    pub fn run_input(&mut self, at: ClientSlot, bump: &Bump) {
        let client = &mut self.clients[at];
        let mut input = std::mem::take(&mut client.input);
        let mut state = std::mem::take(&mut client.parse);
        let used = match client.long_argument.take() {
            Some(long) => self.run_long(at, &input, long, &mut state, bump),
            None => self.run(at, &input, &mut state, bump),
        };
        if let Some(used) = used {
            let client = &mut self.clients[at];
            client.parse = state;
            input.drain(..used);
            if input.is_empty() && input.capacity() > limits::KEEP_INPUT {
                input = Vec::new();
            }
            (client.input, self.input.needed) = (input, 0);
            client.cut_out_long_argument();
            self.limit_input(at);
        }
    }

    /// Applies backpressure to a stalled client, or closes one that exceeds `client-query-buffer-limit`.
    pub(super) fn limit_input(&mut self, at: ClientSlot) {
        // Read on during a pause, to see whether the client gives up.
        let extra = if self.is_paused(at) { self.settings.client_query_buffer_limit as usize / 16 } else { 0 };
        let client = &mut self.clients[at];
        // Resume reading once a client has been blocked for two ticks, because a disconnect is seen only after all earlier input
        // has been read (see `read_while_blocked`). A pipeline of commands that block only briefly stays under backpressure.
        let waiting = client.stall.is_some() && client.reading.blocked_ticks < 2;
        if client.input_bytes() as u64 > self.settings.client_query_buffer_limit {
            self.stats.counters.query_buffer_limit_disconnections += 1;
            client.log_long_input(self.now.unix_ms);
            self.close(at);
            return;
        }
        let pause = waiting && client.input.len() > Threshold::PauseInput.get().max(extra);
        if pause != client.reading.is_paused {
            RarePath::InputPaused.reached_if(pause);
            client.reading.is_paused = pause;
            self.output.actions.push(Action::SetReadPaused(client.reference, pause));
        }
    }

    /// Executes the commands in `input`. Returns the number of bytes consumed, or `None` if the client no longer exists.
    fn run(&mut self, at: ClientSlot, input: &[u8], state: &mut ParseState, bump: &Bump) -> Option<usize> {
        self.clients[at].reading.bytes = input.len();
        let mut used = 0;
        let mut batch = self.input.batch.take().unwrap_or_default();
        let result = loop {
            batch.parse(&self.clients[at].session, &self.settings, input, &mut used, state);
            let requests = self.resolve_batch(input, &batch, bump);
            if !(1..=UNTIMED_ARGUMENTS).contains(&batch.spans.len()) {
                // Do not charge the parsing of a large or incomplete command to another one.
                self.stats.end_group(&mut self.now);
            }
            let flow = self.dispatch_batch(at, requests, &batch, input, &mut used);
            if used >= self.settings.large_requests.from {
                let executed = batch.ends[..batch.count].partition_point(|(end, _)| *end <= used);
                self.stats.log_large_requests(self.clients.at(at), &requests[..executed], self.now);
            }
            let flow = match flow {
                Continue(()) => self.end_batch(at, &mut batch, input, &mut used, bump),
                Break(end) => {
                    // Discard the parser state. The unexecuted commands are parsed again when the client resumes.
                    (*state, batch.interruption) = (ParseState::default(), None);
                    Break(end)
                }
            };
            if let Break(end) = flow {
                break end;
            }
            if self.clients[at].session.closing {
                break Some(input.len());
            }
        };
        self.input.batch.get_or_insert(batch);
        if result.is_some() {
            self.clients[at].reading.bytes = 0;
        }
        result
    }

    /// Like [`run`](Self::run), for input whose first command has a long argument that was received into a separate buffer.
    #[cold]
    fn run_long(
        &mut self,
        at: ClientSlot,
        input: &[u8],
        long: Box<LongArgument>,
        state: &mut ParseState,
        bump: &Bump,
    ) -> Option<usize> {
        let (limits, mut spans) = (Limits::new(self.settings.proto_max_bulk_len, true), Args::new());
        let consumed = match parse::parse(input, state, &limits, &mut spans) {
            Parsed::Command { consumed } => consumed,
            Parsed::Error(_) => {
                *state = ParseState::default();
                return self.run(at, input, state, bump);
            }
            _ => {
                self.clients[at].long_argument = Some(long);
                return Some(0);
            }
        };
        let (args, buffers) = long.resolve(input, &spans);
        self.clients[at].reading.bytes = input.len() + long.total();
        self.stores.arguments = buffers;
        let flow = self.dispatch_alone(at, &args, bump);
        self.stores.arguments = Default::default();
        if flow != Flow::Gone {
            self.clients[at].reading.bytes = 0;
        }
        match flow {
            Flow::Done if self.clients[at].session.closing => Some(input.len()),
            Flow::Done => self.run(at, &input[consumed..], state, bump).map(|used| consumed + used),
            Flow::Wait | Flow::Blocked => Some(consumed),
            Flow::Retry(_) => {
                self.clients[at].long_argument = Some(long);
                Some(0)
            }
            Flow::Gone => None,
        }
    }

    /// Dispatches a command outside a batch, stalling the client if needed.
    fn dispatch_alone(&mut self, at: ClientSlot, args: &[&[u8]], bump: &Bump) -> Flow {
        let request = [self.resolve(args, bump)];
        self.stats.end_group(&mut self.now);
        let flow = self.dispatch(at, &request[0]);
        match flow {
            Flow::Gone => return flow,
            Flow::Retry(reason) => {
                self.stall(at, reason);
                return flow;
            }
            Flow::Wait | Flow::Blocked => self.stall(at, flow.stall()),
            Flow::Done => {}
        }
        self.record_time(at, &request);
        self.stats.log_large_requests(self.clients.at(at), &request, self.now);
        flow
    }

    /// Resolves the arguments, command and first key of each batch entry.
    #[inline(always)]
    fn resolve_batch<'b>(&self, input: &'b [u8], batch: &Batch, bump: &'b Bump) -> &'b [Request<'b>] {
        let mut first = 0;
        let (mut name, mut named): (&[u8], Option<&'static Command>) = (&[], None);
        bump.alloc_slice_fill_with(batch.count, |index| {
            let (_, last) = batch.ends[index];
            let bytes = &input[batch.starts[index]..];
            let args: &[&[u8]] = bump.alloc_slice_fill_iter(batch.spans[first..last].iter().map(|span| span.of(bytes)));
            first = last;
            // Pipelines usually repeat one command, so reuse the lookup.
            if named.is_none_or(|command| command.is_subcommand) || !are_equal(name, args[0]) {
                (name, named) = (args[0], self.registry.find(args));
            }
            self.request(named, args, bump)
        })
    }

    /// Prefetches the keys of the leading commands that run on this core, and returns how many such commands there are. The
    /// caller tries to forward the commands after them to other cores or, for a proxied client, to other nodes.
    #[inline(always)]
    fn prefetch_local(&mut self, at: ClientSlot, requests: &[Request<'_>]) -> usize {
        let (owners, here) = (self.routes.owners(), self.core());
        let hops = |request: &Request<'_>| request.key.is_some_and(|key| owners.of(key.slot) != here);
        let mut local = match self.options.cores {
            _ if self.clients[at].session.ends.is_proxied => 0,
            1 => requests.len(),
            _ if self.clients[at].has_hops() => 0,
            _ => requests.iter().position(hops).unwrap_or(requests.len()),
        };
        if self.options.cores > 1 {
            let is_local = |request: &Request<'_>| request.key.is_some() && !hops(request);
            let (leading, later) = requests.split_at(local);
            let returns_here = local > 0 && later.iter().any(is_local) && leading.iter().any(is_local);
            self.clients[at].hops.returns_here = returns_here;
            local = if returns_here { 0 } else { local };
        }
        if local > 1 && !self.cross_core.lock.is_locked() {
            self.prefetch(self.clients[at].session.db, &requests[..local]);
        }
        local
    }

    /// Executes a batch until the client stalls or closes. `Break` carries the value for `run` to return.
    #[inline(always)]
    fn dispatch_batch(
        &mut self,
        at: ClientSlot,
        requests: &[Request<'_>],
        batch: &Batch,
        input: &[u8],
        used: &mut usize,
    ) -> ControlFlow<Option<usize>> {
        let (mut index, mut timed, mut local) = (0, 0, self.prefetch_local(at, requests));
        let first_remote = local;
        while let Some(request) = requests.get(index) {
            if index == local && (index == first_remote || self.clients[at].forwards_plainly()) {
                self.record_time(at, &requests[timed..index]);
                index += match self.clients[at].session.ends.is_proxied {
                    true if self.holds.has(Reason::ClientPause) => 0,
                    true => self.with_relay(|relay| relay.forward_simple(at, &requests[index..])),
                    false => self.hop_simple(at, &requests[index..], batch.texts(index, input)),
                };
                timed = index;
                if index > local {
                    *used = batch.ends[index - 1].0;
                    local = index + 1;
                    continue;
                }
                local += 1;
            }
            let alone = !request.is_keyed() && (self.stats.times_each_command() || !request.is_quick());
            if alone {
                self.record_time(at, &requests[timed..index]);
                timed = index;
            }
            let flow = match alone && self.options.cores > 1 && request.is_scan() {
                true => self.dispatch_scan(at, request, &requests[index + 1..]),
                false => self.dispatch(at, request),
            };
            let (stalled, executed) = match flow {
                Flow::Done => (None, true),
                flow @ (Flow::Wait | Flow::Blocked) => (Some(flow.stall()), true),
                Flow::Retry(reason) => (Some(reason), false),
                Flow::Gone => return Break(None),
            };
            if executed {
                *used = batch.ends[index].0;
            }
            // Short commands can have long replies, so enforce output limits within the batch.
            let is_long = self.output.replies.size() > Threshold::FlushOutput.get() && *used < input.len();
            if let Some(reason) = stalled.or(is_long.then_some(StallReason::Output)) {
                self.record_time(at, &requests[timed..index + usize::from(executed)]);
                self.stall(at, reason);
                return Break(Some(*used));
            }
            if alone {
                self.record_time(at, &requests[timed..=index]);
                timed = index + 1;
            }
            index += 1;
        }
        self.record_time(at, &requests[timed..]);
        Continue(())
    }

    /// Handles the incomplete command, inline command or protocol error that follows a batch, if any.
    #[inline(always)]
    fn end_batch(
        &mut self,
        at: ClientSlot,
        batch: &mut Batch,
        input: &[u8],
        used: &mut usize,
        bump: &Bump,
    ) -> ControlFlow<Option<usize>> {
        match batch.interruption.take() {
            None if batch.position < input.len() => Continue(()),
            None => Break(Some(*used)),
            Some(Parsed::Incomplete { need }) => {
                self.input.needed = need;
                Break(Some(*used))
            }
            Some(Parsed::Inline { consumed, args }) => {
                let args = bump.alloc_slice_fill_iter(args.iter().map(|arg| &*bump.alloc_slice_copy(arg)));
                let flow = self.dispatch_alone(at, args, bump);
                if !matches!(flow, Flow::Retry(_)) {
                    *used = batch.position + consumed;
                }
                if flow == Flow::Done { Continue(()) } else { Break((flow != Flow::Gone).then_some(*used)) }
            }
            Some(Parsed::Error(error)) => {
                self.clients[at].log_protocol_error(self.now.unix_ms, &error, &input[*used..]);
                self.reply(at).error(&Error::new(error.to_string()));
                self.close_after_reply(at);
                Break(Some(input.len()))
            }
            Some(Parsed::Command { .. } | Parsed::Empty { .. }) => unreachable!("handled while parsing"),
        }
    }
}
