//! Collects the reports of a cluster's nodes with read-only commands, on a bounded number of threads.

use super::report::{Contact, Node, Report};
use crate::simple_client::{Reply, SimpleClient};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Mutex;

/// The maximum number of nodes queried concurrently.
const WORKERS: usize = 64;
/// The maximum number of connections kept open between surveys.
const MAX_IDLE: usize = 256;
/// The maximum number of nodes that one survey tries in order to obtain the cluster's node list.
const MAX_SOURCES: usize = 4;
const TIMED_OUT: &str = "timed out";

/// A function that opens an authenticated connection to an address. The connection must have a timeout for each command.
pub type Connect = Box<dyn Fn(&str) -> Result<SimpleClient, String> + Sync>;

/// How much a survey collects.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// INFO, CLUSTER INFO and CLUSTER NODES.
    State,
    /// Also CONFIG GET, ACL LIST and FUNCTION LIST.
    Configuration,
}

/// Surveys one cluster, or a standalone node, any number of times.
pub struct Surveyor {
    seed: String,
    /// The node that last provided the list of nodes.
    source: String,
    connect: Connect,
    idle: BTreeMap<String, SimpleClient>,
}

/// The result of successfully querying one node.
struct Visit {
    client: SimpleClient,
    report: Report,
    /// The reply to CLUSTER NODES.
    view: String,
}

impl Surveyor {
    /// Prepares to survey the cluster of the node at `seed`.
    pub fn new(seed: String, connect: Connect) -> Surveyor {
        Surveyor { source: seed.clone(), seed, connect, idle: BTreeMap::new() }
    }

    /// Returns all nodes, each with its report or the reason why it has none.
    ///
    /// # Errors
    /// When no known node answers.
    pub fn survey(&mut self, depth: Depth) -> Result<Vec<Node>, String> {
        let Visit { client, report, view } = self.visit_source(depth)?;
        let mut nodes = Node::parse_all(&view, &self.source);
        let contact = Contact::Answered(Box::new(report));
        match nodes.iter_mut().find(|node| node.is("myself")) {
            Some(source) => source.contact = contact,
            None => nodes = vec![Node { address: self.source.clone(), contact, ..Node::default() }],
        }
        let mut previous = std::mem::take(&mut self.idle);
        let pending = nodes.iter_mut().filter(|node| node.report().is_none() && node.address != node.id);
        let jobs = Vec::from_iter(pending.map(|node| (previous.remove(&node.address), node)));
        let (workers, jobs, connect) = (jobs.len().min(WORKERS), Mutex::new(jobs), &self.connect);
        let idle = Mutex::new(&mut self.idle);
        let next = || jobs.lock().ok()?.pop();
        let work = || {
            while let Some((client, node)) = next() {
                if let Some(client) = visit_peer(connect, node, client, depth)
                    && let Ok(mut idle) = idle.lock()
                    && idle.len() < MAX_IDLE
                {
                    idle.insert(node.address.clone(), client);
                }
            }
        };
        std::thread::scope(|scope| (0..workers).for_each(|_| _ = scope.spawn(work)));
        self.idle.insert(self.source.clone(), client);
        Ok(nodes)
    }

    /// Runs `query` on the connection to `node` that the last survey left open. Returns `None` if there is no connection or the
    /// query fails. A failure closes the connection.
    pub fn query<T>(&mut self, node: &Node, query: impl FnOnce(&mut SimpleClient) -> io::Result<T>) -> Option<T> {
        let (address, mut client) =
            self.idle.remove_entry(if node.is("myself") { &self.source } else { &node.address })?;
        let result = query(&mut client).ok()?;
        self.idle.insert(address, client);
        Some(result)
    }

