//! Documentation of the connection commands.

use super::super::doc::{Arg, Doc, block, doc, integer, one_of, string, word};

/// Valkey's filters for CLIENT LIST and CLIENT KILL.
const FILTERS: Arg = block("filters").optional().since("9.0.0").of(&[
    string("name").token("NAME").optional(),
    integer("idle").token("IDLE").optional(),
    string("flags").token("FLAGS").optional(),
    string("lib-name").token("LIB-NAME").optional(),
    string("lib-ver").token("LIB-VER").optional(),
    integer("db").token("DB").optional(),
    string("capa").token("CAPA").optional(),
    string("ip").token("IP").optional(),
    string("not-type").token("NOT-TYPE").optional(),
    integer("not-id").token("NOT-ID").optional().multiple(),
    string("not-user").token("NOT-USER").optional(),
    string("not-addr").token("NOT-ADDR").optional(),
    string("not-laddr").token("NOT-LADDR").optional(),
    string("not-name").token("NOT-NAME").optional(),
    string("not-flags").token("NOT-FLAGS").optional(),
    string("not-lib-name").token("NOT-LIB-NAME").optional(),
    string("not-lib-ver").token("NOT-LIB-VER").optional(),
    integer("not-db").token("NOT-DB").optional(),
    string("not-capa").token("NOT-CAPA").optional(),
    string("not-ip").token("NOT-IP").optional(),
]);

