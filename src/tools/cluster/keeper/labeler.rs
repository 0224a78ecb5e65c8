//! The sidecar of a group's copies, which labels the primary's pod for the clients' Service.
//!
//! It shares the primary's machine, so the Service follows a failover without the keeper. The primary's sidecar also removes the
//! label from other pods, whose machines may be gone.

use super::PORT;
use super::api::Api;
use crate::tools::Result;
use crate::tools::cluster::member::Access;
use crate::tools::progress::print;
use std::time::{Duration, Instant};

/// Its value is the name of the StatefulSet.
const LABEL: &str = "coreslot/primary-of";
const PRIMARY_URL: &str = "http://127.0.0.1:9121/primary";
const PASSWORD_FILE: &str = "/etc/coreslot/password";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The primary checks the labels this often, because a request of a former primary may have arrived late.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A demoted node closes its connections, but clients reconnect to it until the Service has changed, and most would stay despite
/// READONLY errors. So they are disconnected again this long after the label is removed. Large clusters need the second time.
const DISCONNECT_DELAYS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(15)];

struct Labeler<'a> {
    api: &'a Api,
    name: &'a str,
    pod: &'a str,
    access: &'a Access,
    /// Whether the node was the primary when the labels were last updated, and when that was.
    updated: Option<(bool, Instant)>,
    /// When to disconnect the clients.
    disconnects: Vec<Instant>,
}

/// Never fails, because that would make the pod unready.
pub fn run(api: &Api, name: &str, pod: &str, access: &Access) -> ! {
    let config = ureq::Agent::config_builder().proxy(None).http_status_as_error(false);
    let agent = config.timeout_global(Some(POLL_TIMEOUT)).build().new_agent();
    let mut labeler = Labeler { api, name, pod, access, updated: None, disconnects: Vec::new() };
    loop {
        // A node that does not answer may only be busy. If it is replaced, its successor removes the label.
        if let Ok(response) = agent.get(PRIMARY_URL).call()
            && let Err(error) = labeler.step(response.status().is_success())
        {
            print(format!("warning: {error}"));
            std::thread::sleep(RETRY_INTERVAL);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Labeler<'_> {
    fn step(&mut self, is_primary: bool) -> Result {
        let is_current = |(was_primary, at): (bool, Instant)| {
            was_primary == is_primary && (!is_primary || at.elapsed() < CHECK_INTERVAL)
        };
        if !self.updated.is_some_and(is_current) {
            let was_primary = self.updated.is_some_and(|(was_primary, _)| was_primary);
            self.update_labels(is_primary)?;
            let now = Instant::now();
            self.updated = Some((is_primary, now));
            self.disconnects.clear();
            if was_primary && !is_primary {
                self.disconnects.extend(DISCONNECT_DELAYS.map(|delay| now + delay));
            }
        }
        if self.disconnects.first().is_some_and(|due| *due <= Instant::now()) {
            self.disconnect_clients()?;
            self.disconnects.remove(0);
        }
        Ok(())
    }

    fn update_labels(&self, is_primary: bool) -> Result {
        let labeled = self.api.labeled_pods(LABEL, self.name)?;
        if is_primary != labeled.iter().any(|pod| pod == self.pod) {
            self.api.label(self.pod, LABEL, is_primary.then_some(self.name))?;
            print(format!("{} is {} the primary", self.pod, if is_primary { "now" } else { "no longer" }));
        }
        for former in labeled.iter().filter(|pod| is_primary && *pod != self.pod) {
            self.api.label(former, LABEL, None)?;
        }
        Ok(())
    }

    fn disconnect_clients(&self) -> Result {
        let password = std::fs::read_to_string(PASSWORD_FILE).map_err(|error| format!("{PASSWORD_FILE}: {error}"))?;
        let node = self.access.clone().with_passwords(&[password]).unidentified(&format!("127.0.0.1:{PORT}"))?;
        // A primary that is only stuck, or has lost its majority, may serve its clients again.
        if node.field("INFO replication", "group_role")? != "primary" {
            node.call("CLIENT KILL TYPE normal")?;
        }
        Ok(())
    }
}
