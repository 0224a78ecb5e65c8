//! TLS clients are served like plaintext clients, and the TLS port accepts only TLS.

use crate::common::client::{Client, Raw, encode};
use crate::common::secure::Certificates;
use crate::common::{Node, eventually};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

#[test]
pub fn every_core_serves_tls_and_plaintext() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--data-cores", "3"]);
    for number in 0..6 {
        let mut client = files.connect(node.tls_port());
        assert_eq!(client.run(&format!("SET key:{number} {number}")), "+OK\r\n");
        assert_eq!(node.connect().run(&format!("GET key:{number}")).strings(), [number.to_string()]);
        let info = client.run("CLIENT INFO");
        assert!(info.contains(&format!("laddr=127.0.0.1:{} ", node.tls_port())), "{info:?}");
    }
}

#[test]
fn redis_cli_connects_to_tls_only_node() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &[]);
    assert_eq!(files.connect(node.tls_port()).run("CONFIG SET port 0"), "+OK\r\n");
    assert!(TcpStream::connect(("127.0.0.1", node.port())).is_err());
    let cli = |args: &[&str]| {
        let tls_args =
            ["--tls", "--cacert", &files.path("ca.crt"), "--cert", &files.path("client.crt")].map(str::to_owned);
        let port = node.tls_port().to_string();
        let output = Command::new("redis-cli")
            .args(tls_args)
            .args(["--key", &files.path("client.key"), "-p", &port])
            .args(args)
            .output()
            .expect("redis-cli is installed");
        assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    assert_eq!(cli(&["SET", "a", "b"]), "OK\n");
    assert_eq!(cli(&["GET", "a"]), "b\n");
    assert!(cli(&["INFO", "server"]).contains(&format!("tcp_port:{}\r", node.tls_port())));
}

#[test]
fn values_of_100_mb_round_trip() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--data-cores", "2"]);
    let value: Vec<u8> = (0..100 << 20).map(|at: u32| (at ^ at >> 8) as u8).collect();
    let mut client = files.connect(node.tls_port());
    for key in ["here", "there", "elsewhere"] {
        assert_eq!(client.call(&[b"SET", key.as_bytes(), &value]), "+OK\r\n");
        let reply = client.run(&format!("GET {key}"));
        assert!(reply.strip_prefix(b"$104857600\r\n").is_some_and(|rest| rest.starts_with(&value)), "{reply:?}");
        assert_eq!(client.run(&format!("DEL {key}")), ":1\r\n");
    }
}

#[test]
pub fn tls_pipeline_stays_ordered_under_backpressure() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--data-cores", "2"]);
    let text = "x".repeat(1000);
    let mut stream = files.handshake(node.tls_port(), Some("client")).expect("a connection");
    let commands: Vec<u8> = (0..20_000).flat_map(|number| encode(&["ECHO", &format!("{number}:{text}")])).collect();
    // The data exceeds both socket buffers, so backpressure applies in both directions.
    let mut rest = &commands[..];
    stream.get_ref().set_nonblocking(true).expect("a socket");
    let mut replies = Vec::new();
    while !rest.is_empty() {
        match stream.write(rest) {
            Ok(count) => rest = &rest[count..],
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                let mut chunk = [0; 100_000];
                if let Ok(count) = stream.read(&mut chunk) {
                    replies.extend_from_slice(&chunk[..count]);
                }
            }
            Err(error) => panic!("{error}"),
        }
    }
    stream.get_ref().set_nonblocking(false).expect("a socket");
    let wanted: Vec<u8> = (0..20_000)
        .flat_map(|number| {
            let text = format!("{number}:{text}");
            format!("${}\r\n{text}\r\n", text.len()).into_bytes()
        })
        .collect();
    let mut last = vec![0; wanted.len() - replies.len()];
    stream.read_exact(&mut last).expect("the other replies");
    replies.extend(last);
    assert!(replies == wanted);
}

#[test]
fn fragmented_records_are_reassembled() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &[]);
    let (port, relay) = (node.tls_port(), std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
    let relay_port = relay.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        let (mut client, _) = relay.accept().expect("the client");
        let mut server = TcpStream::connect(("127.0.0.1", port)).expect("the node");
        server.set_nodelay(true).expect("a socket");
        let (mut back, mut to) = (server.try_clone().expect("a handle"), client.try_clone().expect("a handle"));
        std::thread::spawn(move || std::io::copy(&mut back, &mut to));
        let mut byte = [0];
        while client.read_exact(&mut byte).is_ok() && server.write_all(&byte).is_ok() {}
    });
    let mut client = files.connect(relay_port);
    assert_eq!(client.run(&format!("SET a {}", "b".repeat(3000))), "+OK\r\n");
    assert_eq!(client.run("STRLEN a").int(), 3000);
}

#[test]
fn plaintext_on_tls_port_is_rejected() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &[]);
    let mut other = files.connect(node.tls_port());
    let mut client = Client::connect(node.tls_port());
    client.send(b"PING\r\n");
    assert_eq!(client.read_to_end(), "");
    eventually("the error is logged", || {
        node.log().contains("Error accepting a client connection: error:0A00010B:SSL")
    });
    assert_eq!(other.run("PING"), "+PONG\r\n");
    assert_eq!(node.connect().run("PING"), "+PONG\r\n");
}

