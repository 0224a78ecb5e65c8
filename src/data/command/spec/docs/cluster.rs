//! Documentation of the cluster commands.

use super::super::doc::{Doc, block, doc, integer, one_of, pattern, string, word};

pub(in super::super) const DOCS: &[Doc] = &[
    doc("asking", "3.0.0", "Allows the next command to access an importing slot.").complexity("O(1)"),
    doc("cluster", "3.0.0", "A container for cluster commands.").complexity("Depends on subcommand.").subcommands(&[
        doc("cluster|addslots", "3.0.0", "Assigns slots to this node.")
            .complexity("O(N) where N is the total number of hash slot arguments")
            .args(&[integer("slot").multiple()]),
        doc("cluster|addslotsrange", "7.0.0", "Assigns slot ranges to this node.")
            .complexity(
                "O(N) where N is the total number of the slots between the start slot and end slot \
                    arguments.",
            )
            .args(&[block("start-slot_end-slot").multiple().of(&[integer("start-slot"), integer("end-slot")])]),
        doc("cluster|bumpepoch", "3.0.0", "Advances this node's configuration epoch.").complexity("O(1)"),
        doc("cluster|cancelslotmigrations", "9.0.0", "Cancels all slot migrations from this node.")
            .complexity("O(N), where N is the number of slot migration operations being cancelled."),
        doc("cluster|count-failure-reports", "3.0.0", "Returns the number of failure reports about a node.")
            .complexity("O(N) where N is the number of failure reports")
            .args(&[string("node-id")]),
        doc("cluster|countkeysinslot", "3.0.0", "Returns the number of keys in a slot.")
            .complexity("O(1)")
            .args(&[integer("slot")]),
        doc("cluster|delslots", "3.0.0", "Marks slots as unassigned on this node.")
            .complexity("O(N) where N is the total number of hash slot arguments")
            .args(&[integer("slot").multiple()]),
        doc("cluster|delslotsrange", "7.0.0", "Marks slot ranges as unassigned on this node.")
            .complexity(
                "O(N) where N is the total number of the slots between the start slot and end slot \
                    arguments.",
            )
            .args(&[block("start-slot_end-slot").multiple().of(&[integer("start-slot"), integer("end-slot")])]),
        doc("cluster|failover", "3.0.0", "Starts a manual failover to this replica.")
            .complexity("O(1)")
            .args(&[one_of("options").optional().of(&[word("force", "FORCE"), word("takeover", "TAKEOVER")])]),
        doc("cluster|flushslot", "9.0.0", "Deletes all keys in a slot.")
            .complexity("O(N) where N is the number of keys in the slot")
            .args(&[
                integer("slot"),
                one_of("flush-type").optional().of(&[word("async", "ASYNC"), word("sync", "SYNC")]),
            ]),
        doc("cluster|flushslots", "3.0.0", "Marks all of this node's slots as unassigned.").complexity("O(1)"),
        doc("cluster|forget", "3.0.0", "Removes a node from the cluster.")
            .complexity("O(1)")
            .args(&[string("node-id")]),
        doc("cluster|getkeysinslot", "3.0.0", "Lists the keys in a slot.")
            .complexity("O(log(N)) where N is the number of requested keys")
            .args(&[integer("slot"), integer("count")]),
        doc("cluster|getslotmigrations", "9.0.0", "Lists active and recent slot migrations.")
            .complexity("O(N), where N is the number of active slot import and export jobs."),
        doc("cluster|help", "5.0.0", "Lists the subcommands.").complexity("O(1)"),
        doc("cluster|info", "3.0.0", "Returns this node's view of the cluster state.").complexity("O(1)"),
        doc("cluster|keyslot", "3.0.0", "Returns the slot of a key.")
            .complexity("O(N) where N is the number of bytes in the key")
            .args(&[string("key")]),
        doc("cluster|links", "7.0.0", "Lists this node's cluster bus connections.")
            .complexity("O(N) where N is the total number of Cluster nodes"),
        doc("cluster|meet", "3.0.0", "Starts a handshake that joins another node to the cluster.")
            .complexity("O(1)")
            .history(&[("4.0.0", "Added the optional `cluster_bus_port` argument.")])
            .args(&[string("ip"), integer("port"), integer("cluster_bus_port").optional().since("4.0.0")]),
        doc("cluster|migrateslots", "9.0.0", "Migrates slots atomically to other nodes.")
            .complexity("O(N) where N is the total number of the slots between all start slot and end slot arguments.")
            .args(&[block("migration-group").multiple().of(&[
                block("range").token("SLOTSRANGE").multiple().of(&[integer("start-slot"), integer("end-slot")]),
                string("node-id").token("NODE"),
            ])]),
        doc("cluster|migration", "8.4.0", "Starts, inspects or cancels an atomic slot import.")
            .complexity("O(N) where N is the total number of the slots between the start slot and end slot arguments.")
            .args(&[one_of("subcommand").of(&[
                block("import").token("IMPORT").multiple().of(&[integer("start-slot"), integer("end-slot")]),
                one_of("cancel").token("CANCEL").of(&[string("task-id").token("ID"), word("all", "ALL")]),
                block("status")
                    .token("STATUS")
                    .of(&[string("task-id").token("ID").optional(), word("all", "ALL").optional()]),
            ])]),
        doc("cluster|myid", "3.0.0", "Returns this node's ID.").complexity("O(1)"),
        doc("cluster|myshardid", "7.2.0", "Returns this node's shard ID.").complexity("O(1)"),
        doc("cluster|nodes", "3.0.0", "Lists all known nodes with their roles and slots.")
            .complexity("O(N) where N is the total number of Cluster nodes"),
        doc("cluster|replicas", "5.0.0", "Lists the replicas of a primary.")
            .complexity("O(1)")
            .args(&[string("node-id")]),
        doc("cluster|replicate", "3.0.0", "Makes this node a replica, or an empty primary.")
            .complexity("O(1)")
            .args(&[one_of("target")
                .of(&[string("node-id"), block("no-one").since("9.0.0").of(&[word("no", "NO"), word("one", "ONE")])])]),
        doc("cluster|reset", "3.0.0", "Clears this node's cluster configuration.")
            .complexity(
                "O(N) where N is the number of known nodes. The command may execute a FLUSHALL as a side \
                    effect.",
            )
            .args(&[one_of("hard_soft").optional().of(&[word("hard", "HARD"), word("soft", "SOFT")])]),
        doc("cluster|saveconfig", "3.0.0", "Saves the cluster configuration to disk.").complexity("O(1)"),
        doc("cluster|set-config-epoch", "3.0.0", "Sets the configuration epoch of a new node.")
            .complexity("O(1)")
            .args(&[integer("config-epoch")]),
        doc("cluster|setslot", "3.0.0", "Sets the migration state or the owner of a slot.").complexity("O(1)").args(&[
            integer("slot"),
            one_of("subcommand").of(&[
                string("node-id").token("IMPORTING"),
                string("node-id").token("MIGRATING"),
                string("node-id").token("NODE"),
                word("stable", "STABLE"),
            ]),
            integer("timeout").token("TIMEOUT").optional().since("8.0.0"),
        ]),
        doc("cluster|shards", "7.0.0", "Lists the shards with their slots and nodes.")
            .complexity("O(N) where N is the total number of cluster nodes"),
        doc("cluster|slaves", "3.0.0", "Lists the replicas of a primary.")
            .complexity("O(1)")
            .deprecated("5.0.0", "`CLUSTER REPLICAS`")
            .args(&[string("node-id")]),
        doc("cluster|slot-stats", "8.0.0", "Returns usage statistics for this shard's slots.")
            .complexity(
                "O(N) where N is the total number of slots based on arguments. O(N*log(N)) with ORDERBY \
                    subcommand.",
            )
            .args(&[one_of("filter").of(&[
                block("slotsrange").token("SLOTSRANGE").of(&[integer("start-slot"), integer("end-slot")]),
                block("orderby").token("ORDERBY").of(&[
                    string("metric"),
                    integer("limit").token("LIMIT").optional(),
                    one_of("order").optional().of(&[word("asc", "ASC"), word("desc", "DESC")]),
                ]),
            ])]),
        doc("cluster|slots", "3.0.0", "Lists slot ranges and the nodes that serve them.")
            .complexity("O(N) where N is the total number of Cluster nodes")
            .deprecated("7.0.0", "`CLUSTER SHARDS`")
            .history(&[("4.0.0", "Added node IDs."), ("7.0.0", "Added additional networking metadata field.")]),
        doc("cluster|syncslots", "9.0.0", "An internal command for atomic slot migration.")
            .complexity("Depends on subcommand."),
        doc("cluster|voters", "7.0.0", "Creates a group, or adds or removes one of its voters.")
            .complexity("O(1)")
            .args(&[string("action"), string("node-id").optional()]),
    ]),
    doc("clusterscan", "9.1.0", "Iterates over the keys of the whole cluster.")
        .complexity("O(N) where N is the number of elements returned.")
        .args(&[
            string("cursor"),
            pattern("match-pattern").token("MATCH").optional(),
            integer("count").token("COUNT").optional(),
            string("type").token("TYPE").optional(),
            integer("slot").token("SLOT").optional(),
        ]),
    doc("readonly", "3.0.0", "Enables reads from a replica on this connection.").complexity("O(1)"),
    doc("readwrite", "3.0.0", "Disables reads from a replica on this connection.").complexity("O(1)"),
];
