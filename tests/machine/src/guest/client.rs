//! A client of one unit's HTTP API. It never retries a request.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use ureq::http::Response;
use ureq::{Agent, Body};

use crate::deploy::PASSWORD;
use crate::unit::Unit;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// etcd's error code for a missing key.
const KEY_NOT_FOUND: u64 = 100;

/// The result of a write that the store has answered clearly.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Written,
    TreeIsFull,
}

pub struct Client {
    agent: Agent,
    url: String,
}

impl Client {
    pub fn new(unit: Unit) -> Self {
        let config =
            Agent::config_builder().http_status_as_error(false).timeout_global(Some(REQUEST_TIMEOUT));
        Self { agent: config.build().into(), url: unit.client_url() }
    }

    pub fn as_root(unit: Unit) -> Self {
        let url = unit.client_url().replace("://", &format!("://root:{PASSWORD}@"));
        Self { url, ..Self::new(unit) }
    }

    /// Returns `Ok` only if the store has acknowledged the write.
    pub fn set(&self, key: &str, value: &str) -> Result<()> {
        let response = self.agent.put(format!("{}/v2/keys{key}", self.url)).send_form([("value", value)])?;
        let (is_success, body) = read(response)?;
        ensure!(is_success, "cannot set {key}: {body}");
        Ok(())
    }

    /// Gives all keys the same value, in one transaction.
    pub fn set_all(&self, keys: impl Iterator<Item = String>, value: &str) -> Result<Outcome> {
        let operations: Vec<_> = keys.map(|key| json!({ "set": key, "value": value })).collect();
        let request = json!({ "operations": operations }).to_string();
        match read(self.agent.post(format!("{}/spinney/v1/txn", self.url)).send(request)?)? {
            (true, _) => Ok(Outcome::Written),
            // A full disk has the same error code, so only the text tells.
            (false, body) if body.contains("no space: the tree takes") => Ok(Outcome::TreeIsFull),
            (false, body) => bail!("the transaction has failed: {body}"),
        }
    }

    /// Removes a directory with its content, if it exists.
    pub fn remove(&self, directory: &str) -> Result<()> {
        node(self.agent.delete(format!("{}/v2/keys{directory}?recursive=true", self.url)).call()?)?;
        Ok(())
    }

    /// Returns the keys and values directly in `directory`, by a linearizable read.
    pub fn list(&self, directory: &str) -> Result<BTreeMap<String, String>> {
        let node = node(self.agent.get(format!("{}/v2/keys{directory}?quorum=true", self.url)).call()?)?;
        let children = node["nodes"].as_array().into_iter().flatten();
        let file =
            |node: &Value| Some((node["key"].as_str()?.to_owned(), node["value"].as_str()?.to_owned()));
        Ok(children.filter_map(file).collect())
    }

    /// Returns the value of a metric that has no labels.
    pub fn metric(&self, name: &str) -> Result<u64> {
        let (_, metrics) = read(self.agent.get(format!("{}/metrics", self.url)).call()?)?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("there is no metric {name}"))?.parse()?)
    }
}

/// Returns the node in a response of the v2 API, or null if the key does not exist.
fn node(response: Response<Body>) -> Result<Value> {
    let (is_success, body) = read(response)?;
    let mut answer: Value = serde_json::from_str(&body).with_context(|| body.clone())?;
    ensure!(is_success || answer["errorCode"] == KEY_NOT_FOUND, "the request has failed: {body}");
    Ok(answer["node"].take())
}

/// Returns whether the request has succeeded, and the body of the response.
fn read(mut response: Response<Body>) -> Result<(bool, String)> {
    let body = response.body_mut().with_config().read_to_string()?;
    Ok((response.status().is_success(), body))
}
