//! Listening and connections.

use super::{INT, PORT, UINT};
use crate::config::directive::{Directive, choice, flag, number, special, text};
use crate::config::value::Kind;

pub(super) const ROWS: &[Directive] = &[
    number("port", 0, PORT, "6379", "The TCP port for clients; 0 means none."),
    special("bind", Kind::Bind, "* -::*", "Addresses to listen on; a leading - marks one as optional."),
    text("bind-source-addr", "", "Source address of outgoing connections."),
    flag("protected-mode", "yes", "Accept only local clients if no password is set."),
    number("tcp-backlog", 0, INT, "511", "Length of each listener's accept queue.").immutable(),
    number("tcp-keepalive", 0, INT, "300", "Seconds between TCP keepalive probes to clients; 0 is off."),
    number("timeout", 0, INT, "0", "Idle timeout for clients in seconds; 0 is off."),
    text("unixsocket", "", "The path of a Unix socket to listen on as well.").immutable(),
    special("unixsocketperm", Kind::Octal(0, 0o777), "0", "The mode of the Unix socket, in octal.").immutable(),
    text("unixsocketgroup", "", "Group of the Unix sockets: a name in /etc/group, or an ID.").immutable(),
    number("proxy-port", 0, PORT, "0", "A port at which the whole cluster looks like one server; 0 means none."),
    number("proxy-tls-port", 0, PORT, "0", "Like proxy-port, for TLS.").immutable(),
    text("proxy-unixsocket", "", "Like proxy-port, for a Unix socket.").immutable(),
    number(
        "proxy-timeout",
        1,
        INT,
        "30000",
        "Milliseconds for which the proxy waits for a node's reply, or for a slot to be served.",
    ),
    choice(
        "proxy-in-doubt",
        &["close", "error"],
        "close",
        "Close the connection or reply UNCONFIRMED when a proxied write's outcome is unknown.",
    ),
    number("proxy-max-links", 1, INT, "4096", "Maximum upstream proxy connections per data core."),
    choice(
        "route-reads",
        &["primary", "replica"],
        "primary",
        "With replica, the proxy reads from replicas in its availability-zone.",
    ),
    number("route-reads-max-lag", 1, INT, "1000", "Maximum replica lag for route-reads, in milliseconds."),
    text("availability-zone", "", "Zone of this node, for replica placement and route-reads."),
    number(
        "http-port",
        0,
        PORT,
        "0",
        "The port of the status page (/), the metrics for Prometheus (/metrics) and the health checks (/healthz, /livez, /readyz, /primary); 0 means none.",
    ),
    special("http-bind", Kind::Bind, "127.0.0.1 -::1", "Addresses to listen on for http-port."),
    special(
        "http-allowed-hosts",
        Kind::Bind,
        "",
        "Additional host names under which the status page is served in protected mode.",
    ),
    number("socket-mark-id", 0, UINT, "0", "The firewall mark to put on listening sockets; 0 is none.").immutable(),
];
