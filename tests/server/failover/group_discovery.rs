//! How clients and load balancers find a group's primary. `scripts/check/group-clients` runs real client libraries.

use crate::common::client::{Client, Raw};
use crate::common::secure::Certificates;
use crate::common::{Node, Ports, eventually};
use crate::failover::group::{NAME, await_primary, change_voters, form, member_args, start_copy, start_witness};
use crate::operation::http::{get, metric};
use crate::operation::status_page::render;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const OK: &str = "+OK\r\n";
const ADDRESS: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME orders";
const FAILOVER: &str = "SENTINEL FAILOVER orders";

/// A node with a discovery port and an HTTP port.
struct Member {
    node: Node,
    ports: Ports,
}

impl Member {
    fn start(start: impl FnOnce(&[&str]) -> Node, extra: &[&str]) -> Member {
        let ports = Ports::reserve();
        let [sentinel, http] = [0, 1].map(|number| (ports.base() + number).to_string());
        Member { node: start(&[&["--sentinel-port", &sentinel, "--http-port", &http], extra].concat()), ports }
    }

    /// Starts a group of one.
    fn alone(start: impl FnOnce(&[&str]) -> Node, extra: &[&str]) -> Member {
        let member = Member::start(start, extra);
        assert_eq!(member.node.connect().run("CLUSTER VOTERS CREATE"), OK);
        await_primary(&member.node);
        member
    }

    fn sentinel(&self) -> Client {
        Client::connect(self.ports.base())
    }

    fn ask(&self, line: &str) -> Raw {
        self.sentinel().run(line)
    }

    fn get(&self, path: &str) -> String {
        get(self.ports.base() + 1, path)
    }

    fn serves(&self, path: &str) -> bool {
        self.get(path).starts_with("HTTP/1.1 200 ")
    }

    /// Returns the host and port, as events have them.
    fn address(&self) -> String {
        format!("127.0.0.1 {}", self.node.port())
    }

    fn kill(&mut self) {
        self.node.signal("KILL");
        self.node.wait_for_crash();
    }

    fn configure(&self, line: &str) {
        assert_eq!(self.node.connect().run(line), OK);
    }
}

/// Starts a primary, a replica and a witness.
fn start_group(extra: &[&str]) -> [Member; 3] {
    let members = [start_copy, start_copy, start_witness].map(|start| Member::start(start, extra));
    form(&members.each_ref().map(|member| &member.node));
    for member in &members {
        eventually("the replica is usable", || member.ask("SENTINEL REPLICAS orders").contains("\r\nslave\r\n$21"));
        eventually("the Sentinels are known", || member.ask("SENTINEL SENTINELS orders").starts_with(b"*2\r\n"));
    }
    members
}

fn fields(reply: &Raw) -> BTreeMap<String, String> {
    reply.strings().chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
}

/// Reads messages up to one on `channel`, and returns its text.
fn next_on(subscriber: &mut Client, channel: &str) -> String {
    loop {
        if let [.., found, text] = &subscriber.reply().strings()[..]
            && found == channel
        {
            return text.clone();
        }
    }
}

