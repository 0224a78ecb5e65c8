//! What a server's version implies for reading and copying its data.

use crate::node::simple_client::Reply;
use crate::tools::Result;
use crate::tools::cluster::member::{Info, Member};
use crate::tools::progress::unix_ms;
use std::collections::BTreeMap;

/// Returns whether a server predates Redis 7.0. It then lacks PEXPIRETIME and the counters of streams, and replicates
/// relative TTLs.
pub fn is_legacy(info: &Info) -> bool {
    info.version() < (7, 0)
}

/// Returns the server's Unix time in milliseconds, or the local time if the server does not report one.
pub fn server_time(info: &Info) -> i64 {
    info.text("server_time_usec").parse().map_or_else(|_| unix_ms() as i64, |time: i64| time / 1000)
}

/// Returns the expiry time in a reply to PEXPIRETIME, with `base` 0, or to PTTL, with the server's time as `base`.
pub fn expiry_time(reply: &Reply, base: i64) -> Option<i64> {
    if let Reply::Number(time @ 0..) = reply { Some(time.saturating_add(base)) } else { None }
}

/// Fails if `node` is a Sentinel, which would look like an empty server.
pub fn check_holds_data(node: &Member, info: &Info) -> Result {
    match [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel") {
        true => Err(format!("{node} is a Sentinel: name a server that it monitors")),
        false => Ok(()),
    }
}

/// Returns the code of each function library, by name. Fails if the server has libraries but cannot list them.
pub fn all_libraries(node: &Member) -> Result<BTreeMap<String, Vec<u8>>> {
    let libraries = node.libraries()?;
    if libraries.is_empty() && Info::from(node.call("INFO memory")?).number("number_of_libraries") > 0 {
        node.call("FUNCTION LIST")?;
    }
    Ok(libraries)
}

/// The properties of one side of a comparison. The nodes of a cluster may run different versions.
#[derive(Clone, Copy, Default)]
pub(super) struct Dialect {
    /// Whether any node is [legacy](is_legacy).
    pub is_legacy: bool,
    /// Whether all nodes run coreslot.
    pub is_coreslot: bool,
    /// Whether any node supports hash field TTLs.
    pub has_field_ttls: bool,
    /// The longest time by which a node can have lagged as a replica: its uptime.
    pub max_lag_ms: i64,
    /// How far the servers' clock is ahead of the local one.
    clock_offset_ms: i64,
}

impl Dialect {
    pub fn of(nodes: &[Member]) -> Result<Dialect> {
        let mut dialect = Dialect { is_coreslot: true, ..Dialect::default() };
        for node in nodes {
            let info = node.info()?;
            check_holds_data(node, &info)?;
            dialect.clock_offset_ms = server_time(&info) - unix_ms() as i64;
            dialect.max_lag_ms = dialect.max_lag_ms.max((info.number("uptime_in_seconds") as i64).saturating_mul(1000));
            dialect.is_legacy |= is_legacy(&info);
            dialect.is_coreslot &= info.is_coreslot();
            dialect.has_field_ttls |=
                node.call("COMMAND INFO HPEXPIRETIME")?.list().iter().any(|command| !command.list().is_empty());
        }
        Ok(dialect)
    }

    /// Returns the command that reads a key's expiry time, and the `base` for [`expiry_time`] if it is sent now.
    pub fn expiry_command(&self) -> (&'static str, i64) {
        if self.is_legacy { ("PTTL", unix_ms() as i64 + self.clock_offset_ms) } else { ("PEXPIRETIME", 0) }
    }
}