    fn visit_source(&mut self, depth: Depth) -> Result<Visit, String> {
        let others = [&self.seed].into_iter().chain(self.idle.keys().filter(|address| **address != self.seed));
        let sources = [&self.source].into_iter().chain(others.filter(|address| **address != self.source));
        let mut first_error = None;
        for address in Vec::from_iter(sources.take(MAX_SOURCES).cloned()) {
            match visit(&self.connect, &address, self.idle.remove(&address), depth) {
                Ok(visit) => {
                    self.source = address;
                    return Ok(visit);
                }
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        Err(first_error.unwrap_or_default())
    }
}

/// Queries `node` and stores the result in `node.contact`. Returns the connection if it can be reused.
fn visit_peer(connect: &Connect, node: &mut Node, client: Option<SimpleClient>, depth: Depth) -> Option<SimpleClient> {
    let is_other = |report: &Report| !report.has_bus() || report.id.as_ref().is_some_and(|id| *id != node.id);
    let (contact, client) = match visit(connect, &node.address, client, depth) {
        Ok(visit) if is_other(&visit.report) => (Contact::Failed("another node has this address".into()), None),
        Ok(visit) => (Contact::Answered(Box::new(visit.report)), Some(visit.client)),
        // Remove the advice to check the connection options from the error. The same options worked for the first node, so the
        // advice would mislead.
        Err(error) if error.starts_with(TIMED_OUT) => (Contact::Failed(TIMED_OUT.into()), None),
        Err(error) => (Contact::Failed(error), None),
    };
    node.contact = contact;
    client
}

fn visit(connect: &Connect, address: &str, client: Option<SimpleClient>, depth: Depth) -> Result<Visit, String> {
    let client = client.map_or_else(|| connect(address), Ok);
    let visit = client.and_then(|client| {
        collect(client, depth).map_err(|error| match error.kind() {
            ErrorKind::InvalidData => "the connection closed, or the reply is invalid".into(),
            _ => error.to_string(),
        })
    });
    visit.map_err(|error| {
        let reason = error.split_once(&format!("{address}: ")).map_or(error.as_str(), |(_, reason)| reason);
        reason.replace(&io::Error::from_raw_os_error(libc::EAGAIN).to_string(), TIMED_OUT)
    })
}

fn collect(mut client: SimpleClient, depth: Depth) -> io::Result<Visit> {
    let (mut report, mut view, mut refused) = (Report::default(), String::new(), Vec::new());
    match client.ask(&[b"INFO"])? {
        Reply::Error(error) => return Err(io::Error::other(error)),
        reply => report.add_info(&reply.text()),
    }
    // A refused command is recorded in `refused`, and its error reply is then treated as an empty text or list.
    let mut ask = |command: &'static str, argument: Option<&'static str>| {
        let reply = client.ask(&Vec::from_iter(command.split(' ').chain(argument).map(str::as_bytes)))?;
        refused.extend(matches!(reply, Reply::Error(_)).then_some(command));
        io::Result::Ok(reply)
    };
    if report.is_in_group() {
        // Otherwise, it answers like a standalone server.
        ask("CLIENT ROUTE", Some("direct"))?;
    }
    if report.has_bus() {
        report.add_info(&ask("CLUSTER INFO", None)?.text());
        view = ask("CLUSTER NODES", None)?.text();
    }
    if !view.is_empty() {
        report.add_view(&view);
    }
    if depth == Depth::Configuration {
        for [name, value] in ask("CONFIG GET", Some("*"))?.list().as_chunks::<2>().0 {
            report.add_setting(&name.text(), &value.text());
        }
        ask("ACL LIST", None)?.list().iter().for_each(|line| report.add_user(&line.text()));
        match report.info.text("search_number_of_indexes") {
            "" => {}
            "0" => report.indexes = Some(Vec::new()),
            _ if let Reply::List(names) = ask("FT._LIST", None)? => {
                let mut names = Vec::from_iter(names.iter().map(Reply::text));
                names.sort();
                report.indexes = Some(names);
            }
            _ => {}
        }
        if report.info.text("redis_version").starts_with("6.") {
            report.set_libraries(std::iter::empty());
        } else if report.has_data()
            && let Reply::List(libraries) = ask("FUNCTION LIST", Some("WITHCODE"))?
        {
            report.set_libraries(
                libraries
                    .iter()
                    .filter_map(|it| Some((it.field("library_name")?.text(), it.field("library_code")?.bytes()))),
            );
        }
    }
    Ok(Visit { client, report: Report { refused, ..report }, view })
}
