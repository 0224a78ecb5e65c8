//! Carries a group's `group-secret` and `sentinel-password` to the nodes.
//!
//! The keeper generates the former, because a template would get a new one each time that it is rendered without access to
//! Kubernetes. Like the logins, both are stored as a configuration file for starting nodes, and then set on the running ones.

use super::api::SecretData;
use crate::resp::quote::quote;
use crate::tools::Result;
use crate::tools::cluster::admin::call;
use crate::tools::cluster::member::Member;
use crate::tools::progress::in_parallel;
use std::io::Read;

/// The names of the directives, which are also their keys in the Secrets.
const SECRET: &str = "group-secret";
const PASSWORD: &str = "sentinel-password";

pub struct GroupSecrets([(&'static str, String); 2]);

impl GroupSecrets {
    /// Reads the keeper's own Secret, and the operator's if that is available.
    pub fn new(state: &SecretData, declared: Option<&SecretData>) -> Result<GroupSecrets> {
        let text = |data: &SecretData, key: &str| {
            String::from_utf8(data.get(key).cloned().unwrap_or_default()).map_err(|_| format!("{key} is not UTF-8"))
        };
        let mut secret = text(state, SECRET)?;
        if secret.is_empty() {
            let mut random = [0; 32];
            let read = std::fs::File::open("/dev/urandom").and_then(|mut source| source.read_exact(&mut random));
            read.map_err(|error| format!("/dev/urandom: {error}"))?;
            secret = random.map(|byte| format!("{byte:02x}")).concat();
        }
        Ok(GroupSecrets([(SECRET, secret), (PASSWORD, text(declared.unwrap_or(state), PASSWORD)?)]))
    }

    /// Returns the keys of the keeper's own Secret.
    pub fn to_state(&self) -> SecretData {
        let mut state = SecretData::new();
        let mut file = Vec::new();
        for (name, value) in &self.0 {
            state.insert(name.to_string(), value.clone().into());
            file.extend([name.as_bytes(), b" ", &quote(value.as_bytes()), b"\n"].concat());
        }
        state.insert("group.conf".into(), file);
        state
    }

    /// Gives running nodes these secrets.
    pub fn apply(&self, nodes: &[&Member]) -> Result {
        let update = |node: &&Member| {
            for (name, value) in &self.0 {
                if node.setting(name).as_ref() != Some(value) {
                    call(node, &format!("CONFIG SET {name}"), std::slice::from_ref(value))?;
                }
            }
            Ok(())
        };
        in_parallel(nodes, update).map(drop)
    }
}
