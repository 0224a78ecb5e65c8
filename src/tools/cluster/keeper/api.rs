//! The Kubernetes API, as seen from a pod: its service account, and objects of its own namespace.

mod https;

use crate::tools::Result;
use crate::tools::guard::Permit;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(15);
/// The pod list of 1000 nodes fits.
const MAX_RESPONSE: u64 = 64 << 20;

/// The ordinal under which a group's witness is listed with the other pods.
pub const WITNESS: usize = usize::MAX;

pub type SecretData = BTreeMap<String, Vec<u8>>;

pub struct Api {
    agent: ureq::Agent,
    server: String,
    namespace: String,
}

/// What the keeper needs to know of its StatefulSet.
pub struct StatefulSet {
    pub replicas: usize,
    has_witness: bool,
    /// Whether its controller has seen the latest change.
    pub is_seen: bool,
    /// The digest of the values from which it was rendered.
    pub values: String,
    /// In the order of their ordinals. Some may be missing.
    pub pods: BTreeMap<usize, Pod>,
}

pub struct Pod {
    pub name: String,
    uid: String,
    /// Whether it is known to have an earlier template than its StatefulSet.
    pub is_outdated: bool,
    /// Its IP address, while its container runs.
    pub ip: Option<String>,
    pub is_ready: bool,
    pub is_terminating: bool,
}

fn account_file(name: &str) -> Result<String> {
    std::fs::read_to_string(format!("{ACCOUNT}/{name}"))
        .map_err(|error| format!("{ACCOUNT}/{name}: {error}. Run this command in a pod that has a service account"))
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().into()
}

