//! The replies to SENTINEL and INFO. Fields have Sentinel's names and order, because Predis reads them by position.

use super::view::{View, host, is_unusable};
use coreslot_base::limits::REDIS_VERSION;
use coreslot_base::version::VERSION;
use coreslot_cluster::group::GroupNode;
use coreslot_resp::{Error, Reply};
use std::fmt::Display;

/// Why no primary is named, without an error code.
pub(super) const NO_PRIMARY: &str =
    "This node is not in contact with a majority of its group. Ask another node, or run 'coreslot cluster check'.";

const HELP: [&str; 19] = [
    "SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CKQUORUM <group-name>",
    "    Check that this node reaches a majority of the voters.",
    "FAILOVER <group-name> [COORDINATED]",
    "    Start a switch to the best replica, without losing writes.",
    "GET-MASTER-ADDR-BY-NAME <group-name>",
    "    Return the host and port of the primary.",
    "MASTER <group-name>",
    "    Show the state of the primary.",
    "MASTERS",
    "    The same, as a list.",
    "MYID",
    "    Return the ID of this node.",
    "REPLICAS <group-name>",
    "    Show the replicas.",
    "SENTINELS <group-name>",
    "    Show the discovery ports of the other nodes.",
    "HELP",
    "    Print this help.",
];

