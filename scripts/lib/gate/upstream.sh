# The fixed lists of Redis's test files that the default set and CI run on the debug build. Sourced by scripts/test.
# Files that need an optimized build to finish quickly are left to the steps `suite` and `cluster`.
# shellcheck shell=bash

# units MODE DATA_CORES UNIT...: runs these files of Redis's test suite.
units() {
  local names=("${@:3}")
  runner scripts/check/redis-suite --ci --mode "$1" --cores "$2" "${names[@]/#/--unit=}"
}

# Keeps the client and bus ports below 20000, because `units` may run concurrently and picks its ports from 20000 upwards.
cluster_files() { runner scripts/check/redis-cluster-suite --ci --baseport 8700 "${@/#/--single=}"; }

step_suite_smoke() {
  use_debug_build
  units standalone 3 unit/{protocol,keyspace,expire,pubsub} unit/type/{incr,list,stream-cgroups}
  units own 3 unit/{acl,acl-v2,functions,multi,tracking,wait} integration/aof
}

step_cluster_smoke() {
  use_debug_build
  cluster_files 02-failover
}

step_suite_ci() {
  use_debug_build
  units cluster 1 unit/{protocol,keyspace,expire,pubsub,functions,multi,tracking,pause} unit/type/{list,stream,stream-cgroups}
  units cluster 3 unit/{keyspace,multi,bitops,bitfield} unit/type/{string,set,hash}
  units standalone 3 unit/{info-command,introspection-2,latency-monitor,quit,sort} unit/type/zset
  units own 3 unit/{auth,info,introspection,lazyfree,limits,networking,oom-score-adj,other,pause,pubsubshard,shutdown,slowlog} \
    unit/{scripting,cluster,cluster-scripting} unit/cluster/{announced-endpoints,links,misc,packet} \
    integration/{aof-multi-part,block-repl,corrupt-dump,dismiss-mem,failover,logging,psync2-pingoff,rdb,redis-benchmark,shutdown} \
    integration/convert-{zipmap-hash,ziplist-hash,ziplist-zset}-on-load
}

step_cluster_ci() {
  use_debug_build
  cluster_files 00-base 01-faildet 08-update-msg 09-pubsub 11-manual-takeover 16-transactions-on-replica 18-info \
    19-cluster-nodes-slots 20-half-migrated-slot 23-multiple-slot-operations 25-pubsubshard-slot-migration 26-pubsubshard \
    27-endpoints 29-slot-migration-response
}
