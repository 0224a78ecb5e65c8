//! Finds what a change of settings or users would break. What is broken already does not count.

use super::model::Model;
use crate::base::ids::DbContext;
use crate::data::acl::User;
use crate::data::command::spec;
use crate::tools::cluster::survey::replicas_needed;
use std::collections::{BTreeMap, BTreeSet};

/// What the tool needs in order to undo a change.
const TOOL: [&str; 10] = [
    "info",
    "cluster nodes",
    "cluster myid",
    "config get a",
    "config set a b",
    "config rewrite",
    "acl list",
    "acl setuser a",
    "acl save",
    "client route a",
];
const REPLICA: [&str; 4] = ["ping", "replconf", "psync a b", "cluster syncslots a"];
const REJECTED_LOGIN: &str = "replication would break, because masterauth would be rejected. Set requirepass and \
    masterauth in one command, or add the new password, set masterauth, and then remove the old one";

/// Returns the problems that `after` has and `before` lacks. `passwords` are those that the tool can try.
/// `is_complete` is whether these are all the nodes.
pub fn new_problems(before: &[Model], after: &[Model], passwords: &[String], is_complete: bool) -> Vec<String> {
    let mut found = BTreeMap::<String, BTreeSet<&str>>::new();
    let logins = BTreeSet::from_iter(before.iter().zip(after).map(|(old, new)| [old, new].map(replica_login)));
    let certified = certificate_users(before);
    for (old, new) in before.iter().zip(after) {
        let mut add = |[known, all]: [Vec<String>; 2]| {
            all.into_iter()
                .filter(|it| !known.contains(it))
                .for_each(|it| _ = found.entry(it).or_default().insert(&new.address));
        };
        add([old, new].map(|node| tool_problems(node, passwords)));
        add([old, new].map(setting_problems));
        let used = [&*old.own_user, Some(old.text("masteruser")).filter(|it| !it.is_empty()).unwrap_or("default")];
        if !is_complete && loses_login(old, new, |name| used.contains(&name)) {
            add([
                Vec::new(),
                vec!["an unreachable node may still need the old password: repair or remove it first".into()],
            ]);
        }
        let [was_named_by, is_named_by] = [old, new].map(|node| node.text("tls-auth-clients-user"));
        if !certified.is_empty() && was_named_by != is_named_by && logins.iter().any(|[_, is]| is.1.is_empty()) {
            add([Vec::new(), vec!["replication would break, because nodes log in by certificate".into()]]);
        }
        let changes_trust = new
            .settings
            .iter()
            .any(|(name, value)| name.starts_with("tls-") && name.contains("cert") && old.text(name) != value);
        if changes_trust && new.text("tls-replication") == "yes" {
            add([
                Vec::new(),
                vec!["replication would break if the certificates do not match: try one replica first".into()],
            ]);
        }
        if new.is_cluster {
            logins.iter().for_each(|[was, is]| {
                add([replica_problems(old, *was, &certified), replica_problems(new, *is, &certified)])
            });
        } else {
            add([old, new]
                .map(|node| replica_problems(node, ("", ""), &certified))
                .map(|all| if old.replicas > Some(0) && !certified.is_empty() { all } else { Vec::new() }));
            add([Vec::new(), Vec::from_iter(standalone_problem(old, new).map(Into::into))]);
        }
    }
    let describe = |(problem, nodes): (String, BTreeSet<&str>)| {
        format!("{}: {problem}", super::report::list(&Vec::from_iter(nodes)))
    };
    found.into_iter().map(describe).collect()
}

/// Returns the user and password with which a node logs in to its primary.
fn replica_login(node: &Model) -> (&str, &str) {
    let password = node.text("masterauth");
    (if password.is_empty() { "" } else { node.text("masteruser") }, password)
}

/// Returns whether a login succeeds. AUTH without a user name fails if no password is needed.
fn accepts(user: &User, is_named: bool, password: &str) -> bool {
    match password {
        "" => user.is_open(),
        _ => user.accepts(password.as_bytes()) && (is_named || !user.is_without_password()),
    }
}

/// Returns the names of the `commands` that a user may not run.
fn denied<'a>(user: &'a User, commands: &'a [&str]) -> impl Iterator<Item = &'static str> + 'a {
    commands.iter().filter_map(|line| {
        let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
        spec::lookup(&args)
            .filter(|spec| user.check(spec, &args, DbContext::default()).is_err())
            .map(spec::Spec::full_name)
    })
}

fn tool_problems(node: &Model, passwords: &[String]) -> Vec<String> {
    let name = &node.own_user;
    let Some(user) = node.users.get(name).filter(|user| user.is_enabled()) else {
        return vec![format!("this tool would be locked out without its user {name}: connect as another user")];
    };
    let mut problems = Vec::from_iter(
        denied(user, &TOOL).map(|it| format!("this tool would be locked out of {it}: connect as another user")),
    );
    if !passwords.iter().any(|password| accepts(user, true, password)) {
        problems.push("this tool would be locked out: add the new password first, and connect with it".into());
    }
    if !node.is_loopback
        && node.text("protected-mode") == "yes"
        && node.users.get("default").is_some_and(User::is_without_password)
    {
        problems.push(
            "protected-mode would lock out remote clients and replicas: keep a password for the default user".into(),
        );
    }
    problems
}

