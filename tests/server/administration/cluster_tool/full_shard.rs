//! A shard that has reached its `maxmemory` can still be repaired.

use super::fleet::*;

#[test]
fn a_full_shard_gets_a_replica_with_the_same_limit() {
    let fleet = Fleet::new();
    let limit = ["--maxmemory 5mb", "--maxmemory-policy noeviction"];
    let primary = fleet.cluster(1, 0, &limit).remove(0);
    // A script that has begun to write may pass the limit, as the last write before it always does.
    let script = "for i = 1, 700 do redis.call('set', i, ('x'):rep(10000)) end";
    primary.connect().call(&["EVAL", script, "0"]);
    assert!(primary.connect().run("SET more 1").starts_with(b"-OOM"));
    let keys = primary.connect().run("DBSIZE").int();

    let apply = |replica| fleet.run(&format!("apply --shards 1 --replicas 1 {} {}", at(&primary), at(replica)));
    let (smaller, equal) = (fleet.start(&["--maxmemory 4mb"]), fleet.start(&limit));
    fails(apply(&smaller), "so it would reject writes");
    prints(apply(&equal), "changed the cluster");
    assert_eq!(equal.connect().run("DBSIZE").int(), keys);
}
