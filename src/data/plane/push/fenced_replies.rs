//! Withholds and releases the replies that wait for a [fence](super::fence).

use super::fence::is_caching;
use super::invalidation::encode;
use crate::Plane;
use crate::message::Message;
use crate::message::query::{Answer, Query, StoreQuery};
use coreslot_base::ids::QueryId;
use coreslot_resp::Proto;
use std::sync::Arc;

impl Plane {
    /// Runs at the end of a turn. A core with a busy script cannot answer, so the waiting clients then lose their whole cache.
    #[inline(never)]
    pub(crate) fn fence_replies(&mut self) {
        let tracking = &mut self.push.invalidations;
        let needed = tracking.fences.needed();
        for segment in &self.output.replies.segments {
            let Some(client) = self.clients.get_mut(segment.client).filter(|it| it.session.tracking.is_some()) else {
                continue;
            };
            // A client of a core port gets the keys of other cores on other connections.
            let spans_cores = !client.session.ends.is_core_port || client.hops.last != u32::MAX;
            let fence = needed
                .filter(|_| is_caching(client) && spans_cores && tracking.has_replies(client, &self.output.replies));
            // The reply of EXEC must stay in one piece, so that an invalidation can go before it.
            if fence.is_some() || client.is_in_exec() && self.options.cores > 1 {
                self.replication.confirmations.fence(client, fence.unwrap_or(0));
            }
            fence.into_iter().for_each(|writes| tracking.fences.want(writes));
        }
        tracking.end_turn();
        self.replication.confirmations.pass_fence(tracking.fences.covered(), |_| {});
        if self.scripts.is_busy() {
            self.replication.confirmations.pass_fence(u64::MAX, |client| {
                let client =
                    self.clients.get_mut(client).filter(|it| is_caching(it) && !it.hops.flags.may_have_partial_reply);
                if let Some(withheld) = client.and_then(|it| it.withheld.as_mut()) {
                    withheld.push_front(&encode(Proto::Resp3, &[b"invalidate"], None));
                }
            });
        }
        if tracking.fences.start(self.options.cores) {
            self.send_fence();
        }
    }

    fn send_fence(&mut self) {
        let home = self.core();
        let answer = Query::Run(Arc::new(|plane, _| {
            plane.push.invalidations.fences.answered();
            Answer::Done
        }));
        let query = Query::Store(StoreQuery::Run(Arc::new(move |plane, _| {
            plane.outbox.send(home, Message::Ask(QueryId::UNANSWERED, answer.clone()));
            Answer::Done
        })));
        self.data_cores().for_each(|core| self.outbox.send(core, Message::Ask(QueryId::UNANSWERED, query.clone())));
    }
}
