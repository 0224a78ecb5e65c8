//! Carries the password and users of the operator's Secret to the nodes.
//!
//! The keeper validates them, and stores them as a configuration file in its own Secret, which starting nodes read. It then
//! changes the running nodes. Invariant: that Secret has the password of every node, so no change locks the keeper out.

use super::api::SecretData;
use crate::base::text_file;
use crate::data::acl::{DEFAULT, User, Users};
use crate::node::config::Config;
use crate::resp::inline::split_args;
use crate::resp::quote::quote;
use crate::tools::Result;
use crate::tools::cluster::admin::call;
use crate::tools::cluster::member::Member;
use crate::tools::progress::{in_parallel, print};
use std::collections::BTreeMap;

/// A node that was unreachable, or has started from an outdated file, has an earlier password.
const REMEMBERED: usize = 4;

pub struct Logins {
    /// The current password of the default user, and then the earlier ones.
    passwords: Vec<String>,
    file: Vec<u8>,
}

impl Logins {
    /// Reads the keeper's own Secret.
    pub fn stored(state: &SecretData) -> Option<Logins> {
        let passwords: Vec<String> = serde_json::from_slice(state.get("passwords")?).ok()?;
        Some(Logins { file: state.get("node.conf")?.clone(), passwords }).filter(|it| !it.passwords.is_empty())
    }

    /// Reads the operator's Secret.
    pub fn declared(secret: &SecretData, stored: Option<&Logins>) -> Result<Logins> {
        let text = |key: &str| match secret.get(key).filter(|value| !value.is_empty()) {
            Some(value) => String::from_utf8(value.clone()).map(Some).map_err(|_| format!("{key} is not UTF-8")),
            None => Ok(None),
        };
        let password = text("password")?.ok_or("it needs the key password")?;
        let acl = text_file::decode(secret.get("users.acl").cloned().unwrap_or_default());
        let open = Users::new(b"");
        let mut users = open.read("users.acl", &acl.map_err(|error| format!("users.acl: {error}"))?, false)?;
        if listing(&users.default_user().line()) != listing(&open.default_user().line()) {
            return Err("users.acl must not change the user default, which the keeper and the replicas need".into());
        }
        let accepted = [Some(password.clone()), text("previous-password")?].into_iter().flatten();
        let rules = Vec::from_iter(["resetpass".into()].into_iter().chain(accepted.map(|it| format!(">{it}"))));
        users.set(DEFAULT, &Vec::from_iter(rules.iter().map(String::as_bytes)), false)?;
        let mut lines = Vec::from_iter(users.iter().map(|user| user.config_line()));
        lines.push([&b"masterauth "[..], &quote(password.as_bytes()), b"\n"].concat());
        let earlier = stored.iter().flat_map(|it| &it.passwords).filter(|it| **it != password);
        let passwords = [&password].into_iter().chain(earlier).take(REMEMBERED).cloned().collect();
        Ok(Logins { passwords, file: lines.join(&b'\n') })
    }

    /// Returns the keys of the keeper's own Secret.
    pub fn to_state(&self) -> SecretData {
        let passwords = serde_json::Value::from(self.passwords.clone()).to_string().into_bytes();
        let keys = [
            ("node.conf", self.file.clone()),
            ("password", self.passwords[0].clone().into()),
            ("passwords", passwords),
        ];
        keys.into_iter().map(|(key, value)| (key.into(), value)).collect()
    }

    pub fn passwords(&self) -> &[String] {
        &self.passwords
    }

    /// Gives running nodes these logins. Every node accepts the new password before any uses it, or drops the old one.
    pub fn apply(&self, nodes: &[&Member]) -> Result {
        let password = &self.passwords[0];
        let behind = Vec::from_iter(nodes.iter().filter(|node| node.setting("masterauth").as_ref() != Some(password)));
        in_parallel(&behind, |node| call(node, "ACL SETUSER default", &[format!(">{password}")]))?;
        in_parallel(&behind, |node| call(node, "CONFIG SET masterauth", std::slice::from_ref(password)))?;
        let mut config = Config::default();
        config.load_text(&self.file).map_err(|_| "the stored users are invalid: correct the Secret")?;
        let users = config.initial_users()?;
        in_parallel(nodes, |node| apply_users(node, &users)).map(drop)
    }
}

fn apply_users(node: &Member, users: &Users) -> Result {
    let name_of = |line: &[u8]| line.split(|byte| *byte == b' ').nth(1).unwrap_or_default().to_vec();
    let reply = node.call("ACL LIST")?;
    let mut present =
        BTreeMap::from_iter(reply.list().iter().map(|line| (name_of(line.bytes()), listing(line.bytes()))));
    for user in users.iter() {
        if present.remove(&*user.name) != Some(listing(&user.line())) {
            print(format!("setting the user {} on {node}", String::from_utf8_lossy(&user.name)));
            call(node, "ACL SETUSER", &definition(user))?;
        }
    }
    present.into_keys().map(|name| String::from_utf8_lossy(&name).into_owned()).try_for_each(|name| {
        print(format!("deleting the user {name} on {node}"));
        call(node, "ACL DELUSER", &[name])
    })
}

/// Returns a line of ACL LIST without the flag that `reset` adds.
fn listing(line: &[u8]) -> String {
    String::from_utf8_lossy(line).replacen(" sanitize-payload", "", 1)
}

/// Returns the arguments of an ACL SETUSER that replaces all of a user's rules.
fn definition(user: &User) -> Vec<String> {
    let words = split_args(&user.config_line()).expect("a user's line can be parsed");
    let mut words = Vec::from_iter(words[1..].iter().map(|word| String::from_utf8_lossy(word).into_owned()));
    words.insert(1, "reset".into());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(keys: &[(&str, &str)], stored: Option<&Logins>) -> Result<Logins> {
        Logins::declared(&keys.iter().map(|(key, value)| (key.to_string(), value.as_bytes().into())).collect(), stored)
    }

    #[test]
    fn a_secret_becomes_a_file_that_has_only_its_logins() {
        let first = declared(&[("password", "one")], None).unwrap();
        let keys = [("password", "t \"wo\n"), ("users.acl", "\u{feff}user app on >app ~a* +get\r\n")];
        let second = Logins::stored(&declared(&keys, Some(&first)).unwrap().to_state()).unwrap();
        assert_eq!(second.passwords(), ["t \"wo\n", "one"]);
        let mut config = Config::default();
        config.load_text(&second.file).unwrap();
        let users = config.initial_users().unwrap();
        assert!(users.default_user().accepts(b"t \"wo\n") && !users.default_user().accepts(b"one"));
        assert!(users.get(b"app").unwrap().accepts(b"app"));
    }

    #[test]
    fn a_secret_that_would_lock_out_the_nodes_is_rejected() {
        assert!(declared(&[("password", "")], None).is_err());
        for users in ["user default off", "user app +nonsense"] {
            assert!(declared(&[("password", "one"), ("users.acl", users)], None).is_err(), "{users}");
        }
    }
}