#[test]
fn replies_match_redis_sentinel() {
    let member = Member::alone(start_copy, &[]);
    let monitored = Node::redis(&[]);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("sentinel.conf");
    std::fs::write(&path, format!("sentinel monitor {NAME} 127.0.0.1 {} 1\n", monitored.port())).unwrap();
    let reference = Node::sentinel(path.to_str().unwrap());
    let (mut ours, mut theirs) = (member.sentinel(), reference.connect());
    let lines = "PING; PING hi; ROLE; GET a; AUTH x; AUTH a b; HELLO 4; CLIENT GETNAME; CLIENT SETNAME app; CLIENT GETNAME; \
                 CLIENT MAINT_NOTIFICATIONS ON; SENTINEL; SENTINEL NOPE; SENTINEL MASTER; SENTINEL MASTER other; \
                 SENTINEL GET-MASTER-ADDR-BY-NAME other; SENTINEL SLAVES orders; SENTINEL SENTINELS orders; \
                 SENTINEL CKQUORUM orders; SENTINEL FAILOVER other; UNSUBSCRIBE; SUBSCRIBE +sdown; SUBSCRIBE +sdown; PSUBSCRIBE *; \
                 PING; PING hi; UNSUBSCRIBE; PUNSUBSCRIBE *; PING";
    for hello in ["HELLO 2", "HELLO 3"] {
        for client in [&mut ours, &mut theirs] {
            assert!(client.run(hello).contains("$4\r\nmode\r\n$8\r\nsentinel\r\n"));
        }
        for line in lines.split("; ") {
            assert_eq!(ours.run(line), theirs.run(line), "{hello}: {line}");
        }
    }
    assert!(ours.run("SENTINEL MASTERS").starts_with(b"*1\r\n%"));
    assert!(ours.run("INFO").contains("\r\nredis_mode:sentinel\r\n"));
    let names = |reply: Raw| Vec::from_iter(reply.strings().into_iter().step_by(2));
    let (ours, mut theirs) =
        (names(member.ask("SENTINEL MASTER orders")), names(reference.connect().run("SENTINEL MASTER orders")));
    theirs.retain(|name| ours.contains(name));
    assert_eq!(ours, theirs);
}

#[test]
fn every_member_describes_the_group() {
    let members = start_group(&[]);
    let [primary, replica, _] = &members;
    for member in &members {
        assert_eq!(member.ask(ADDRESS).strings().join(" "), primary.address());
        let master = fields(&member.ask("SENTINEL MASTERS"));
        let found = ["name", "flags", "num-slaves", "num-other-sentinels", "quorum"].map(|name| &master[name]);
        assert_eq!(found, [NAME, "master", "1", "2", "2"]);
        let slave = fields(&member.ask("SENTINEL REPLICAS orders"));
        assert_eq!(format!("{} {}", slave["ip"], slave["port"]), replica.address());
        assert_eq!(slave["master-link-status"], "ok");
        assert_eq!(member.ask("SENTINEL MYID").strings(), [member.node.id()]);
        assert!(member.ask("SENTINEL CKQUORUM orders").starts_with(b"+OK 3 usable"));
        let sentinels = member.ask("SENTINEL SENTINELS orders").strings().join(" ");
        for other in &members {
            let entry = format!("name {} ip 127.0.0.1 port {} ", other.node.id(), other.ports.base());
            assert_eq!(sentinels.contains(&entry), other.node.port() != member.node.port(), "{sentinels}");
        }
    }
}

#[test]
fn announced_hosts_and_ports_are_named() {
    let hostname = ["--cluster-announce-hostname", "localhost", "--cluster-preferred-endpoint-type", "hostname"];
    let members = [start_copy, start_witness]
        .map(|start| Member::start(start, &[&hostname[..], &["--sentinel-announce-port", "26000"]].concat()));
    form(&members.each_ref().map(|member| &member.node));
    eventually("the host name is known", || members[1].ask(ADDRESS).strings()[0] == "localhost");
    let sentinel = fields(&members[1].ask("SENTINEL SENTINELS orders"));
    assert_eq!([&sentinel["ip"], &sentinel["port"]], ["localhost", "26000"]);
}

#[test]
fn a_node_without_a_host_names_the_address_that_the_client_reached() {
    let member = Member::alone(start_copy, &["--bind", "127.0.0.1"]);
    let connect = || TcpStream::connect(SocketAddr::from(([127, 0, 0, 2], member.ports.base())));
    assert!(connect().is_err());
    assert_eq!(member.node.connect().call(&["CONFIG", "SET", "bind", "127.0.0.1 127.0.0.2"]), OK);
    assert_eq!(Client::over(connect().unwrap()).run(ADDRESS).strings()[0], "127.0.0.2");
    assert_eq!(member.ask(ADDRESS).strings()[0], "127.0.0.1");

    // Only the discovery port fails to bind, and returns to its previous addresses.
    let _taken = std::net::TcpListener::bind(("127.0.0.3", member.ports.base())).unwrap();
    assert!(member.node.connect().call(&["CONFIG", "SET", "bind", "127.0.0.1 127.0.0.3"]).starts_with(b"-ERR"));
    assert_eq!(Client::over(connect().unwrap()).run("PING"), "+PONG\r\n");
}