pub(in super::super) const DOCS: &[Doc] = &[
    doc("auth", "1.0.0", "Authenticates the connection.")
        .complexity("O(N) where N is the number of passwords defined for the user")
        .history(&[("6.0.0", "Added ACL style (username and password).")])
        .args(&[string("username").optional().since("6.0.0"), string("password")]),
    doc("client", "2.4.0", "Container for client connection commands.")
        .complexity("Depends on subcommand.")
        .subcommands(&[
            doc("client|ack-policy", "8.0.0", "Sets or returns the connection's write acknowledgement policy.")
                .complexity("O(1)")
                .args(&[string("policy").optional(), integer("count").optional()]),
            doc("client|caching", "6.0.0", "Enables or disables key tracking for the next command.")
                .complexity("O(1)")
                .args(&[one_of("mode").of(&[word("yes", "YES"), word("no", "NO")])]),
            doc("client|capa", "8.0.0", "Declares the client's capabilities.")
                .complexity("O(1)")
                .args(&[string("capability").multiple()]),
            doc("client|getname", "2.6.9", "Returns the name of this connection.").complexity("O(1)"),
            doc(
                "client|getredir",
                "6.0.0",
                "Returns the ID of the client that receives this connection's invalidations.",
            )
            .complexity("O(1)"),
            doc("client|help", "5.0.0", "Lists the subcommands.").complexity("O(1)"),
            doc("client|id", "5.0.0", "Returns the connection's ID.").complexity("O(1)"),
            doc("client|import-source", "8.1.0", "Lets the connection access expired keys in import mode.")
                .complexity("O(1)")
                .args(&[one_of("enabled").of(&[word("on", "ON"), word("off", "OFF")])]),
            doc("client|info", "6.2.0", "Returns the state of this connection.").complexity("O(1)"),
            doc("client|kill", "2.4.0", "Closes connections.")
                .complexity("O(N) where N is the number of client connections")
                .history(&[
                    ("2.8.12", "Added new filter format."),
                    ("2.8.12", "`ID` option."),
                    ("3.2.0", "Added `master` type in for `TYPE` option."),
                    (
                        "5.0.0",
                        "Replaced `slave` `TYPE` with `replica`. `slave` still supported for backward \
                        compatibility.",
                    ),
                    ("6.2.0", "`LADDR` option."),
                ])
                .args(&[one_of("filter").of(&[
                    string("ip:port").deprecated_since("2.8.12"),
                    one_of("new-format").multiple().of(&[
                        integer("client-id").token("ID").optional().multiple().since("2.8.12"),
                        one_of("normal_master_slave_pubsub").token("TYPE").optional().since("2.8.12").of(&[
                            word("normal", "NORMAL"),
                            word("master", "MASTER").since("3.2.0"),
                            word("slave", "SLAVE"),
                            word("replica", "REPLICA").since("5.0.0"),
                            word("pubsub", "PUBSUB"),
                        ]),
                        string("username").token("USER").optional(),
                        string("ip:port").token("ADDR").optional(),
                        string("ip:port").token("LADDR").optional().since("6.2.0"),
                        string("yes/no").token("SKIPME").optional(),
                        integer("maxage").token("MAXAGE").optional().since("7.4.0"),
                        FILTERS,
                    ]),
                ])]),
            doc("client|list", "2.4.0", "Lists the connections.")
                .complexity("O(N) where N is the number of client connections")
                .history(&[
                    ("2.8.12", "Added unique client `id` field."),
                    ("5.0.0", "Added optional `TYPE` filter."),
                    ("6.0.0", "Added `user` field."),
                    (
                        "6.2.0",
                        "Added `argv-mem`, `tot-mem`, `laddr` and `redir` fields and the optional `ID` \
                        filter.",
                    ),
                    ("7.0.0", "Added `resp`, `multi-mem`, `rbs` and `rbp` fields."),
                    ("7.0.3", "Added `ssub` field."),
                    ("7.2.0", "Added `lib-name` and `lib-ver` fields."),
                ])
                .args(&[
                    one_of("normal_master_replica_pubsub").token("TYPE").optional().since("5.0.0").of(&[
                        word("normal", "NORMAL"),
                        word("master", "MASTER"),
                        word("replica", "REPLICA"),
                        word("pubsub", "PUBSUB"),
                    ]),
                    block("id").token("ID").optional().since("6.2.0").of(&[integer("client-id").multiple()]),
                    string("username").token("USER").optional().since("8.1.0"),
                    string("addr").token("ADDR").optional().since("8.1.0"),
                    string("laddr").token("LADDR").optional().since("8.1.0"),
                    string("yes/no").token("SKIPME").optional().since("8.1.0"),
                    integer("maxage").token("MAXAGE").optional().since("8.1.0"),
                    FILTERS,
                ]),
            doc("client|no-evict", "7.0.0", "Sets whether the connection is exempt from client eviction.")
                .complexity("O(1)")
                .args(&[one_of("enabled").of(&[word("on", "ON"), word("off", "OFF")])]),
            doc("client|no-touch", "7.2.0", "Sets whether the connection's commands update LRU and LFU data.")
                .complexity("O(1)")
                .args(&[one_of("enabled").of(&[word("on", "ON"), word("off", "OFF")])]),
            doc("client|pause", "2.9.50", "Pauses all client commands, or only writes, for a given time.")
                .complexity("O(1)")
                .history(&[("6.2.0", "`CLIENT PAUSE WRITE` mode added along with the `mode` option.")])
                .args(&[
                    integer("timeout"),
                    one_of("mode").optional().since("6.2.0").of(&[word("write", "WRITE"), word("all", "ALL")]),
                ]),
            doc("client|reply", "3.2.0", "Enables, disables or skips replies on the connection.")
                .complexity("O(1)")
                .args(&[one_of("on_off_skip").of(&[word("on", "ON"), word("off", "OFF"), word("skip", "SKIP")])]),
            doc("client|route", "8.0.0", "Sets how commands for other nodes' slots are routed.")
                .complexity("O(1)")
                .args(&[one_of("route").of(&[
                    word("direct", "DIRECT"),
                    word("proxy", "PROXY"),
                    integer("max-lag-ms").token("REPLICA"),
                ])]),
            doc("client|setinfo", "7.2.0", "Sets the name or version of the client library.")
                .complexity("O(1)")
                .args(&[one_of("attr").of(&[string("libname").token("LIB-NAME"), string("libver").token("LIB-VER")])]),
            doc("client|setname", "2.6.9", "Sets the name of this connection.")
                .complexity("O(1)")
                .args(&[string("connection-name")]),
            doc("client|tracking", "6.0.0", "Enables or disables key tracking for client-side caching.")
                .complexity("O(1). Some options may introduce additional complexity.")
                .args(&[
                    one_of("status").of(&[word("on", "ON"), word("off", "OFF")]),
                    integer("client-id").token("REDIRECT").optional(),
                    string("prefix").token("PREFIX").optional().multiple_token(),
                    word("bcast", "BCAST").optional(),
                    word("optin", "OPTIN").optional(),
                    word("optout", "OPTOUT").optional(),
                    word("noloop", "NOLOOP").optional(),
                ]),
            doc("client|trackinginfo", "6.2.0", "Returns the connection's tracking settings.").complexity("O(1)"),
            doc("client|unblock", "5.0.0", "Unblocks a client that is waiting in a blocking command.")
                .complexity("O(log N) where N is the number of client connections")
                .args(&[
                    integer("client-id"),
                    one_of("timeout_error").optional().of(&[word("timeout", "TIMEOUT"), word("error", "ERROR")]),
                ]),
            doc("client|unpause", "6.2.0", "Resumes paused clients.")
                .complexity("O(N) Where N is the number of paused clients"),
        ]),
    doc("echo", "1.0.0", "Returns its argument.").complexity("O(1)").args(&[string("message")]),
    doc("hello", "6.0.0", "Negotiates the protocol version, and optionally authenticates and names the connection.")
        .complexity("O(1)")
        .history(&[(
            "6.2.0",
            "`protover` made optional; when called without arguments the command reports the current \
            connection's context.",
        )])
        .args(&[block("arguments").optional().of(&[
            integer("protover"),
            block("username_password").token("AUTH").optional().of(&[string("username"), string("password")]),
            string("clientname").token("SETNAME").optional(),
        ])]),
    doc("ping", "1.0.0", "Returns PONG, or its argument.").complexity("O(1)").args(&[string("message").optional()]),
    doc("quit", "1.0.0", "Closes the connection.").complexity("O(1)"),
    doc("reset", "6.2.0", "Resets the connection to its initial state.").complexity("O(1)"),
    doc("select", "1.0.0", "Selects the connection's database.").complexity("O(1)").args(&[integer("index")]),
];