/// Returns the users that nodes without `masterauth` log in as with their certificates. A primary is not logged in anywhere, so
/// every user that needs a certificate and may replicate counts.
fn certificate_users(nodes: &[Model]) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for node in nodes.iter().filter(|node| accepts_certificates(node)) {
        let needs_certificate = |user: &User| user.passwords().len() == 0 && !user.is_without_password();
        let listed = node.users.iter().filter(|(_, user)| needs_certificate(user) && may_replicate(user));
        names.extend(listed.map(|(name, _)| name).chain(&node.replica_users).map(String::as_str));
    }
    names.retain(|name| *name != "default" && nodes.iter().all(|node| node.text("masteruser") != *name));
    names
}

fn accepts_certificates(node: &Model) -> bool {
    !["", "off"].contains(&node.text("tls-auth-clients-user")) && node.text("tls-auth-clients") != "no"
}

fn may_replicate(user: &User) -> bool {
    user.is_enabled() && denied(user, &REPLICA[..3]).next().is_none()
}

fn replica_problems(primary: &Model, (name, password): (&str, &str), certified: &BTreeSet<&str>) -> Vec<String> {
    let permissions = |user: &User| -> Vec<String> {
        denied(user, &REPLICA).map(|it| format!("replication would break: its user needs +{it}")).collect()
    };
    if password.is_empty() && !certified.is_empty() {
        let problems = certified.iter().flat_map(|name| match primary.users.get(*name) {
            Some(user) if user.is_enabled() && accepts_certificates(primary) => permissions(user),
            _ => vec![format!("replication would break, because nodes log in as {name} by certificate")],
        });
        return problems.collect();
    }
    let user = primary.users.get(if name.is_empty() { "default" } else { name });
    user.filter(|user| accepts(user, !name.is_empty(), password)).map_or(vec![REJECTED_LOGIN.into()], permissions)
}

/// Returns whether a selected user that may replicate loses a password, or that permission.
fn loses_login(old: &Model, new: &Model, is_selected: impl Fn(&str) -> bool) -> bool {
    let is_kept = |(name, was): (&String, &User)| {
        new.users.get(name).filter(|user| may_replicate(user)).is_some_and(|is| {
            was.is_without_password() == is.is_without_password()
                && was.passwords().all(|hash| is.passwords().any(|it| it == hash))
        })
    };
    !old.users.iter().filter(|(name, user)| is_selected(name) && may_replicate(user)).all(is_kept)
}

/// Judges a standalone server, whose peers are not read.
fn standalone_problem(old: &Model, new: &Model) -> Option<&'static str> {
    match new.replicas {
        None => (replica_login(old) != replica_login(new))
            .then_some("replication would break, unless the primary accepts this login"),
        Some(0) => None,
        Some(_) => loses_login(old, new, |_| true).then_some("replication would break if a replica uses the old login"),
    }
}

fn setting_problems(node: &Model) -> Vec<String> {
    let needs_more = |value: &str| node.replicas.is_some_and(|count| replicas_needed(value) as u64 > count);
    let is_tiny = |size: &str| size.parse().is_ok_and(|bytes: u64| (1..1 << 20).contains(&bytes));
    let limits = Vec::from_iter(node.text("client-output-buffer-limit").split(' '));
    let of_users = node.users.values().flat_map(User::flags).map(|flag| flag.replace(':', " "));
    let policies = Vec::from_iter(of_users.chain([node.text("ack-policy").into()]));
    let rules = [
        (
            policies.iter().any(|it| it.contains("disk"))
                && node.text("group-witness") != "yes"
                && [node.text("appendonly"), node.text("appendfsync")].contains(&"no"),
            "writes would fail, because an ack-policy needs appendonly and appendfsync",
        ),
        (
            is_tiny(node.text("maxmemory-clients"))
                || limits.chunks(4).flat_map(|class| class.iter().skip(1).take(2)).any(|it| is_tiny(it)),
            "clients or replicas would be disconnected at under 1 MiB: add a unit such as mb",
        ),
        (
            node.number("maxclients") <= node.clients,
            "new clients would be rejected, because maxclients is below their number",
        ),
        (
            node.text("cluster-preferred-endpoint-type") == "hostname"
                && node.text("cluster-announce-hostname").is_empty(),
            "redirects would name no host: set cluster-announce-hostname first",
        ),
        (
            node.is_cluster && node.text("tls-replication") != node.text("tls-cluster"),
            "replication would break unless tls-replication equals tls-cluster",
        ),
        (
            node.number("repl-timeout") <= node.number("repl-ping-replica-period"),
            "replication would break unless repl-timeout exceeds repl-ping-replica-period",
        ),
        (
            node.is_cluster && node.number("cluster-node-timeout") < 500,
            "healthy nodes would be taken for failed: cluster-node-timeout is in milliseconds",
        ),
        (
            needs_more(node.text("min-replicas-to-write")),
            "writes would fail, because min-replicas-to-write exceeds the number of replicas",
        ),
        (policies.iter().any(|it| needs_more(it)), "writes would fail, because ack-policy needs more replicas"),
        (
            (1..node.used_memory / 20 * 19).contains(&node.number("maxmemory")),
            "keys would be evicted or writes rejected, because maxmemory is below used_memory",
        ),
    ];
    rules.into_iter().filter(|(applies, _)| *applies).map(|(_, problem)| problem.into()).collect()
}