#[test]
fn subscribers_learn_of_a_switch_and_of_a_crash() {
    let [first, mut second, witness] = start_group(&[]);
    let (mut resp2, mut resp3) = (first.sentinel(), witness.sentinel());
    resp2.run("SUBSCRIBE +switch-master");
    resp3.run("HELLO 3");
    resp3.run("PSUBSCRIBE +s*");
    // Real subscribers are idle, and so is the port's thread.
    std::thread::sleep(Duration::from_millis(500));
    // A command after FAILOVER waits for it.
    let mut client = witness.sentinel();
    client.send(b"SENTINEL FAILOVER orders\r\nPING\r\n");
    assert_eq!([client.reply(), client.reply()], [OK, "+PONG\r\n"]);
    let switch = format!("{NAME} {} {}", first.address(), second.address());
    assert_eq!(next_on(&mut resp2, "+switch-master"), switch);
    assert_eq!(resp3.peek(), b'>');
    let text =
        |reply: Raw| reply.text().lines().filter(|line| !line.starts_with(['$', '>'])).collect::<Vec<_>>().join("|");
    let mut await_event = |event: String| while text(resp3.reply()) != format!("pmessage|+s*|{event}") {};
    await_event(format!("+switch-master|{switch}"));
    let replica = |it: &Member, of: &Member| {
        format!("+slave|slave 127.0.0.1:{} {} @ {NAME} {}", it.node.port(), it.address(), of.address())
    };
    await_event(replica(&first, &second));

    first.node.catch_up(&second.node);
    second.kill();
    await_event(format!("+switch-master|{NAME} {} {}", second.address(), first.address()));
    await_event(replica(&second, &first));
    assert_eq!(witness.ask(ADDRESS).strings().join(" "), first.address());
    assert!(fields(&witness.ask("SENTINEL REPLICAS orders"))["flags"].contains("s_down"));
    assert!(witness.ask(FAILOVER).starts_with(b"-NOGOODSLAVE"));
}

#[test]
fn a_node_without_a_majority_names_no_primary() {
    let [mut primary, mut replica, witness] = start_group(&["--cluster-node-timeout", "2000"]);
    let mut subscriber = witness.sentinel();
    subscriber.run("SUBSCRIBE +sdown");
    replica.kill();
    assert!(next_on(&mut subscriber, "+sdown").starts_with(&format!("slave 127.0.0.1:{} ", replica.node.port())));
    primary.kill();
    subscriber.read_to_end();
    for member in [&witness, &Member::start(start_copy, &[])] {
        for line in [ADDRESS, "SENTINEL MASTER orders", "SENTINEL REPLICAS orders", FAILOVER] {
            assert!(member.ask(line).starts_with(b"-IDONTKNOW"), "{line}");
        }
        assert_eq!(member.ask("SENTINEL MASTERS"), "*0\r\n");
        assert!(member.ask("SENTINEL CKQUORUM orders").starts_with(b"-NOQUORUM"));
        assert!(member.ask("HELLO 3").starts_with(b"-LOADING"));
        let mut subscriber = member.sentinel();
        subscriber.begin("SUBSCRIBE +switch-master");
        assert!(subscriber.read_to_end().starts_with(b"-IDONTKNOW"));
        assert!(member.serves("/healthz") && !member.serves("/readyz") && !member.serves("/primary"));
    }
}

#[test]
fn a_stuck_bus_core_names_no_primary() {
    let member = Member::alone(start_copy, &["--enable-debug-command", "yes"]);
    let mut sleeper = member.node.connect();
    sleeper.begin("DEBUG SLEEP 5");
    eventually("the view is too old", || member.ask(ADDRESS).starts_with(b"-IDONTKNOW"));
    assert_eq!(sleeper.reply(), OK);
    eventually("the primary is named again", || member.ask(ADDRESS).starts_with(b"*2"));
}

