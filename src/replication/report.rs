//! The output of INFO replication and ROLE.

use super::Replication;
use super::upstream::Upstream;
use coreslot_base::escape;
use coreslot_resp::Reply;
use std::fmt::Write;

/// Clients split an INFO value into subfields at these characters.
const INFO_SEPARATORS: &[char] = &[',', '='];

impl Replication {
    /// Returns the fields of INFO replication.
    pub fn info(&self) -> String {
        let mut out = String::new();
        let mut field = |name: &str, value: &dyn std::fmt::Display| _ = write!(out, "{name}:{value}\r\n");
        let (offset, active, start) = {
            let log = self.log();
            (log.stream().end(), log.stream().is_active(), log.stream().start())
        };
        match self.upstream().or(self.startup_upstream.as_ref()) {
            None => field("role", &"master"),
            Some(upstream) => self.info_upstream(upstream, &mut field),
        }
        field("connected_slaves", &self.replicas.len());
        if self.options.min_replicas > 0 && self.options.max_lag > 0 {
            field("min_slaves_good_slaves", &self.replicas.count_good(&self.options, self.now));
        }
        for (number, replica) in self.replicas.iter().enumerate() {
            let (ip, port, state) = (replica.ip(), replica.port(), replica.state_name());
            let ip = escape::field(ip, INFO_SEPARATORS);
            let (acked, lag) = (replica.acked(), replica.lag(self.now));
            let line = format!("ip={ip},port={port},state={state},offset={acked},lag={lag}");
            field(&format!("slave{number}"), &line);
        }
        field("master_failover_state", &self.failover_state());
        field("master_replid", &self.history.id);
        field("master_replid2", &self.history.former);
        field("master_repl_offset", &offset);
        field("second_repl_offset", &self.history.second_offset);
        field("repl_backlog_active", &u8::from(active));
        field("repl_backlog_size", &self.options.backlog_size);
        field("repl_backlog_first_byte_offset", &if active { start + 1 } else { 0 });
        field("repl_backlog_histlen", &(offset - start));
        field("replica_diverged", &u8::from(self.divergence.is_diverged()));
        field("replica_apply_errors", &self.divergence.errors());
        if self.is_replica() {
            field("replica_read_delay_usec", &self.read_delay().as_micros());
        }
        for (number, replica) in self.replicas.iter().enumerate() {
            let ((bytes, ms), spooled) =
                (self.replicas.lag(replica, offset, self.now), self.log().spooled(replica.link));
            let snapshot = replica.on_disk();
            field(
                &format!("replica_lag{number}"),
                &format_args!("bytes={bytes},ms={ms},spooled={spooled},snapshot={snapshot}"),
            );
        }
        out
    }

    /// Returns the bytes that the slowest replica has not acknowledged, or that this replica has received but not applied.
    #[doc(hidden)]
    pub fn lag_bytes(&self) -> u64 {
        let replicas = self.replicas.iter().map(|replica| self.replicas.lag(replica, self.offset(), self.now).0);
        replicas.chain(self.upstream().map(|upstream| upstream.unexecuted() as u64)).max().unwrap_or(0)
    }

    /// Returns the bytes on disk that wait for replicas.
    #[doc(hidden)]
    pub fn spooled_bytes(&self) -> u64 {
        self.replicas.iter().map(|replica| self.log().spooled(replica.link) + replica.on_disk() as u64).sum()
    }

    fn info_upstream(&self, upstream: &Upstream, field: &mut impl FnMut(&str, &dyn std::fmt::Display)) {
        let offset = self.offset();
        let last_io = if upstream.is_up() { (upstream.silence(self.now) / 1000) as i64 } else { -1 };
        field("role", &"slave");
        field("master_host", &escape::field(upstream.host(), INFO_SEPARATORS));
        field("master_port", &upstream.port());
        field("master_link_status", &if upstream.is_up() { "up" } else { "down" });
        field("master_last_io_seconds_ago", &last_io);
        field("master_sync_in_progress", &u8::from(upstream.is_synchronising()));
        field("slave_read_repl_offset", &(offset + upstream.unexecuted() as u64));
        field("slave_repl_offset", &offset);
        if upstream.is_synchronising() {
            let (total, read) = upstream.progress();
            let percent = if total > 0 { read as f64 / total as f64 * 100.0 } else { 0.0 };
            field("master_sync_total_bytes", &total);
            field("master_sync_read_bytes", &read);
            field("master_sync_left_bytes", &(total as i64 - read as i64));
            field("master_sync_perc", &format!("{percent:.2}"));
            field("master_sync_last_io_seconds_ago", &(upstream.silence(self.now) / 1000));
        }
        if let Some(down) = upstream.down_for(self.now) {
            field("master_link_down_since_seconds", &(down / 1000));
        }
        // A diverged replica reports the highest priority value, so that Sentinel, which prefers low values, picks it last. A
        // priority of 0 is kept: it means that Sentinel must never promote the replica.
        let priority = if self.is_stopping { 0 } else { self.options.priority };
        let is_last_resort = self.divergence.is_diverged() && priority != 0;
        field("slave_priority", if is_last_resort { &i32::MAX } else { &priority });
        field("slave_read_only", &u8::from(self.options.read_only));
        field("replica_announced", &u8::from(self.options.announced));
    }

    /// Writes the reply to ROLE.
    pub fn role(&self, reply: &mut Reply<'_>) {
        match self.upstream().or(self.startup_upstream.as_ref()) {
            Some(upstream) => {
                reply.array(5);
                reply.bulk(b"slave");
                reply.bulk(upstream.host().as_bytes());
                reply.int(i64::from(upstream.port()));
                reply.bulk(upstream.state_name().as_bytes());
                reply.int(if upstream.is_up() { self.offset() as i64 } else { -1 });
            }
            None => {
                let online = || self.replicas.iter().filter(|replica| replica.is_online());
                reply.array(3);
                reply.bulk(b"master");
                reply.int(self.offset() as i64);
                reply.array(online().count());
                for replica in online() {
                    reply.array(3);
                    reply.bulk(replica.ip().as_bytes());
                    reply.bulk(replica.port().to_string().as_bytes());
                    reply.bulk(replica.acked().to_string().as_bytes());
                }
            }
        }
    }
}
