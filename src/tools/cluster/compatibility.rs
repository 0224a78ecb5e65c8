//! Checks whether a node can take over another node's keys and clients.

use super::capacity::{copy_shortfall, data_size};
use super::formats::{check_snapshots, check_values};
use super::member::{Info, Member, keyed};
use super::{Result, name};
use crate::data::types::value::Kind;
use crate::node::simple_client::Reply;
use crate::tools::progress::{Progress, print};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// The oldest version of Redis with which replication and the cluster bus are tested.
const OLDEST_SOURCE: (u32, u32) = (6, 2);

pub const OTHER_PASSWORD: &str = "has another password";

static SETTINGS_ARE_DECLARED: OnceLock<()> = OnceLock::new();

/// States that this process rolls out settings that the operator has declared. Nodes then differ on purpose in how clients connect.
/// If that kept a new node out of the cluster, the rollout that removes the difference would wait for that node forever.
pub fn accept_declared_settings() {
    SETTINGS_ARE_DECLARED.get_or_init(|| ());
}

/// The ACL rules of each enabled user.
pub type Users = BTreeMap<String, BTreeSet<String>>;

/// Returns whether coreslot supports a type, given its name in a TYPE reply.
pub fn is_supported(kind: &str) -> bool {
    kind == "none" || Kind::ALL.iter().any(|known| known.name() == kind)
}

/// Returns the database, name and type of a key that coreslot cannot hold.
pub fn find_unsupported(node: &Member, only_db: Option<u32>) -> Result<Option<(u32, Vec<u8>, String)>> {
    let (info, mut count, mut progress, mut found) = (node.info()?, 0, Progress::start(), None);
    for (db, _) in info.databases().filter(|(db, _)| !info.is_coreslot() && only_db.is_none_or(|only| only == *db)) {
        let result = node.scan(db, |keys| {
            let kinds = node.pipeline_in(db, &Vec::from_iter(keys.iter().map(|key| keyed("TYPE", key, ""))))?;
            count += keys.len();
            progress.report(&format!("checked the types of {count} keys on {node}"));
            let Some((key, kind)) = keys.iter().zip(kinds).find(|(_, kind)| !is_supported(&kind.text())) else {
                return Ok(());
            };
            found = matches!(kind, Reply::Text(_)).then(|| (db, key.to_vec(), kind.text()));
            Err(format!("TYPE failed on {node}: {kind:?}"))
        });
        if found.is_some() {
            break;
        }
        result?;
    }
    Ok(found)
}

/// Returns the problems that would keep `new` from replicating `old`, or from replacing it in a failover.
pub fn replica_problems(old: &Member, new: &Member) -> Result<Vec<String>> {
    check_snapshots(old, new)?;
    check_values(old, new, |_| true)?;
    let (mut problems, old_info, info) = (serving_problems(old, new)?, old.info()?, new.info()?);
    let has_data = info.text("master_link_status") == "up" && new.myself()?.primary.as_ref() == Some(&old.id);
    let more = if has_data { 0 } else { data_size(&old_info) as i64 - data_size(&info) as i64 };
    problems.extend(copy_shortfall(&old_info, new, &info, more));
    problems.extend(login_problem(old, new));
    problems.extend(version_problem(old, &old_info).filter(|_| info.is_coreslot()));
    Ok(problems)
}

/// Returns an error message if `node` is too old to be a source of data.
pub fn version_problem(node: &Member, info: &Info) -> Option<String> {
    let (major, minor) = info.version();
    ((major, minor) < OLDEST_SOURCE)
        .then(|| format!("{node} runs Redis {major}.{minor}, which is not supported: upgrade it to 6.2 or later"))
}

/// Returns an error message if `primary` requires a password and `replica` has no `masterauth`.
pub fn login_problem(primary: &Member, replica: &Member) -> Option<String> {
    let accepts_certificates = primary.setting("tls-auth-clients-user").is_some_and(|field| field != "off");
    (replica.setting("masterauth")?.is_empty() && !needs_no_password(&users(primary).ok()?) && !accepts_certificates)
        .then(|| format!("{replica} cannot authenticate to {primary}: set its masterauth"))
}

/// Returns the reasons why `new` could not serve the clients of `old`. Fails if `new` could not hold the keys of `old`.
pub fn serving_problems(old: &Member, new: &Member) -> Result<Vec<String>> {
    let (old_info, new_info, mut problems) = (old.info()?, new.info()?, Vec::new());
    if let Some((db, _)) = old_info.databases().max() {
        new.pipeline_in(db, &[]).map_err(|error| format!("{old} uses database {db}, but {error}"))?;
    }
    if new_info.is_coreslot() && new.setting("rdb-skip-unsupported-keys").as_deref() != Some("yes") {
        match find_unsupported(old, None) {
            Ok(None) => {}
            Ok(Some((db, key, kind))) => {
                let (key, remedy) = (key.escape_ascii(), "delete such keys, or set rdb-skip-unsupported-keys yes");
                return Err(format!(
                    "{new} cannot load key \"{key}\" in database {db} of {old}, of type {kind}: {remedy}"
                ));
            }
            Err(error) => print(format!("warning: the types of the keys were not checked: {error}")),
        }
    }
    for (name, default) in [("ack-policy", "memory"), ("read-policy", "local")] {
        if !new_info.is_coreslot() && old.setting(name).is_some_and(|policy| policy != default) {
            problems.push(format!("{old} would reject commands once {new} joins: set its {name} to {default}"));
        }
    }
    if let Some((ours, theirs)) = name::of(old).zip(name::of(new)).filter(|(ours, theirs)| ours != theirs) {
        problems.push(format!("{new} belongs to the cluster {theirs}, not to {ours}: change its cluster-name"));
    }
    if SETTINGS_ARE_DECLARED.get().is_none() {
        problems.extend(connection_problems(old, new));
    }
    problems.extend(user_problems(old, new)?);
    Ok(problems)
}