#[test]
fn failover_needs_a_login_if_the_node_has_a_password() {
    let member = Member::alone(start_copy, &[]);
    // This error comes from the bus core, so the command was permitted.
    let is_permitted = |client: &mut Client| client.run(FAILOVER).starts_with(b"-NOGOODSLAVE");
    let mut client = member.sentinel();
    assert!(is_permitted(&mut client));
    let mut admin = member.node.connect();
    admin.run_all("ACL SETUSER app on >a +@all -failover; ACL SETUSER ops on >b +failover; CONFIG SET requirepass c");
    assert!(client.run(FAILOVER).starts_with(b"-NOPERM"));
    assert!(client.run(ADDRESS).starts_with(b"*2"));
    assert!(client.run("AUTH ops a").starts_with(b"-WRONGPASS"));
    for (login, expected) in [("AUTH c", true), ("AUTH app a", false), ("AUTH ops b", true)] {
        assert_eq!(client.run(login), OK);
        assert_eq!(is_permitted(&mut client), expected, "{login}");
    }
    admin.run_all("ACL DELUSER ops");
    assert!(client.run(FAILOVER).starts_with(b"-NOPERM"));

    // The open default user is no way around `sentinel-password`.
    admin.run_all("ACL SETUSER default nopass; CONFIG SET sentinel-password d");
    let mut client = member.sentinel();
    for line in [ADDRESS, FAILOVER, "PING", "SUBSCRIBE a", "INFO", "HELLO 3"] {
        assert!(client.run(line).starts_with(b"-NOAUTH"), "{line}");
    }
    for line in ["AUTH c", "AUTH default c", "AUTH app d", "HELLO 3 AUTH default c"] {
        assert!(client.run(line).starts_with(b"-WRONGPASS"), "{line}");
    }
    assert!(client.run("HELLO 3 AUTH default d SETNAME app").starts_with(b"%6"));
    assert!(is_permitted(&mut client));
}

#[test]
fn a_tls_discovery_port_names_the_tls_port() {
    let files = Certificates::make();
    let member = Member::alone(|args| Node::start_secure(&files, &member_args(args)), &["--sentinel-tls", "yes"]);
    let mut client = files.connect(member.ports.base());
    assert_eq!(client.run(ADDRESS).strings()[1], member.node.tls_port().to_string());
    // This is several TLS records, and many batches of output.
    client.send("SENTINEL MASTERS\r\n".repeat(2000).as_bytes());
    for _ in 0..2000 {
        assert!(client.reply().starts_with(b"*1"));
    }
    assert!(member.sentinel().try_call(&["PING"]).is_err());
}

#[test]
fn input_and_subscriptions_are_bounded() {
    let member = Member::alone(start_copy, &[]);
    let long = "a".repeat(5000);
    for input in [&long, "*1\r\n$5000\r\n", "*1\r\n:1\r\n", &format!("*9999\r\n{}", "$1\r\na\r\n".repeat(999))] {
        let mut client = member.sentinel();
        client.send(input.as_bytes());
        // Unread input can turn the error into a reset.
        let reply = client.read_to_end();
        assert!(reply.is_empty() || reply.starts_with(b"-ERR Protocol error"), "{reply:?}");
    }
    let mut browser = member.sentinel();
    browser.send(b"POST / HTTP/1.1\r\n\r\nPING\r\n");
    assert_eq!(browser.read_to_end(), "");
    let mut client = member.sentinel();
    for number in 0..=64 {
        assert_eq!(client.run(&format!("SUBSCRIBE {number}")).starts_with(b"-ERR"), number == 64);
    }
}

#[test]
fn a_client_that_does_not_read_is_not_served_further() {
    use std::io::Write;
    let member = Member::alone(start_copy, &[]);
    let mut stream = TcpStream::connect(("127.0.0.1", member.ports.base())).unwrap();
    stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let batch = "SENTINEL MASTERS\r\n".repeat(1 << 16);
    assert!((0..64).any(|_| stream.write_all(batch.as_bytes()).is_err()));
    assert_eq!(member.ask("PING"), "+PONG\r\n");
}

