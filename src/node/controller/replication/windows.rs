//! Distributes windows of replicated or loaded commands to the data cores.

use crate::base::ids::QueryId;
use crate::contract::log::Share;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::plane::message::replication::ApplyBatch;
use crate::data::plane::message::{GlobalOp, Message, ThreadId};
use crate::node::controller::in_flight::FROM_DISK;
use crate::node::controller::{Controller, FOR_SLOTS};
use crate::replication::stream_splitter::{Target, Window};

impl Controller {
    pub(crate) fn apply(&mut self, number: u64, window: Window, outgoing: &mut Outgoing) {
        let mut messages = spread(number, window, self.cores.count());
        let replication = &mut self.replication;
        if replication.logs_stream()
            && let Some(share) = make_round(number, &mut messages)
        {
            replication.expect_window(share, clock::monotonic_ns());
        }
        self.windows.send(number, messages, outgoing);
    }

    /// Records that a core has executed its part of `window`.
    pub(crate) fn applied(&mut self, window: u64, outgoing: &mut Outgoing) {
        if window & FOR_SLOTS != 0 {
            if self.migrations.imports.of_window(window).is_some_and(|import| import.windows().complete(window)) {
                self.advance_imports(outgoing);
            }
        } else if self.windows.complete(window) {
            if window & FROM_DISK != 0 {
                self.loading.window_applied(window);
                return self.poll_load(outgoing);
            }
            self.with_replication(outgoing, |replication| replication.applied(window));
        }
    }
}

/// Splits a window into one message per core that it concerns.
pub(crate) fn spread(number: u64, window: Window, cores: usize) -> Vec<(ThreadId, Message)> {
    let fresh = || ApplyBatch { window: number, stream: window.stream.clone(), ..ApplyBatch::default() };
    if window.together {
        let commands = window.commands.iter().map(|command| (command.db, command.args, command.follows)).collect();
        let batch = ApplyBatch { spans: window.spans, commands, ..fresh() };
        return vec![(ThreadId(0), Message::GlobalOp(QueryId(0), Box::new(GlobalOp::Apply(Box::new(batch)))))];
    }
    let mut batches: Vec<Option<Box<ApplyBatch>>> = (0..cores).map(|_| None).collect();
    // Slightly more than an even share, so that most batches never grow.
    let share = |count: usize| count.min(count * 5 / 4 / cores + 16);
    let presized = || ApplyBatch {
        spans: Vec::with_capacity(share(window.spans.len())),
        commands: Vec::with_capacity(share(window.commands.len())),
        ..fresh()
    };
    let mut spans = window.spans.as_slice();
    for command in &window.commands {
        let (args, rest) = spans.split_at(command.args);
        spans = rest;
        let concerned = match command.target {
            Target::Core(core) => core.index()..core.index() + 1,
            Target::All | Target::Several => 0..cores,
        };
        for batch in &mut batches[concerned] {
            let batch = batch.get_or_insert_with(|| Box::new(presized()));
            batch.spans.extend_from_slice(args);
            batch.commands.push((command.db, command.args, command.follows));
        }
    }
    let messages = batches.into_iter().enumerate();
    messages.filter_map(|(core, batch)| Some((ThreadId(core as u16), Message::Apply(batch?)))).collect()
}

/// Makes the messages one round, so that this node's log keeps their order. Returns `None` for a window that locks all
/// shards.
pub(crate) fn make_round(number: u64, messages: &mut [(ThreadId, Message)]) -> Option<Share> {
    let share = Share { sender: ThreadId::BUS.0, round: number, of: messages.len() as u32 };
    for (_, message) in messages {
        let Message::Apply(batch) = message else { return None };
        batch.share = Some(share);
    }
    (share.of > 0).then_some(share)
}
