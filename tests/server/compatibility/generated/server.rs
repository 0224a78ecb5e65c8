//! Runs one step on one server, and reads its data back.

use super::call::Call;
use super::grammar::Args;
use super::normalize;
use super::samples::{PAYLOAD, PORT};
use super::value::Value;
use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

/// How a command reaches the server.
#[derive(Clone, Debug)]
pub enum Mode {
    Direct,
    Multi,
    Script,
    /// Sent directly. If the command blocks, another client runs these calls and then unblocks it.
    Blocked(Vec<Call>),
}

impl Mode {
    pub fn wakers(&self) -> &[Call] {
        if let Mode::Blocked(wakers) = self { wakers } else { &[] }
    }
}

/// The contents of keys, by database and name.
pub type Data = BTreeMap<(usize, String), Value>;

/// The port of a mock server that replies `+OK` to every command. It is the target of MIGRATE, REPLICAOF and CLUSTER MEET.
static SINK: LazyLock<u16> = LazyLock::new(|| {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut peer = Client::over(stream);
            std::thread::spawn(move || while peer.try_reply().and_then(|_| peer.try_send(b"+OK\r\n")).is_ok() {});
        }
    });
    port
});

/// Encodes a command, with its placeholders replaced.
pub fn request<A: AsRef<str>>(args: &[A]) -> Vec<u8> {
    let expand = |arg: &A| match arg.as_ref() {
        // The DUMP payload of the string "10", in RDB version 9.
        PAYLOAD => b"\x00\xc0\n\t\x00\xbem\x06\x89Z(\x00\n".to_vec(),
        PORT => SINK.to_string().into_bytes(),
        arg => arg.as_bytes().to_vec(),
    };
    encode(&args.iter().map(expand).collect::<Vec<_>>())
}

pub fn pipeline<A: AsRef<str>>(client: &mut Client, commands: &[Vec<A>]) -> Vec<Value> {
    client.send(&commands.iter().flat_map(|args| request(args)).collect::<Vec<u8>>());
    commands.iter().map(|_| Value::parse(&client.reply())).collect()
}

pub fn ask<A: AsRef<str>>(client: &mut Client, args: &[A]) -> Value {
    client.send(&request(args));
    Value::parse(&client.reply())
}

pub struct Server {
    pub node: Node,
    /// A RESP2 and a RESP3 connection for the generated commands.
    clients: [Client; 2],
    /// One direct connection per database of `node`, for setup, inspection and unblocking.
    databases: Vec<Client>,
}

impl Server {
    /// Connects to `node`. Generated commands go to `port`, which may belong to a proxy in front of `node`.
    pub fn new(node: Node, port: u16, databases: usize) -> Server {
        let connect = |port, first: String| {
            let mut client = Client::connect(port);
            assert!(!client.run(&first).starts_with(b"-"), "{first}");
            client
        };
        let clients = [2, 3].map(|version| connect(port, format!("HELLO {version}")));
        let databases = (0..databases).map(|db| connect(node.port(), format!("SELECT {db}"))).collect();
        Server { node, clients, databases }
    }

    pub fn control(&mut self) -> &mut Client {
        &mut self.databases[0]
    }

    /// Returns the normalized reply to `call`, whose keys are `keys`.
    pub fn run(&mut self, call: &Call, mode: &Mode, resp3: bool, keys: &[String]) -> Value {
        let client = &mut self.clients[usize::from(resp3)];
        let reply = match mode {
            Mode::Multi => {
                let replies = pipeline(client, &[vec!["MULTI".into()], call.args.clone(), vec!["EXEC".into()]]);
                let rejection = Some(&replies[1]).filter(|queued| queued.is_error());
                rejection.or(replies[2].items().first()).unwrap_or(&replies[2]).clone()
            }
            Mode::Script => {
                let script = format!("redis.setresp({}) return redis.pcall(unpack(ARGV))", 2 + u8::from(resp3));
                normalize::from_lua(ask(
                    client,
                    &[&["EVAL".into(), script, keys.len().to_string()], keys, &call.args].concat(),
                ))
            }
            Mode::Blocked(wakers) if call.may_stay_blocked() => self.block(call, wakers, resp3),
            Mode::Direct if call.may_stay_blocked() => self.block(call, &[], resp3),
            Mode::Direct | Mode::Blocked(_) => ask(client, &call.args),
        };
        normalize::reply(call, reply)
    }

