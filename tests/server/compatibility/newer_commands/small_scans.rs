//! SSCAN, HSCAN and ZSCAN return a small collection in one reply.

use crate::common::Node;

#[test]
fn collections_are_paged_only_where_redis_pages_them() {
    let nodes = ["1", "3"].map(|cores| Node::start(&["--data-cores", cores]));
    for node in nodes.into_iter().chain([Node::newer("redis-server", &[])]) {
        let (mut client, mut admin) = (node.connect(), node.connect());
        let mut is_whole = |(add, element, scan): (&str, &str, &str), count: usize, width: usize| {
            let elements: Vec<_> = (0..count).map(|at| element.replace('@', &format!("{at:x>width$}"))).collect();
            client.run("DEL key");
            assert!(client.run(&format!("{add} {}", elements.join(" "))).int() > 0);
            let reply = client.run(&format!("{scan} key 0 COUNT 5")).strings();
            reply[0] == "0" && reply.len() == 1 + count * element.split(' ').count()
        };
        let set = ("SADD key", "@", "SSCAN");
        for kind in [set, ("HSET key", "@ 1", "HSCAN"), ("ZADD key", "1 @", "ZSCAN")] {
            for (count, width, expected) in [(65, 4, true), (128, 64, true), (128, 65, false), (513, 4, false)] {
                assert_eq!(is_whole(kind, count, width), expected, "{kind:?}: {count} of {width} bytes");
            }
        }
        assert!(is_whole(("HSETEX key EX 1000 FIELDS 65", "@ 1", "HSCAN"), 65, 4));
        assert!(!is_whole(set, 129, 4));
        assert_eq!(admin.run("CONFIG SET set-max-listpack-entries 200 set-max-listpack-value 80"), "+OK\r\n");
        assert!(is_whole(set, 200, 80));
    }
}