/// The fields of a primary, replica or Sentinel.
struct Instance(Vec<(&'static str, String)>);

impl Instance {
    fn new(name: &str, host: &str, port: u16, node: &GroupNode, flags: &str, view: &View) -> Instance {
        Instance(Vec::new())
            .with("name", name)
            .with("ip", host)
            .with("port", port)
            .with("runid", node.id)
            .with("flags", flags)
            .with("link-pending-commands", 0)
            .with("link-refcount", 1)
            .with("down-after-milliseconds", view.node_timeout.as_millis())
    }

    fn with(mut self, name: &'static str, value: impl Display) -> Instance {
        self.0.push((name, value.to_string()));
        self
    }

    fn primary(node: &GroupNode, view: &View, own_host: &str) -> Instance {
        let flags = if node.is_down { "s_down,o_down,master,disconnected" } else { "master" };
        Instance::new(&view.name, host(node, own_host), node.port, node, flags, view)
            .with("role-reported", "master")
            .with("config-epoch", view.status.epoch)
            .with("num-slaves", view.replicas().count())
            .with("num-other-sentinels", view.sentinels().count())
            .with("quorum", view.status.quorum)
    }

    fn replica(node: &GroupNode, primary: &GroupNode, view: &View, own_host: &str) -> Instance {
        let ip = host(node, own_host);
        let name = if ip.contains(':') { format!("[{ip}]:{}", node.port) } else { format!("{ip}:{}", node.port) };
        let flags = if is_unusable(node) { "s_down,slave,disconnected" } else { "slave" };
        Instance::new(&name, ip, node.port, node, flags, view)
            .with("role-reported", "slave")
            .with("master-link-status", if is_unusable(node) || primary.is_down { "err" } else { "ok" })
            .with("master-host", host(primary, own_host))
            .with("master-port", primary.port)
            .with("slave-priority", if node.is_voter { 100 } else { 0 })
            .with("slave-repl-offset", node.offset)
            .with("replica-announced", 1)
    }

    fn sentinel(node: &GroupNode, view: &View) -> Instance {
        let flags = if node.is_down { "s_down,sentinel,disconnected" } else { "sentinel" };
        Instance::new(&node.id.to_string(), &node.host, node.discovery_port, node, flags, view)
    }

    fn write(&self, reply: &mut Reply<'_>) {
        reply.map(self.0.len());
        for (name, value) in &self.0 {
            reply.field(name).bulk(value.as_bytes());
        }
    }
}

fn write_list(instances: impl Iterator<Item = Instance>, reply: &mut Reply<'_>) {
    let instances = Vec::from_iter(instances);
    reply.array(instances.len());
    for instance in &instances {
        instance.write(reply);
    }
}

/// Returns the primary. Predis tries the next Sentinel only after this error code, and fails after a null.
pub(super) fn primary(view: &View) -> Result<&GroupNode, Error> {
    view.primary().ok_or_else(|| Error::new(format!("IDONTKNOW {NO_PRIMARY}")))
}

pub(super) fn check_name(name: &[u8], view: &View) -> Result<(), Error> {
    if name == view.name.as_bytes() { Ok(()) } else { Err(Error::new("ERR No such master with that name")) }
}

/// Executes a SENTINEL subcommand other than FAILOVER.
pub(super) fn sentinel(
    subcommand: &[u8],
    args: &[&[u8]],
    view: &View,
    own_host: &str,
    reply: &mut Reply<'_>,
) -> Result<(), Error> {
    // Valkey says `primary` for `master`.
    let lowercase = String::from_utf8_lossy(subcommand).to_ascii_lowercase();
    let known = lowercase.replace("primaries", "masters").replace("primary", "master");
    let takes_name =
        matches!(&*known, "get-master-addr-by-name" | "master" | "replicas" | "slaves" | "sentinels" | "ckquorum");
    if !takes_name && !matches!(&*known, "masters" | "myid" | "help") {
        return Err(Error::unknown_subcommand(b"sentinel", subcommand));
    }
    if args.len() != usize::from(takes_name) {
        return Err(Error::Arity(format!("sentinel|{lowercase}").into()));
    }
    match (&*known, args.first().map_or(Ok(()), |name| check_name(name, view))) {
        ("get-master-addr-by-name", Err(_)) => reply.null_array(),
        (_, Err(error)) => return Err(error),
        ("get-master-addr-by-name", _) => {
            let primary = primary(view)?;
            reply.bulks([host(primary, own_host), &primary.port.to_string()]);
        }
        ("master", _) => Instance::primary(primary(view)?, view, own_host).write(reply),
        // Without a primary, the list is empty: older versions of redis-py do not try the next Sentinel after an error.
        ("masters", _) => write_list(view.primary().map(|it| Instance::primary(it, view, own_host)).into_iter(), reply),
        ("replicas" | "slaves", _) => {
            let primary = primary(view)?;
            write_list(view.replicas().map(|node| Instance::replica(node, primary, view, own_host)), reply);
        }
        ("sentinels", _) => write_list(view.sentinels().map(|node| Instance::sentinel(node, view)), reply),
        ("ckquorum", _) => reply.simple(&check_quorum(view)?),
        ("myid", _) => reply.bulk(own_id(view).as_bytes()),
        _ => {
            reply.array(HELP.len());
            for line in HELP {
                reply.simple(line);
            }
        }
    }
    Ok(())
}

fn check_quorum(view: &View) -> Result<String, Error> {
    let usable = view.status.nodes.iter().filter(|node| node.is_voter && !node.is_down).count();
    if view.primary().is_none() || usable < view.status.quorum {
        return Err(Error::new(format!("NOQUORUM {usable} usable Sentinels. {NO_PRIMARY}")));
    }
    Ok(format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"))
}

fn own_id(view: &View) -> String {
    view.myself().map(|node| node.id.to_string()).unwrap_or_default()
}

/// Returns the text of INFO.
pub(super) fn info(sections: &[&[u8]], view: &View, own_host: &str, port: u16) -> String {
    let is_wanted = |name: &str| {
        let names = [name, "all", "default", "everything"];
        sections.is_empty()
            || sections.iter().any(|it| names.iter().any(|name| it.eq_ignore_ascii_case(name.as_bytes())))
    };
    let mut parts = Vec::new();
    if is_wanted("server") {
        parts.push(format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\ncoreslot_version:{VERSION}\r\nredis_mode:sentinel\r\n\
             run_id:{}\r\ntcp_port:{port}\r\n",
            own_id(view)
        ));
    }
    if is_wanted("sentinel") {
        let master = view.primary().map(|node| {
            format!(
                "master0:name={},status={},address={}:{},slaves={},sentinels={}\r\n",
                view.name,
                if node.is_down { "odown" } else { "ok" },
                host(node, own_host),
                node.port,
                view.replicas().count(),
                view.sentinels().count() + 1
            )
        });
        let count = u8::from(master.is_some());
        parts.push(format!(
            "# Sentinel\r\nsentinel_masters:{count}\r\nsentinel_tilt:0\r\n{}",
            master.unwrap_or_default()
        ));
    }
    parts.join("\r\n")
}
