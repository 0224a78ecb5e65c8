//! File descriptor limits: clients cannot use up the descriptors that persistence needs. Also checks that a data or configuration
//! file that cannot be opened prevents startup.

use super::{info, on_each_setup, set_limit};
use crate::common::Node;

const SYNCED: &str = "*2\r\n:1\r\n:0\r\n";
const FULL: &str = "-ERR max number of clients reached\r\n";

#[test]
fn maxclients_fits_the_descriptor_limit() {
    for (cores, limit) in
        [("1", "--nofile=256"), ("3", "--nofile=256"), ("7", "--nofile=256"), ("7", "--nofile=99:512")]
    {
        let args = ["--io-backend", "epoll", "--data-cores", cores, "--appendonly", "yes", "--maxclients", "200"];
        let node = Node::spawn_under(&["prlimit", limit], &args).ready();
        let mut client = node.connect();
        let max_clients = info(&mut client, "maxclients");
        // Stay one client below the limit, because the connection that probed the node at startup may still be counted.
        let mut others = Vec::from_iter((2..max_clients).map(|_| node.connect()));
        others.iter_mut().for_each(|other| other.begin("PING"));
        others.iter_mut().for_each(|other| assert_eq!(other.reply(), "+PONG\r\n"));
        client.run("SET a 1");
        assert_eq!(client.run("WAITAOF 1 0 0"), SYNCED);
        assert_eq!(client.run("SAVE"), "+OK\r\n");
        assert!(client.run("CONFIG SET maxclients 4000000000").contains("try with"));
    }
}

#[test]
fn added_cores_get_the_same_budget_as_at_startup() {
    // When running as root, drop CAP_SYS_RESOURCE, with which the node could raise its hard descriptor limit.
    let wrapper = ["setpriv", "--bounding-set=-sys_resource", "prlimit", "--nofile=256"];
    let wrapper = &wrapper[if rustix::process::geteuid().is_root() { 0 } else { 2 }..];
    let start = |cores| {
        let args = ["--data-cores", cores];
        Node::spawn_under(wrapper, &args).ready()
    };
    let nodes = ["1", "3"].map(start);
    let [mut grown, mut started] = nodes.each_ref().map(Node::connect);
    assert!(grown.run("CONFIG SET data-cores 30").contains("ulimit -n"));
    assert_eq!(grown.run("CONFIG SET data-cores 3"), "+OK\r\n");
    assert_eq!(info(&mut grown, "maxclients"), info(&mut started, "maxclients"));
}

#[test]
fn clients_never_take_the_last_descriptors() {
    let node = Node::start(&["--io-backend", "epoll", "--data-cores", "3"]);
    let mut client = node.connect();
    set_limit(&mut client, "--nofile=128:");
    let _others = Vec::from_iter((0..128).map(|_| node.connect()));
    assert_eq!(node.connect().read_to_end(), FULL);
    assert_eq!(client.run("SAVE"), "+OK\r\n");
}

#[test]
fn fsync_needs_no_free_descriptor() {
    on_each_setup(|setup| {
        let node = Node::start(&[setup, &["--appendonly", "yes"]].concat());
        let mut client = node.connect();
        set_limit(&mut client, "--nofile=3:");
        client.run("SET a 1");
        assert_eq!(client.run("WAITAOF 1 0 30000"), SYNCED);
        set_limit(&mut client, "--nofile=1024:");
    });
}

#[test]
fn an_inaccessible_file_prevents_startup() {
    let (aof, cluster) = (["--appendonly", "yes"], ["--cluster-enabled", "yes"]);
    let cases = [
        ("dump.rdb", ["--appendonly", "no"]),
        ("dump.rdb", aof),
        ("appendonly.aof", aof),
        ("nodes.conf.imports", cluster),
        ("conf.d", ["--include", "conf.d/*.conf"]),
    ];
    for (name, args) in cases {
        let dir = tempfile::tempdir().unwrap();
        // Make the file a symbolic link to itself. Removing its permissions would not keep root from opening it.
        std::os::unix::fs::symlink(name, dir.path().join(name)).unwrap();
        let (status, log) = Node::refused(&[&["--dir", dir.path().to_str().unwrap()], &args[..]].concat());
        assert!(!status.success() && log.contains("symbolic links"), "{name}: {log}");
    }
}