/// Returns the settings of `new` that would keep clients of `old` from connecting.
fn connection_problems(old: &Member, new: &Member) -> Vec<String> {
    let is_open = |node: &Member, name| node.setting(name).is_some_and(|port| port != "0");
    let mut problems = Vec::new();
    for name in ["port", "tls-port", "proxy-port"] {
        if is_open(old, name) && !is_open(new, name) && new.setting("port").is_some() {
            problems.push(format!("{old} has a {name}, but {new} has none: set it"));
        }
    }
    if is_open(old, "tls-port") && is_set(new, "tls-auth-clients") && !is_set(old, "tls-auth-clients") {
        problems.push(format!("{new} requires client certificates, but {old} does not: change its tls-auth-clients"));
    }
    problems
}

fn is_set(node: &Member, name: &str) -> bool {
    node.setting(name).as_deref() == Some("yes")
}

/// Returns the reasons why the ACL users of `old` could not work on `new`.
pub fn user_problems(old: &Member, new: &Member) -> Result<Vec<String>> {
    let (old_info, new_info, mut problems) = (old.info()?, new.info()?, Vec::new());
    match users(old).and_then(|own| Ok((own, users(new)?))) {
        Err(error) => print(format!("warning: the users were not compared: {error}")),
        Ok((old_users, new_users)) => {
            let is_protected = |node, users| needs_no_password(users) && is_set(node, "protected-mode");
            if is_protected(new, &new_users) && !is_protected(old, &old_users) {
                problems.push(format!("{new} would reject remote clients: set a password, or protected-mode no"));
            }
            let is_same_server =
                ["coreslot_version", "redis_version"].iter().all(|it| old_info.text(it) == new_info.text(it));
            for (name, rules) in &old_users {
                let Some((loss, is_certain)) = lost_access(rules, new_users.get(name)) else { continue };
                let problem = format!("user {name} of {old} {loss} on {new}: copy it from ACL LIST with ACL SETUSER");
                if is_certain || is_same_server { problems.push(problem) } else { print(format!("warning: {problem}")) }
            }
        }
    }
    Ok(problems)
}

pub fn users(node: &Member) -> Result<Users> {
    let parse = |line: &Reply| {
        let line = line.text();
        let mut tokens = line.split(' ').skip(1).map(String::from);
        Some((tokens.next()?, BTreeSet::from_iter(tokens))).filter(|(_, rules)| rules.contains("on"))
    };
    Ok(node.call("ACL LIST")?.list().iter().filter_map(parse).collect())
}

/// Returns whether the default user is enabled and has `nopass`.
pub fn needs_no_password(users: &Users) -> bool {
    users.get("default").is_some_and(|rules| rules.contains("nopass"))
}

/// Returns a description of the access that a user would lose under the `new` rules, and whether the loss is certain. A loss of
/// command permissions is uncertain, because servers format those rules differently.
pub fn lost_access(old: &BTreeSet<String>, new: Option<&BTreeSet<String>>) -> Option<(&'static str, bool)> {
    let Some(new) = new else { return Some(("is missing or disabled", true)) };
    let loses =
        |starts: &[char], all: &str| !new.contains(all) && old.difference(new).any(|rule| rule.starts_with(starts));
    if loses(&['#'], "nopass") || old.contains("nopass") != new.contains("nopass") {
        Some((OTHER_PASSWORD, true))
    } else if loses(&['~', '%'], "~*") || loses(&['&'], "&*") {
        Some(("lacks keys or channels", true))
    } else {
        (loses(&['+', '('], "+@all") || new.difference(old).any(|rule| rule.starts_with('-')))
            .then_some(("has other command permissions", false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_may_gain_access_but_not_lose_any() {
        let rules = |text: &str| text.split(' ').map(String::from).collect();
        let lacks = |new| lost_access(&rules("#1 ~a:* -@all +get"), Some(&rules(new))).map(|(loss, _)| loss);
        assert_eq!(["#1 ~a:* -@all +get", "#1 #2 ~* +@all"].map(lacks), [None; 2]);
        assert_eq!(["#2 ~* +@all", "nopass ~* +@all"].map(lacks), [Some("has another password"); 2]);
        assert_eq!(lacks("#1 ~b:* +@all"), Some("lacks keys or channels"));
        assert_eq!(["#1 ~* -@all +set", "#1 ~* +@all -get"].map(lacks), [Some("has other command permissions"); 2]);
    }
}
