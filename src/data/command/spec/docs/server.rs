//! Documentation of the server management commands.

use super::super::doc::{Arg, Doc, block, doc, integer, key, one_of, pattern, string, word};

const COMMAND_LOG: Arg = one_of("type").of(&[
    word("slow", "SLOW"),
    word("large-request", "LARGE-REQUEST"),
    word("large-reply", "LARGE-REPLY"),
]);

pub(in super::super) const DOCS: &[Doc] = &[
    doc("acl", "6.0.0", "Container for access control commands.").complexity("Depends on subcommand.").subcommands(&[
        doc("acl|cat", "6.0.0", "Lists the categories of commands, or the commands of one.")
            .complexity("O(1) since the categories and commands are a fixed set.")
            .args(&[string("categoryname").optional()]),
        doc("acl|deluser", "6.0.0", "Deletes users and closes their connections.")
            .complexity("O(1) amortized time considering the typical user.")
            .args(&[string("username").multiple()]),
        doc("acl|dryrun", "7.0.0", "Checks whether a user may run a command, without running it.")
            .complexity("O(1).")
            .args(&[string("username"), string("command"), string("arg").optional().multiple()]),
        doc("acl|genpass", "6.0.0", "Generates a random password.")
            .complexity("O(1)")
            .args(&[integer("bits").optional()]),
        doc("acl|getuser", "6.0.0", "Returns the rules of a user.")
            .complexity("O(N). Where N is the number of password, command and pattern rules that the user has.")
            .history(&[
                ("6.2.0", "Added Pub/Sub channel patterns."),
                (
                    "7.0.0",
                    "Added selectors and changed the format of key and channel patterns from a list to \
                        their rule representation.",
                ),
            ])
            .args(&[string("username")]),
        doc("acl|help", "6.0.0", "Lists the subcommands.").complexity("O(1)"),
        doc("acl|list", "6.0.0", "Lists all users and their rules in ACL file format.")
            .complexity("O(N). Where N is the number of configured users."),
        doc("acl|load", "6.0.0", "Reloads users from the ACL file.")
            .complexity("O(N). Where N is the number of configured users."),
        doc("acl|log", "6.0.0", "Returns or clears the log of ACL denials.")
            .complexity("O(N) with N being the number of entries shown.")
            .args(&[one_of("operation").optional().of(&[integer("count"), word("reset", "RESET")])]),
        doc("acl|save", "6.0.0", "Writes the rules to the ACL file.")
            .complexity("O(N). Where N is the number of configured users."),
        doc("acl|setuser", "6.0.0", "Creates a user or changes its rules.")
            .complexity("O(N). Where N is the number of rules provided.")
            .history(&[
                ("6.2.0", "Added Pub/Sub channel patterns."),
                ("7.0.0", "Added selectors and key based permissions."),
                ("9.1.0", "Added database permissions."),
            ])
            .args(&[string("username"), string("rule").optional().multiple()]),
        doc("acl|users", "6.0.0", "Lists the names of all users.")
            .complexity("O(N). Where N is the number of configured users."),
        doc("acl|whoami", "6.0.0", "Returns the user this connection is authenticated as.").complexity("O(1)"),
    ]),
    doc("bgrewriteaof", "1.0.0", "Rewrites the append-only file in the background.").complexity("O(1)"),
    doc("bgsave", "1.0.0", "Saves a snapshot in the background.")
        .complexity("O(1)")
        .history(&[("3.2.2", "Added the `SCHEDULE` option."), ("8.1.0", "Added the `CANCEL` option.")])
        .args(&[one_of("operation")
            .optional()
            .of(&[word("schedule", "SCHEDULE").since("3.2.2"), word("cancel", "CANCEL").since("8.1.0")])]),
    doc("command", "2.8.13", "Returns metadata for all commands.")
        .complexity("O(N) where N is the total number of Redis commands")
        .subcommands(&[
            doc("command|count", "2.8.13", "Returns the number of commands.").complexity("O(1)"),
            doc("command|docs", "7.0.0", "Returns the documentation of commands.")
                .complexity("O(N) where N is the number of commands to look up")
                .args(&[string("command-name").optional().multiple()]),
            doc("command|getkeys", "2.8.13", "Returns the key arguments of a command.")
                .complexity("O(N) where N is the number of arguments to the command")
                .args(&[string("command"), string("arg").optional().multiple()]),
            doc("command|getkeysandflags", "7.0.0", "Returns the key arguments of a command and their access flags.")
                .complexity("O(N) where N is the number of arguments to the command")
                .args(&[string("command"), string("arg").optional().multiple()]),
            doc("command|help", "5.0.0", "Lists the subcommands.").complexity("O(1)"),
            doc("command|info", "2.8.13", "Returns metadata for the given commands, or for all.")
                .complexity("O(N) where N is the number of commands to look up")
                .history(&[("7.0.0", "Allowed to be called with no argument to get info on all commands.")])
                .args(&[string("command-name").optional().multiple()]),
            doc("command|list", "7.0.0", "Lists the names of commands.")
                .complexity("O(N) where N is the total number of Redis commands")
                .args(&[one_of("filterby").token("FILTERBY").optional().of(&[
                    string("module-name").token("MODULE"),
                    string("category").token("ACLCAT"),
                    pattern("pattern").token("PATTERN"),
                ])]),
        ]),
    doc("commandlog", "8.1.0", "Container for command log commands.").complexity("Depends on subcommand.").subcommands(
        &[
            doc("commandlog|get", "8.1.0", "Returns the entries of a command log.")
                .complexity("O(N) where N is the number of entries returned")
                .args(&[integer("count"), COMMAND_LOG]),
            doc("commandlog|help", "8.1.0", "Lists the subcommands.").complexity("O(1)"),
            doc("commandlog|len", "8.1.0", "Returns the length of a command log.")
                .complexity("O(1)")
                .args(&[COMMAND_LOG]),
            doc("commandlog|reset", "8.1.0", "Clears a command log.")
                .complexity("O(N) where N is the number of entries in the commandlog")
                .args(&[COMMAND_LOG]),
        ],
    ),
    doc("config", "2.0.0", "Container for configuration commands.").complexity("Depends on subcommand.").subcommands(
        &[
            doc("config|get", "2.0.0", "Returns the values of settings.")
                .complexity("O(N) when N is the number of configuration parameters provided")
                .history(&[("7.0.0", "Added the ability to pass multiple pattern parameters in one call")])
                .args(&[block("parameter").multiple().of(&[string("parameter")])]),
            doc("config|help", "5.0.0", "Lists the subcommands.").complexity("O(1)"),
            doc("config|resetstat", "2.0.0", "Resets the counters that INFO reports.").complexity("O(1)"),
            doc("config|rewrite", "2.8.0", "Writes the current settings to the configuration file.").complexity("O(1)"),
            doc("config|set", "2.0.0", "Changes settings at runtime.")
                .complexity("O(N) when N is the number of configuration parameters provided")
                .history(&[("7.0.0", "Added the ability to set multiple parameters in one call.")])
                .args(&[block("parameter_value").multiple().of(&[string("parameter"), string("value")])]),
        ],
    ),
    doc("dbsize", "1.0.0", "Returns the number of keys in the selected database.").complexity("O(1)"),
    doc("debug", "1.0.0", "Container for debugging commands.").complexity("Depends on subcommand.").internal(),
    doc("failover", "6.2.0", "Starts a planned failover to a replica.").complexity("O(1)").args(&[
        block("target").token("TO").optional().of(&[
            string("host"),
            integer("port"),
            word("force", "FORCE").optional(),
        ]),
        word("abort", "ABORT").optional(),
        integer("milliseconds").token("TIMEOUT").optional(),
    ]),
    doc("flushall", "1.0.0", "Deletes all keys of all databases.")
        .complexity("O(N) where N is the total number of keys in all databases")
        .history(&[
            ("4.0.0", "Added the `ASYNC` flushing mode modifier."),
            ("6.2.0", "Added the `SYNC` flushing mode modifier."),
        ])
        .args(&[one_of("async")
            .optional()
            .of(&[word("async", "ASYNC").since("4.0.0"), word("sync", "SYNC").since("6.2.0")])]),
    doc("flushdb", "1.0.0", "Deletes all keys of the database.")
        .complexity("O(N) where N is the number of keys in the selected database")
        .history(&[
            ("4.0.0", "Added the `ASYNC` flushing mode modifier."),
            ("6.2.0", "Added the `SYNC` flushing mode modifier."),
        ])
        .args(&[one_of("async")
            .optional()
            .of(&[word("async", "ASYNC").since("4.0.0"), word("sync", "SYNC").since("6.2.0")])]),
    doc("hotkeys", "8.6.0", "Container for hot key tracking commands.")
        .complexity("Depends on subcommand.")
        .subcommands(&[
            doc("hotkeys|cores", "8.6.0", "Returns the data core of each slot.")
                .complexity("O(N) for N slots")
                .args(&[integer("slot").multiple()]),
            doc("hotkeys|get", "8.6.0", "Returns the hottest keys so far.").complexity("O(K) for K keys"),
            doc("hotkeys|help", "8.6.0", "Lists the subcommands.").complexity("O(1)"),
            doc("hotkeys|reset", "8.6.0", "Clears the hot key statistics.").complexity("O(1)"),
            doc("hotkeys|start", "8.6.0", "Starts tracking hot keys.").complexity("O(1)").args(&[
                integer("count").token("METRICS"),
                word("cpu", "CPU").optional(),
                word("net", "NET").optional(),
                integer("k").token("COUNT").optional(),
                integer("seconds").token("DURATION").optional(),
                integer("ratio").token("SAMPLE").optional(),
                block("slots").token("SLOTS").optional().of(&[integer("count"), integer("slot").multiple()]),
            ]),
            doc("hotkeys|stop", "8.6.0", "Stops tracking hot keys.").complexity("O(1)"),
        ]),
    doc("info", "1.0.0", "Returns server state and statistics.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added support for taking multiple section arguments.")])
        .args(&[string("section").optional().multiple()]),
    doc("lastsave", "1.0.0", "Returns the Unix time of the last snapshot saved.").complexity("O(1)"),
    doc("latency", "2.8.13", "Container for latency commands.").complexity("Depends on subcommand.").subcommands(&[
        doc("latency|doctor", "2.8.13", "Returns a latency analysis as text.").complexity("O(1)"),
        doc("latency|graph", "2.8.13", "Returns an ASCII graph of an event's latency.")
            .complexity("O(1)")
            .args(&[string("event")]),
        doc("latency|help", "2.8.13", "Lists the subcommands.").complexity("O(1)"),
        doc("latency|histogram", "7.0.0", "Returns latency histograms of commands.")
            .complexity("O(N) where N is the number of commands with latency information being retrieved.")
            .args(&[string("command").optional().multiple()]),
        doc("latency|history", "2.8.13", "Returns an event's latency samples.")
            .complexity("O(1)")
            .args(&[string("event")]),
        doc("latency|holds", "8.0.0", "Returns the count, total and longest duration of each kind of hold.")
            .complexity("O(1)"),
        doc("latency|latest", "2.8.13", "Returns the latest latency of every event.").complexity("O(1)"),
        doc("latency|reset", "2.8.13", "Clears the latency samples of the given events, or of all.")
            .complexity("O(1)")
            .args(&[string("event").optional().multiple()]),
    ]),
    doc("lolwut", "5.0.0", "Returns computer art and the server version.")
        .args(&[integer("version").token("VERSION").optional()]),
    doc("memory", "4.0.0", "Container for memory commands.").complexity("Depends on subcommand.").subcommands(&[
        doc("memory|doctor", "4.0.0", "Returns a memory analysis as text.").complexity("O(1)"),
        doc("memory|help", "4.0.0", "Lists the subcommands.").complexity("O(1)"),
        doc("memory|malloc-stats", "4.0.0", "Returns the statistics of the memory allocator.")
            .complexity("Depends on how much memory is allocated, could be slow"),
        doc("memory|purge", "4.0.0", "Returns unused allocator memory to the operating system.")
            .complexity("Depends on how much memory is allocated, could be slow"),
        doc("memory|stats", "4.0.0", "Returns a breakdown of memory usage.").complexity("O(1)"),
        doc("memory|usage", "4.0.0", "Returns the memory usage of a key and its value, in bytes.")
            .complexity("O(N) where N is the number of samples.")
            .args(&[key("key", 0), integer("count").token("SAMPLES").optional()]),
    ]),
    doc("module", "4.0.0", "Container for module commands.").complexity("Depends on subcommand.").subcommands(&[
        doc("module|help", "5.0.0", "Lists the subcommands.").complexity("O(1)"),
        doc("module|list", "4.0.0", "Lists the modules that are loaded.")
            .complexity("O(N) where N is the number of loaded modules."),
        doc("module|load", "4.0.0", "Loads a module.")
            .complexity("O(1)")
            .args(&[string("path"), string("arg").optional().multiple()]),
        doc("module|loadex", "7.0.0", "Loads a module with settings and arguments.").complexity("O(1)").args(&[
            string("path"),
            block("configs").token("CONFIG").optional().multiple_token().of(&[string("name"), string("value")]),
            block("args").token("ARGS").optional().multiple().of(&[string("arg")]),
        ]),
        doc("module|unload", "4.0.0", "Unloads a module.").complexity("O(1)").args(&[string("name")]),
    ]),
    doc("monitor", "1.0.0", "Streams every command that the server runs."),
    doc("psync", "2.8.0", "Requests a partial or full synchronization from a primary.")
        .args(&[string("replicationid"), integer("offset")]),
    doc("replconf", "3.0.0", "Configures a replication link.").complexity("O(1)").internal(),
    doc("replicaof", "5.0.0", "Makes the server a replica of another, or a primary.").complexity("O(1)").args(&[
        one_of("args").of(&[
            block("host-port").of(&[string("host"), integer("port")]),
            block("no-one").of(&[word("no", "NO"), word("one", "ONE")]),
        ]),
    ]),
    doc("restore-asking", "3.0.0", "Creates a key from a serialized value, in a slot that is being imported.")
        .complexity(
            "O(1) to create the new key and additional O(N*M) to reconstruct the serialized value, where N \
            is the number of Redis objects composing the value and M their average size. For small string values the \
            time complexity is thus O(1)+O(1*M) where M is small, so simply O(1). However for sorted set values the \
            complexity is O(N*M*log(N)) because inserting values into sorted sets is O(log(N)).",
        )
        .internal()
        .history(&[
            ("3.0.0", "Added the `REPLACE` modifier."),
            ("5.0.0", "Added the `ABSTTL` modifier."),
            ("5.0.0", "Added the `IDLETIME` and `FREQ` options."),
        ])
        .args(&[
            key("key", 0),
            integer("ttl"),
            string("serialized-value"),
            word("replace", "REPLACE").optional().since("3.0.0"),
            word("absttl", "ABSTTL").optional().since("5.0.0"),
            integer("seconds").token("IDLETIME").optional().since("5.0.0"),
            integer("frequency").token("FREQ").optional().since("5.0.0"),
        ]),
    doc("role", "2.8.12", "Returns the server's replication role and state.").complexity("O(1)"),
    doc("save", "1.0.0", "Saves a snapshot and replies when it is complete.")
        .complexity("O(N) where N is the total number of keys in all databases"),
    doc("shutdown", "1.0.0", "Saves the data if required and stops the server.")
        .complexity(
            "O(N) when saving, where N is the total number of keys in all databases when saving data, \
            otherwise O(1)",
        )
        .history(&[("7.0.0", "Added the `NOW`, `FORCE` and `ABORT` modifiers.")])
        .args(&[
            one_of("nosave_save").optional().of(&[word("nosave", "NOSAVE"), word("save", "SAVE")]),
            word("now", "NOW").optional().since("7.0.0"),
            word("force", "FORCE").optional().since("7.0.0"),
            word("abort", "ABORT").optional().since("7.0.0"),
            word("safe", "SAFE").optional().since("9.0.0"),
            word("failover", "FAILOVER").optional().since("9.0.0"),
        ]),
    doc("slaveof", "1.0.0", "Makes the server a replica of another, or a primary.")
        .complexity("O(1)")
        .deprecated("5.0.0", "`REPLICAOF`")
        .args(&[one_of("args").of(&[
            block("host-port").of(&[string("host"), integer("port")]),
            block("no-one").of(&[word("no", "NO"), word("one", "ONE")]),
        ])]),
    doc("slowlog", "2.2.12", "Container for slow log commands.").complexity("Depends on subcommand.").subcommands(&[
        doc("slowlog|get", "2.2.12", "Returns the entries of the slow log.")
            .complexity("O(N) where N is the number of entries returned")
            .history(&[("4.0.0", "Added client IP address, port and name to the reply.")])
            .args(&[integer("count").optional()]),
        doc("slowlog|help", "6.2.0", "Lists the subcommands.").complexity("O(1)"),
        doc("slowlog|len", "2.2.12", "Returns the length of the slow log.").complexity("O(1)"),
        doc("slowlog|reset", "2.2.12", "Clears the slow log.")
            .complexity("O(N) where N is the number of entries in the slowlog"),
    ]),
    doc("swapdb", "4.0.0", "Swaps two databases.")
        .complexity("O(N) where N is the count of clients watching or blocking on keys from both databases.")
        .args(&[integer("index1"), integer("index2")]),
    doc("sync", "1.0.0", "Requests a full synchronization from a primary."),
    doc("time", "2.6.0", "Returns the server's time.").complexity("O(1)"),
    doc("trimslots", "8.4.0", "Deletes the keys of slots that this node does not serve.")
        .complexity("O(N) where N is the number of keys in the slots")
        .args(&[
            integer("numranges").token("RANGES"),
            block("slots").multiple().of(&[integer("startslot"), integer("endslot")]),
        ]),
];
