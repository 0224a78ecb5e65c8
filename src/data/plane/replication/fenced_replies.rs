//! Withholds and releases the replies that wait for a [fence](crate::push::fence).

use super::confirmations::Confirmations;
use crate::client::table::Clients;
use crate::message::Message;
use crate::message::query::{Answer, Query, StoreQuery};
use crate::outbox::Outbox;
use crate::output::Out;
use crate::push::fence::is_caching;
use crate::push::invalidation::{Invalidations, encode};
use coreslot_base::ids::{CoreId, QueryId};
use coreslot_resp::Proto;
use std::sync::Arc;

impl Invalidations {
    /// Runs at the end of a turn. A core with a busy script cannot answer, so the waiting clients then lose their whole cache.
    /// Returns whether the caller must [`send_fence`].
    #[inline(never)]
    pub(crate) fn fence_replies(
        &mut self,
        clients: &mut Clients,
        out: &Out,
        confirmations: &mut Confirmations,
        is_busy: bool,
    ) -> bool {
        let needed = self.fences.needed();
        for segment in &out.segments {
            let Some(client) = clients.get_mut(segment.client).filter(|it| it.session.tracking.is_some()) else {
                continue;
            };
            // A client of a core port gets the keys of other cores on other connections.
            let spans_cores = !client.session.ends.is_core_port || client.hops.last != u32::MAX;
            let fence = needed.filter(|_| is_caching(client) && spans_cores && self.has_replies(client, out));
            // The reply of EXEC must stay in one piece, so that an invalidation can go before it.
            if fence.is_some() || client.is_in_exec() && self.cores() > 1 {
                confirmations.fence(client, fence.unwrap_or(0));
            }
            fence.into_iter().for_each(|writes| self.fences.want(writes));
        }
        self.end_turn();
        confirmations.pass_fence(self.fences.covered(), |_| {});
        if is_busy {
            confirmations.pass_fence(u64::MAX, |client| {
                let client =
                    clients.get_mut(client).filter(|it| is_caching(it) && !it.hops.flags.may_have_partial_reply);
                if let Some(withheld) = client.and_then(|it| it.withheld.as_mut()) {
                    withheld.push_front(&encode(Proto::Resp3, &[b"invalidate"], None));
                }
            });
        }
        self.fences.start(self.cores())
    }
}

pub(crate) fn send_fence(outbox: &mut Outbox, home: CoreId, cores: usize) {
    let answer = Query::Run(Arc::new(|plane, _| {
        plane.push.invalidations.fences.answered();
        Answer::Done
    }));
    let query = Query::Store(StoreQuery::Run(Arc::new(move |plane, _| {
        plane.outbox.send(home, Message::Ask(QueryId::UNANSWERED, answer.clone()));
        Answer::Done
    })));
    for core in 0..cores as u8 {
        outbox.send(CoreId(core), Message::Ask(QueryId::UNANSWERED, query.clone()));
    }
}
