//! A client may close, half-close or reset its connection in any state, without making a core busy-loop or leak the client.

use super::{MIB, info, on_each_setup};
use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

/// Connects three clients that send `input`.
fn connect_and_send(node: &Node, input: &[u8]) -> [TcpStream; 3] {
    [(); 3].map(|()| {
        let mut stream = TcpStream::connect(("127.0.0.1", node.port())).unwrap();
        assert_eq!(Client::over(stream.try_clone().unwrap()).run("PING"), "+PONG\r\n");
        stream.set_write_timeout(Some(Duration::from_secs(60))).unwrap();
        stream.write_all(input).unwrap();
        stream
    })
}

/// Closes the first connection, resets the second, and returns the third half-closed.
fn disconnect([_closed, reset, half]: [TcpStream; 3]) -> TcpStream {
    socket2::SockRef::from(&reset).set_linger(Some(Duration::ZERO)).unwrap();
    half.shutdown(Shutdown::Write).unwrap();
    half
}

/// Returns `command` followed by just enough input to make the node stop reading from the client while `command` is blocked.
fn flooded(command: &str) -> Vec<u8> {
    [command.as_bytes(), &encode(&["EXISTS", &"x".repeat(MIB)])].concat()
}

/// Waits until each data core's thread is seen asleep many times in a row. This detects a busy loop even on a loaded machine,
/// because a spinning thread stays runnable while it waits for a CPU.
fn await_sleep(admin: &mut Client) {
    for thread in fs::read_dir(format!("/proc/{}/task", info(admin, "process_id"))).unwrap() {
        let path = thread.unwrap().path().join("stat");
        let stat = || fs::read_to_string(&path).unwrap_or_default();
        let is_asleep = |_| {
            std::thread::sleep(Duration::from_millis(1));
            stat().contains(") S ")
        };
        if stat().contains("(data-") {
            eventually("the core sleeps", || (0..20).all(is_asleep));
        }
    }
}

fn await_no_clients(admin: &mut Client) {
    eventually("all clients are released", || {
        info(admin, "connected_clients") == 1 && info(admin, "connected_slaves") == 0
    });
}

#[test]
fn idle_and_blocked_clients_are_released() {
    let idle = [
        "",
        "*2\r\n$3\r\nGET",
        "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$900000\r\nx",
        "WATCH a b\r\nMULTI\r\nSET a 1\r\n",
        "SUBSCRIBE news\r\n",
        "MONITOR\r\n",
        "HELLO 3\r\nCLIENT TRACKING ON\r\nGET a\r\n",
        "PSYNC ? -1\r\n",
    ];
    let blocked = ["BLPOP a 0\r\n", "BLPOP a b c 0\r\n", "XREAD BLOCK 0 STREAMS s $\r\n", "WAIT 9 0\r\n"];
    on_each_setup(|setup| {
        let node = Node::start(setup);
        let mut admin = node.connect();
        let inputs = idle.into_iter().chain(blocked).map(Vec::from).chain(blocked.map(flooded));
        let clients = Vec::from_iter(inputs.map(|input| connect_and_send(&node, &input)));
        eventually("the clients block", || info(&mut admin, "blocked_clients") == 6 * blocked.len() as u64);
        await_sleep(&mut admin);
        let _half_closed = Vec::from_iter(clients.into_iter().map(disconnect));
        await_no_clients(&mut admin);
        await_sleep(&mut admin);
        assert_eq!([admin.run("RPUSH a job").int(), admin.run("LLEN a").int()], [1, 1]);
    });
}

#[test]
fn clients_with_pending_replies_get_them_after_a_half_close() {
    on_each_setup(|setup| {
        let node = Node::start(setup);
        let mut admin = node.connect();
        admin.run(&format!("SETRANGE big {} x", 16 * MIB - 1));
        admin.run("CLIENT PAUSE 1000000 WRITE");
        let big = "$16777216\r\n\r\n".len() + 16 * MIB;
        let states = [
            (Vec::from("GET big\r\n"), big),
            (Vec::from("GET big\r\nQUIT\r\n"), big + 5),
            // As in Valkey, paused commands are dropped.
            (Vec::from("GET big\r\nSET a 1\r\n"), big),
            (flooded("SET a 1\r\n"), 0),
        ];
        let clients = states.map(|(input, length)| (connect_and_send(&node, &input), length));
        await_sleep(&mut admin);
        let half_closed = clients.map(|(streams, length)| (disconnect(streams), length));
        await_sleep(&mut admin);
        for (mut stream, length) in half_closed {
            assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap(), length);
        }
        await_no_clients(&mut admin);
    });
}
