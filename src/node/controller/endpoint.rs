//! The controller's work for the [HTTP endpoint](crate::node::http).

use super::{Controller, Then, now};
use crate::cluster::command::Facts;
use crate::cores::bus::driver::Outgoing;
use crate::data::acl::User;
use crate::data::command::spec;
use crate::data::plane::message::query::{Answer, Query, StatsQuery};
use crate::data::plane::message::{Message, ThreadId};
use crate::node::http::{Figures, Scrape, Wish};
use crate::resp::{Proto, Reply};
use std::sync::Arc;

impl Controller {
    /// Does what the endpoint's threads have asked for.
    pub(super) fn serve_endpoint(&mut self, outgoing: &mut Outgoing) {
        while let Some(wish) = self.http.next_wish() {
            match wish {
                Wish::Connection(mut new, host) => {
                    new.ends.local &= host.is_trusted(&self.config);
                    outgoing.push((ThreadId(0), Message::Adopt(Box::new(new))));
                }
                Wish::Figures(scrape) => self.scrape(scrape, outgoing),
                Wish::Readiness(to) => _ = to.send(self.readiness()),
            }
        }
    }

    /// A ready replica can take over, so a rolling restart that waits for readiness never leaves a shard without its data.
    fn readiness(&self) -> Result<(), &'static str> {
        let upstream = self.replication_driver.replication.upstream();
        let obstacles = [
            (self.ending.is_some(), "The node is shutting down."),
            (self.is_loading(), "The node is loading its data."),
            (
                upstream.is_some_and(|upstream| !upstream.is_up()),
                "The replica is not in sync with its primary: see INFO replication.",
            ),
            (
                self.part.as_ref().is_some_and(|part| part.cluster.is_down()),
                "The cluster is down or not created yet: see CLUSTER INFO.",
            ),
        ];
        obstacles.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, reason)| Err(reason))
    }

    /// Returns the bus core's part of INFO.
    pub(super) fn report(&mut self) -> Answer {
        self.note_buffers();
        Answer::Replication(Box::new((self.node_report(), self.save_facts())))
    }

    /// Gathers the figures that the user could have by commands. Who may not ask for INFO gets nothing.
    fn scrape(&mut self, scrape: Scrape, outgoing: &mut Outgoing) {
        const CLUSTER_INFO: &[&[u8]] = &[b"cluster", b"info"];
        let Some(user) = self.authenticate(&scrape) else { return };
        let may = |args: &[&[u8]]| spec::lookup(args).is_some_and(|spec| user.check(spec, args).is_ok());
        if !may(&[b"info", b"everything"]) {
            return;
        }
        let mut cluster = Vec::new();
        if may(CLUSTER_INFO) {
            let mut reply = Reply::new(&mut cluster, Proto::Resp2);
            self.with_cluster(outgoing, |cluster| {
                cluster.command(CLUSTER_INFO, now(), Facts::default(), &mut reply).unwrap_or_default()
            });
        }
        let figures = Figures {
            answers: [(ThreadId::BUS, self.report())].into(),
            cluster,
            with_slow_log: may(&[b"slowlog", b"get"]),
        };
        self.ask_all(&Query::Stats(StatsQuery::Scrape), Then::Scraped(scrape.to, figures), outgoing);
    }

    fn authenticate(&self, scrape: &Scrape) -> Option<Arc<User>> {
        let default = self.users.default_user();
        let is_local = scrape.is_local && scrape.host.is_trusted(&self.config);
        if !is_local && self.config.flag("protected-mode") && default.is_without_password() {
            return None;
        }
        match &scrape.user {
            Some((name, password)) => {
                self.users.get(name.as_bytes()).filter(|user| user.accepts(password.as_bytes())).cloned()
            }
            None => default.is_open().then(|| default.clone()),
        }
    }
}
