//! Routes the data cores' messages to the bus core's subsystems.

use super::requester::Requester;
use super::{Controller, FOR_SLOTS, apply_errors};
use coreslot_base::ids::{CoreId, QueryId};
use coreslot_contract::topology::NodeId;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::unpinned;
use coreslot_plane::catalogue::SEND_NOTE;
use coreslot_plane::message::query::{Answer, Query};
use coreslot_plane::message::{Message, Notice, ThreadId};

impl Controller {
    /// Handles a message from the mesh.
    pub(super) fn route(&mut self, from: ThreadId, message: Message, outgoing: &mut Outgoing) {
        match message {
            Message::Ask(QueryId::UNANSWERED, Query::Command(command)) => match &command.args[..] {
                [name, note, nodes @ ..] if name == SEND_NOTE => {
                    let nodes = nodes.iter().filter_map(|id| NodeId::parse(id));
                    self.with_cluster(outgoing, |cluster| cluster.send_note(nodes, note, super::now()));
                }
                args => self.on_slot_state(args, outgoing),
            },
            Message::Ask(id, query) => self.handle_query(Requester { core: from, id }, query, outgoing),
            Message::Resolve(number, target) => self.resolver.resolve(from, number, *target),
            Message::Reassign(step) => self.on_halt_step(from, step, outgoing),
            Message::Applied(batch) => {
                self.applied(batch.window, outgoing);
                self.advance_client_pause(outgoing);
            }
            Message::Snapshot(chunk) => self.on_chunk(chunk, outgoing),
            Message::Depart(handoff) => self.accept_handoff(*handoff, outgoing),
            Message::Answer(number, Answer::Stores(old)) => {
                // Drop the old stores on another thread, because freeing a large dataset would stall the bus core.
                if let Err(error) = unpinned::spawn("freeing", move || drop(old)) {
                    log::warn!("Failed to spawn a thread; freed the old dataset on the bus core: {error}");
                }
                self.on_installed(number, Ok(()), outgoing);
            }
            Message::Answer(id, Answer::Reply(Err(error))) => self.on_installed(id, Err(error.to_string()), outgoing),
            Message::Answer(number, answer) => self.on_answer(from, number, answer, outgoing),
            Message::Notice(notice) => self.route_notice(from, notice, outgoing),
            Message::Hop(..)
            | Message::HopDone(..)
            | Message::Lock(..)
            | Message::LateLock { .. }
            | Message::Recall { .. }
            | Message::Denied(..)
            | Message::Granted(..)
            | Message::CatchUp(..)
            | Message::RestartLock(..)
            | Message::Unlock(..)
            | Message::Route(..)
            | Message::Apply(..)
            | Message::GlobalOp(..)
            | Message::Resolved(..)
            | Message::Adopt(..)
            | Message::Admitted(..)
            | Message::Accept(..)
            | Message::Relocate(..)
            | Message::Listen(..)
            | Message::Attach(..) => debug_assert!(false, "{from:?} sent the bus core a message for a data core"),
        }
    }

    fn route_notice(&mut self, from: ThreadId, notice: Notice, outgoing: &mut Outgoing) {
        match notice {
            Notice::ReplicaInUse => self.with_replication(outgoing, |replication| replication.record_use(true)),
            Notice::Routed => self.routed(outgoing),
            Notice::Load(samples) => self.resizer.balancer().add(&samples),
            Notice::SnapshotFull(is_full) => self.on_snapshot_full(from, is_full, outgoing),
            Notice::FlushedAll => self.on_flushall(outgoing),
            Notice::ResetChangeCount(pending_reply) => self.rdb.reset_changes(from, pending_reply, outgoing),
            Notice::CancelWait(client) => self.waits.cancel(client.0, &mut self.replication),
            // The sender waits until its lines are in the server log. The answer can be queued at once, because `before_sending`
            // flushes the server log before any message goes out.
            Notice::LogBarrier(number) => outgoing.notify(from, Notice::Written(number)),
            Notice::WasStopped(number) => self.on_core_suspended(from, number, outgoing),
            Notice::PauseCron(on) => self.shutdown.defer_signals(on),
            Notice::CannotApply(window, name, error) => self.on_apply_error(window, &name, &error, outgoing),
            Notice::Confirm(ticket, policy) if ticket & FOR_SLOTS != 0 => {
                self.confirm_restores(CoreId(from.0 as u8), ticket, policy, outgoing)
            }
            Notice::SkippedWrite(name) => apply_errors::write_skipped(&name, &mut self.replication),
            Notice::EndWait(client, error) => {
                self.waits.end(client.0, error, &mut self.replication, outgoing);
                self.run_replication(outgoing);
            }
            Notice::Broadcast(batch) => self.broadcast(outgoing, |order| order.accept(*batch)),
            Notice::RoundEnded(round) if round.window().is_some() => self.windows.mark_published(round),
            Notice::RoundEnded(round) => self.broadcast(outgoing, |order| order.end_round(round)),
            Notice::Unwatch(..)
            | Notice::LocalTtl(..)
            | Notice::Publish(..)
            | Notice::Published(..)
            | Notice::Invalidate(..)
            | Notice::Redirected { .. }
            | Notice::RedirectionBroke(..)
            | Notice::Readers(..)
            | Notice::ReleaseLocks(..)
            | Notice::ChangesRole(..)
            | Notice::Evict
            | Notice::Evicted(..)
            | Notice::EvictClients
            | Notice::TrackPrefixes(..)
            | Notice::Functions(..)
            | Notice::MakePart(..)
            | Notice::EndSnapshot(..)
            | Notice::BusyScript(..)
            | Notice::Script(..)
            | Notice::ScriptReach(..)
            | Notice::CaughtUpAt(..)
            | Notice::Confirm(..)
            | Notice::Confirmed(..)
            | Notice::Written(..)
            | Notice::HoldWrites(..)
            | Notice::Stop
            | Notice::Lines(..)
            | Notice::MonitorsGone(..)
            | Notice::Relocated(..)
            | Notice::CloseRelocated(..)
            | Notice::Answered { .. }
            | Notice::WokenInRound(..)
            | Notice::Revoked(..)
            | Notice::Cancel(..) => debug_assert!(false, "{from:?} sent the bus core a notice for a data core"),
        }
    }
}