    fn block(&mut self, call: &Call, wakers: &[Call], resp3: bool) -> Value {
        let (client, control) = (&mut self.clients[usize::from(resp3)], &mut self.databases[0]);
        client.send(&request(&call.args));
        let mut blocked = None;
        eventually("the command replies or blocks", || {
            client.is_readable_within(Duration::from_millis(1)) || {
                blocked = blocked_client(control);
                blocked.is_some()
            }
        });
        let Some(id) = blocked else { return Value::parse(&client.reply()) };
        wakers.iter().for_each(|waker| _ = ask(control, &waker.args));
        control.run(&format!("CLIENT UNBLOCK {id}"));
        Value::List('?', vec![Value::note("blocked"), Value::parse(&client.reply())])
    }

    pub fn all_keys(&mut self) -> BTreeSet<String> {
        self.databases.iter_mut().flat_map(|client| ask(client, &["KEYS", "*"]).texts().collect::<Args>()).collect()
    }

    /// Reads the type, TTLs and contents of those `keys` that exist.
    pub fn data(&mut self, keys: &BTreeSet<String>) -> Data {
        let mut data = Data::new();
        for (db, client) in self.databases.iter_mut().enumerate() {
            data.extend(contents(client, keys).map(|(key, value)| ((db, key.clone()), value)));
        }
        data
    }
}

fn blocked_client(control: &mut Client) -> Option<String> {
    let list = control.run("CLIENT LIST").text();
    let line = list.lines().find(|line| line.contains(" flags=b "))?;
    Some(line.strip_prefix("id=")?.split(' ').next()?.to_owned())
}

/// Reads the contents, TTLs and type of those `keys` that exist.
pub fn contents<'k>(client: &mut Client, keys: &'k BTreeSet<String>) -> impl Iterator<Item = (&'k String, Value)> {
    let types = pipeline(client, &Vec::from_iter(keys.iter().map(|key| vec!["TYPE", key])));
    let keys = Vec::from_iter(keys.iter().zip(types).filter(|(_, kind)| kind.text() != "none"));
    let reads = keys.iter().flat_map(|(key, kind)| [reader(key, kind).0, vec!["PEXPIRETIME", key], vec!["PTTL", key]]);
    let mut replies = pipeline(client, &Vec::from_iter(reads)).into_iter();
    keys.into_iter().map(move |(key, kind)| (key, complete(client, key, kind, replies.by_ref().take(3).collect())))
}

/// Returns the command that reads a key, and the function that normalizes its reply.
fn reader<'k>(key: &'k str, kind: &Value) -> (Vec<&'k str>, fn(&mut Value)) {
    match kind.text() {
        "string" => (vec!["GET", key], |_| {}),
        "list" => (vec!["LRANGE", key, "0", "-1"], |_| {}),
        "set" => (vec!["SMEMBERS", key], |members| members.sort(1)),
        "hash" => (vec!["HGETALL", key], |pairs| pairs.sort(2)),
        "zset" => (vec!["ZRANGE", key, "0", "-1", "WITHSCORES"], normalize::doubles),
        "stream" => (vec!["XINFO", "STREAM", key, "FULL", "COUNT", "0"], normalize::xinfo),
        _ => panic!("TYPE {key}: {kind:?}"),
    }
}

/// Normalizes the replies about a key, and adds its field TTLs.
fn complete(client: &mut Client, key: &str, kind: Value, mut parts: Vec<Value>) -> Value {
    reader(key, &kind).1(&mut parts[0]);
    let ttl: i64 = parts.remove(2).text().parse().expect("a TTL");
    if parts[1].is_error() {
        // Redis 6.2 lacks PEXPIRETIME.
        let now = UNIX_EPOCH.elapsed().expect("a time").as_millis() as i64;
        parts[1] = Value::Scalar(':', if ttl < 0 { ttl } else { now + ttl }.to_string());
    }
    if kind.text() == "hash" {
        let fields: Vec<&str> = parts[0].pairs().map(|(field, _)| field).collect();
        let ttls = ask(client, &[&["HPEXPIRETIME", key, "FIELDS", &fields.len().to_string()], &fields[..]].concat());
        // Record field TTLs only if there are any, so that a hash without them also matches Redis 7.0, which lacks HPEXPIRETIME.
        parts.extend(Some(ttls).filter(|ttls| ttls.texts().any(|ttl| ttl != "-1")));
    }
    parts[1..].iter_mut().for_each(normalize::milliseconds);
    parts.push(kind);
    Value::List('?', parts)
}

/// Returns the keys on which two servers disagree.
pub fn differing<'a>(one: &'a Data, other: &'a Data) -> BTreeSet<&'a (usize, String)> {
    let differs = |key: &&_| one.get(*key).zip(other.get(*key)).is_none_or(|(a, b)| !a.matches(b));
    one.keys().chain(other.keys()).filter(differs).collect()
}