impl Api {
    pub fn in_pod() -> Result<Api> {
        let namespace = account_file("namespace")?;
        let variable =
            |name: &str| std::env::var(name).map_err(|_| format!("${name} is not set: run this command in a pod"));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Ok(Api {
            agent: https::agent(format!("{ACCOUNT}/ca.crt").into(), TIMEOUT),
            server: format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?),
            namespace,
        })
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let group = if path.starts_with("statefulsets/") { "apis/apps" } else { "api" };
        let kind = match method {
            "PATCH" if path.contains("?fieldManager=") => "application/apply-patch+yaml",
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        let explain = |error: &dyn std::fmt::Display| format!("Kubernetes: {method} {path}: {error}");
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("{}/{group}/v1/namespaces/{}/{path}", self.server, self.namespace))
            // The kubelet replaces the token before it expires.
            .header("Authorization", format!("Bearer {}", account_file("token")?.trim()))
            .header("Content-Type", kind)
            .body(if body.is_null() { String::new() } else { body.to_string() });
        let mut response = self.agent.run(request.map_err(|it| explain(&it))?).map_err(|it| explain(&it))?;
        let bytes = response.body_mut().with_config().limit(MAX_RESPONSE).read_to_vec().map_err(|it| explain(&it))?;
        let document: Value = serde_json::from_slice(&bytes).map_err(|_| explain(&response.status()))?;
        if response.status().is_success() { Ok(document) } else { Err(explain(&text(&document["message"]))) }
    }

    pub fn secret(&self, name: &str) -> Result<SecretData> {
        let secret = self.request("GET", &format!("secrets/{name}"), &Value::Null)?;
        let decode =
            |(key, value): (&String, &Value)| Some((key.clone(), BASE64_STANDARD.decode(value.as_str()?).ok()?));
        Ok(secret["data"].as_object().into_iter().flatten().filter_map(decode).collect())
    }

    /// Sets these keys of a Secret at once, and leaves its others.
    pub fn update_secret(&self, name: &str, data: &SecretData) -> Result {
        let data = Value::from_iter(data.iter().map(|(key, value)| (key.clone(), BASE64_STANDARD.encode(value))));
        self.request("PATCH", &format!("secrets/{name}"), &json!({ "data": data })).map(drop)
    }

    pub fn stateful_set(&self, name: &str) -> Result<StatefulSet> {
        let set = self.request("GET", &format!("statefulsets/{name}"), &Value::Null)?;
        let labels = set["spec"]["selector"]["matchLabels"].as_object().into_iter().flatten();
        let selector = Vec::from_iter(labels.map(|(key, value)| format!("{key}%3D{}", text(value)))).join(",");
        let pods = self.request("GET", &format!("pods?labelSelector={selector}"), &Value::Null)?;
        let numbered = |pod: Pod| Some((pod.name.strip_prefix(name)?.strip_prefix('-')?.parse().ok()?, pod));
        let is_seen = set["status"]["observedGeneration"] == set["metadata"]["generation"];
        let revision = is_seen.then(|| &set["status"]["updateRevision"]);
        let pods = pods["items"].as_array().into_iter().flatten().map(|pod| Pod::parse(pod, revision));
        Ok(StatefulSet {
            replicas: set["spec"]["replicas"].as_u64().unwrap_or(0) as usize,
            has_witness: false,
            is_seen,
            values: text(&set["metadata"]["annotations"]["checksum/values"]),
            pods: pods.filter_map(numbered).collect(),
        })
    }

    /// Returns the names of the pods that have this label.
    pub fn labeled_pods(&self, key: &str, value: &str) -> Result<Vec<String>> {
        let pods = self.request("GET", &format!("pods?labelSelector={key}%3D{value}"), &Value::Null)?;
        Ok(pods["items"].as_array().into_iter().flatten().map(|pod| text(&pod["metadata"]["name"])).collect())
    }

    /// Sets or removes a label.
    pub fn label(&self, pod: &str, key: &str, value: Option<&str>) -> Result {
        self.request("PATCH", &format!("pods/{pod}"), &json!({ "metadata": { "labels": { key: value } } })).map(drop)
    }

    pub fn grow(&self, name: &str, set: &StatefulSet, replicas: usize) -> Result {
        assert!(replicas > set.replicas, "shrinking needs a permit");
        self.scale(name, replicas)
    }

    pub fn shrink(&self, _: Permit, name: &str, replicas: usize) -> Result {
        self.scale(name, replicas)
    }

    fn scale(&self, name: &str, replicas: usize) -> Result {
        self.request("PATCH", &format!("statefulsets/{name}/scale"), &json!({ "spec": { "replicas": replicas } }))
            .map(drop)
    }

    /// Becomes an owner of the StatefulSet's size, without changing it. Kubernetes resets a field that its only owner stops applying.
    pub fn own_size(&self, name: &str) -> Result {
        let set = self.request("GET", &format!("statefulsets/{name}"), &Value::Null)?;
        // Without `force`, this fails if the size has changed meanwhile.
        let scale = json!({
            "apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": { "name": name },
            "spec": { "replicas": set["spec"]["replicas"] },
        });
        self.request("PATCH", &format!("statefulsets/{name}/scale?fieldManager=coreslot-keeper"), &scale).map(drop)
    }

    /// Deletes a pod if its disruption budget allows that, which takes turns with the drains of machines.
    pub fn evict(&self, _: Permit, pod: &Pod) -> Result {
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod.name },
            "deleteOptions": { "preconditions": { "uid": pod.uid } },
        });
        self.request("POST", &format!("pods/{}/eviction", pod.name), &eviction).map(drop)
    }

    pub fn delete(&self, _: Permit, pod: &Pod) -> Result {
        self.request("DELETE", &format!("pods/{}", pod.name), &json!({ "preconditions": { "uid": pod.uid } })).map(drop)
    }
}

impl StatefulSet {
    /// Includes the pod of the witness's StatefulSet.
    pub fn add_witness(&mut self, mut witness: StatefulSet) {
        self.has_witness = true;
        self.is_seen &= witness.is_seen && witness.values == self.values;
        self.pods.extend(witness.pods.remove(&0).map(|pod| (WITNESS, pod)));
    }

    /// Returns the ordinals of the pods that should exist.
    pub fn ordinals(&self) -> impl Iterator<Item = usize> {
        (0..self.replicas).chain(self.has_witness.then_some(WITNESS))
    }
}

impl Pod {
    fn parse(pod: &Value, revision: Option<&Value>) -> Pod {
        let metadata = &pod["metadata"];
        let status = &pod["status"];
        let any =
            |list: &str, test: fn(&Value) -> bool| status[list].as_array().is_some_and(|items| items.iter().any(test));
        let is_running = any("containerStatuses", |it| it["name"] == "coreslot" && it["state"]["running"].is_object());
        Pod {
            name: text(&metadata["name"]),
            uid: text(&metadata["uid"]),
            is_outdated: revision.is_some_and(|it| text(it) != text(&metadata["labels"]["controller-revision-hash"])),
            ip: status["podIP"].as_str().filter(|_| is_running).map(String::from),
            is_ready: any("conditions", |it| it["type"] == "Ready" && it["status"] == "True"),
            is_terminating: !metadata["deletionTimestamp"].is_null(),
        }
    }
}
