//! Client limits and access control.

use super::{LONG, MIB, NO_MODULES, UINT};
use crate::config::directive::{Directive, choice, flag, memory, number, special, text};
use crate::config::value::Kind;

const PROTECTED: &[&str] = &["no", "yes", "local"];

pub(super) const ROWS: &[Directive] = &[
    text("requirepass", "", "Password of the default user; empty means none.").sensitive(),
    text("aclfile", "", "The file that defines the ACL users.").immutable(),
    choice(
        "acl-pubsub-default",
        &["allchannels", "resetchannels"],
        "resetchannels",
        "Which channels a new ACL user may use.",
    ),
    number("acllog-max-len", 0, LONG, "128", "Maximum number of ACL LOG entries."),
    choice("enable-protected-configs", PROTECTED, "no", "Who may change protected parameters with CONFIG SET.")
        .immutable(),
    choice("enable-debug-command", PROTECTED, "no", "Who may use DEBUG.").immutable(),
    choice("enable-module-command", PROTECTED, "no", "Who may use MODULE.").immutable().without_effect(NO_MODULES),
    number("maxclients", 1, UINT, "10000", "Maximum number of client connections, across all cores."),
    number(
        "max-new-connections-per-cycle",
        0,
        UINT,
        "10",
        "Connections that a core accepts per port and event loop iteration. 0 means 1.",
    )
    .hidden(),
    number(
        "max-new-tls-connections-per-cycle",
        0,
        UINT,
        "1",
        "TLS handshakes that a core starts per event loop iteration. 0 means 1.",
    )
    .hidden(),
    special(
        "maxmemory-clients",
        Kind::MemoryOrPercent(LONG),
        "0",
        "Memory limit for all client buffers combined; 0 is no limit.",
    ),
    special(
        "client-output-buffer-limit",
        Kind::OutputLimits,
        "normal 0 0 0 slave 256mb 64mb 60 pubsub 32mb 8mb 60",
        "Disconnect a client whose output exceeds the hard limit, or the soft limit for the given seconds.",
    ),
    memory("client-query-buffer-limit", MIB, LONG, "1gb", "Maximum unparsed input per client."),
    memory("proto-max-bulk-len", MIB, LONG, "512mb", "The longest single string a client may send."),
    number(
        "tracking-table-max-keys",
        0,
        LONG,
        "1000000",
        "Maximum keys tracked for client-side caching; 0 is no limit.",
    ),
    number("busy-reply-threshold", 0, LONG, "5000", "Milliseconds a script may run before other clients get BUSY.")
        .alias("lua-time-limit"),
    flag("lua-enable-deprecated-api", "no", "Expose getfenv, setfenv and newproxy to scripts.")
        .newer_alias("lua-enable-insecure-api")
        .protected()
        .hidden(),
    special("notify-keyspace-events", Kind::Notify, "", "Classes of keyspace events to publish."),
];
