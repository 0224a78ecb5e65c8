//! Listening and connections.

use super::{INT, PORT, UINT};
use crate::node::config::directive::{Directive, choice, flag, number, special, text};
use crate::node::config::value::Kind;

pub(super) const ROWS: &[Directive] = &[
    number("port", 0, PORT, "6379", "The TCP port for clients; 0 means none."),
    special(
        "bind",
        Kind::Bind,
        "* -::*",
        "The local addresses to listen on; one with a leading - may be missing from the machine.",
    ),
    text("bind-source-addr", "", "The local address of connections that this node opens."),
    flag("protected-mode", "yes", "Without a password, answer only clients of this machine."),
    number("tcp-backlog", 0, INT, "511", "How many new connections the kernel may hold ready for each listener.")
        .immutable(),
    number("tcp-keepalive", 0, INT, "300", "Seconds between TCP keepalive probes to clients; 0 is off."),
    number("timeout", 0, INT, "0", "Close a client that was idle for so many seconds; 0 means never."),
    text("unixsocket", "", "The path of a Unix socket to listen on as well.").immutable(),
    special("unixsocketperm", Kind::Octal(0, 0o777), "0", "The mode of the Unix socket, in octal.").immutable(),
    number("proxy-port", 0, PORT, "0", "A port at which the whole cluster looks like one server; 0 means none."),
    number("proxy-tls-port", 0, PORT, "0", "The same for clients with TLS.").immutable(),
    text("proxy-unixsocket", "", "The same as the path of a Unix socket.").immutable(),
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
        "What a client gets whose write was sent to a node that did not answer.",
    ),
    number(
        "proxy-max-links",
        1,
        INT,
        "4096",
        "Connections that each data core may have to nodes for its proxied clients.",
    ),
    choice(
        "route-reads",
        &["primary", "replica"],
        "primary",
        "With replica, the proxy reads at replicas in its availability-zone.",
    ),
    number("route-reads-max-lag", 1, INT, "1000", "Milliseconds by which such a replica may be behind its primary."),
    text("availability-zone", "", "Where the node is, for route-reads."),
    number(
        "http-port",
        0,
        PORT,
        "0",
        "The port of the status page (/), the metrics for Prometheus (/metrics) and the health checks (/healthz, /livez, /readyz); 0 means none.",
    ),
    special(
        "http-bind",
        Kind::Bind,
        "127.0.0.1 -::1",
        "The local addresses for http-port; where clients need a password, so do those who ask there.",
    ),
    special(
        "http-allowed-hosts",
        Kind::Bind,
        "",
        "Additional host names under which the status page is served in protected mode.",
    ),
    number("socket-mark-id", 0, UINT, "0", "The firewall mark to put on listening sockets; 0 is none.").immutable(),
];