#[test]
fn connections_without_a_login_are_closed_first_at_the_limit() {
    // The port gets an eighth of the descriptors. Root could raise their limit.
    let script = r#"ulimit -n 400; [ $(id -u) != 0 ] || exec setpriv --bounding-set -sys_resource "$@"; exec "$@""#;
    let start = |args: &[&str]| Node::spawn_under(&["sh", "-c", script, "sh"], &member_args(args)).ready();
    let member = Member::alone(start, &["--sentinel-password", "secret"]);
    let mut client = member.sentinel();
    assert_eq!(client.run("AUTH secret"), OK);
    let mut idle = Vec::from_iter((0..60).map(|_| member.sentinel()));
    assert_eq!(member.ask("AUTH secret"), OK);
    assert_eq!(idle.remove(0).read_to_end(), "");
    assert_eq!(client.run("PING"), "+PONG\r\n");
}

#[test]
fn the_primary_route_follows_a_switch() {
    let members = start_group(&[]);
    let [first, second, witness] = &members;
    let primaries = || members.each_ref().map(|member| member.serves("/primary"));
    assert_eq!(primaries(), [true, false, false]);
    assert!(second.get("/primary").ends_with("503 Service Unavailable\nThe node is a replica.\n"));
    assert!(witness.get("/primary").ends_with("The node is a witness.\n"));
    assert!(members.iter().all(|member| member.serves("/readyz?shard")));
    assert_eq!(witness.ask(FAILOVER), OK);
    eventually("the load balancer follows", || primaries() == [false, true, false]);
    assert_eq!(second.node.connect().run("SET a 1"), OK);
    second.configure("CONFIG SET requirepass secret");
    assert!(second.serves("/primary") && !first.serves("/primary"));
}

#[test]
fn only_voters_count_for_a_disruption_budget() {
    let [primary, _replica, witness] = &start_group(&[]);
    eventually("the voter counts", || witness.serves("/readyz?shard"));
    assert_eq!(change_voters(&primary.node, &format!("REMOVE {}", witness.node.id())), OK);
    eventually("it no longer counts", || !witness.serves("/readyz?shard"));
    assert!(witness.serves("/readyz"));
}

#[test]
fn the_primary_route_works_outside_a_group() {
    let nodes =
        [Node::start(&[]), Node::start(&[]), Node::start(&["--cluster-enabled", "yes"]), Node::start_cluster(&[])];
    nodes[1].follow(&nodes[0]);
    let is_primary = |node: &Node| {
        node.connect().run_all(&format!("CONFIG SET http-port {}", node.spare_port(0)));
        get(node.spare_port(0), "/primary").starts_with("HTTP/1.1 200 ")
    };
    assert_eq!(nodes.each_ref().map(is_primary), [true, false, false, true]);
}

#[test]
fn monitoring_routes_describe_the_group() {
    let members = start_group(&[]);
    for (member, role) in members.iter().zip(["primary", "replica", "witness"]) {
        let errors = member.node.info("total_error_replies");
        let page = member.get("/metrics");
        let labels = format!("name=\"{NAME}\",role=\"{role}\",primary=\"127.0.0.1:{}\"", members[0].node.port());
        assert_eq!(metric(&page, &format!("coreslot_group_info{{{labels}}}")), 1.0);
        let values = ["state", "voters", "is_voter"].map(|name| metric(&page, &format!("coreslot_group_{name}")));
        assert_eq!(values, [1.0, 3.0, 1.0]);
        assert!(member.get("/nodes").contains(&members[2].node.id()));
        assert!(member.get("/findings").contains(&members[2].node.id()));
        assert_eq!(member.node.info("total_error_replies"), errors);
    }
}

#[test]
fn status_page_renders_a_group() {
    let [_primary, _replica, witness] = start_group(&[]);
    let page = render(&format!("http://127.0.0.1:{}/", witness.ports.base() + 1), 3);
    for shown in [">Group orders<", "<td>witness</td>", "<td>primary</td>", "<th>voter</th>", ">Witness"] {
        assert!(page.contains(shown), "no {shown} in {page}");
    }
}