#[test]
fn tls_auth_clients_controls_certificate_checks() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &[]);
    let ping = |name: Option<&str>| -> Result<Raw, std::io::Error> {
        Client::over_tls(files.handshake(node.tls_port(), name)?).try_call(&["PING"])
    };
    let set = |value: &str| assert_eq!(node.connect().run(&format!("CONFIG SET tls-auth-clients {value}")), "+OK\r\n");
    assert!(ping(None).is_err() && ping(Some("stranger")).is_err() && ping(Some("client")).is_ok());
    set("optional");
    assert!(ping(None).is_ok() && ping(Some("stranger")).is_err());
    set("no");
    assert!(ping(None).is_ok() && ping(Some("stranger")).is_ok());
}

#[test]
fn config_set_reloads_only_valid_certificates() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &[]);
    let mut client = files.connect(node.tls_port());
    let refusal = "-ERR CONFIG SET failed (possibly related to argument 'tls-cert-file') - Unable to update TLS \
                   configuration. Check server logs.\r\n";
    assert_eq!(client.run("CONFIG SET tls-cert-file /nowhere"), refusal);
    assert!(node.log().contains("Failed to load certificate: /nowhere: "), "{}", node.log());
    assert_eq!(client.run("CONFIG GET tls-cert-file").strings(), ["tls-cert-file".to_owned(), files.path("node.crt")]);
    assert_eq!(files.connect(node.tls_port()).run("PING"), "+PONG\r\n");
    let (cert, key) = (files.path("stranger.crt"), files.path("stranger.key"));
    assert_eq!(client.run(&format!("CONFIG SET tls-cert-file {cert} tls-key-file {key}")), "+OK\r\n");
    assert!(
        files.handshake(node.tls_port(), Some("client")).is_err(),
        "the node now presents the untrusted certificate"
    );
    // A certificate file is reloaded even if its path is unchanged.
    for kind in ["crt", "key"] {
        let path = |name: &str| files.path(&format!("{name}.{kind}"));
        std::fs::copy(path("node"), path("stranger")).expect("a copy");
    }
    assert_eq!(client.run(&format!("CONFIG SET tls-cert-file {cert}")), "+OK\r\n");
    assert_eq!(files.connect(node.tls_port()).run("PING"), "+PONG\r\n");
}

#[test]
fn config_set_opens_and_changes_tls_port() {
    let files = Certificates::make();
    let node = Node::start(&[]);
    let mut client = node.connect();
    let (first, second) = (node.spare_port(0), node.spare_port(1));
    assert!(client.run(&format!("CONFIG SET tls-port {first}")).starts_with(b"-ERR CONFIG SET failed"));
    assert!(node.log().contains("No tls-cert-file configured!"));
    let directives = files.directives("node").join(" ").replace("--", "");
    assert_eq!(client.run(&format!("CONFIG SET {directives} tls-port {first}")), "+OK\r\n");
    let mut early = files.connect(first);
    assert_eq!(client.run(&format!("CONFIG SET tls-port {second}")), "+OK\r\n");
    assert!(files.handshake(first, Some("client")).is_err());
    assert_eq!(files.connect(second).run("PING"), "+PONG\r\n");
    assert_eq!(early.run("PING"), "+PONG\r\n");
}

#[test]
pub fn tls_close_notify_is_answered_after_all_replies() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &[]);
    let mut client = files.connect(node.tls_port());
    client.send(b"PING\r\nPING\r\n");
    client.half_close();
    // This read would fail if the server closed the connection without sending close_notify.
    assert_eq!(client.read_to_end(), "+PONG\r\n+PONG\r\n");
    let mut client = files.connect(node.tls_port());
    assert_eq!(client.run("QUIT"), "+OK\r\n");
    assert_eq!(client.read_to_end(), "");
}

#[test]
fn session_resumption_follows_tls_session_caching() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--tls-auth-clients", "no"]);
    let resumed = || {
        let address = format!("127.0.0.1:{}", node.tls_port());
        let mut client = Command::new("openssl");
        // With `-reconnect`, the client connects six times in total.
        client.args(["s_client", "-reconnect", "-tls1_2", "-connect", &address]).stdin(Stdio::null());
        let output = client.output().expect("openssl is installed");
        let lines = String::from_utf8_lossy(&output.stdout).into_owned();
        let count = |prefix: &str| lines.lines().filter(|line| line.starts_with(prefix)).count();
        (count("New, TLSv1.2"), count("Reused, TLSv1.2"))
    };
    assert_eq!(resumed(), (1, 5));
    assert_eq!(node.connect().run("CONFIG SET tls-session-caching no"), "+OK\r\n");
    assert_eq!(resumed(), (6, 0));
}

#[test]
fn a_node_without_a_certificate_does_not_start_with_a_tls_port() {
    let (status, log) = Node::refused(&["--tls-port", "1"]);
    assert!(!status.success() && log.contains("Failed to configure TLS: No tls-cert-file configured!"), "{log}");
}
