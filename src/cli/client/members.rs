//! Client of `/v2/members`.

use serde::{Deserialize, Deserializer};
use serde_json::json;

use super::cluster::ClusterClient;
use super::endpoint::Endpoint;
use super::error::ClientError;
use super::request::{Deadline, Request, Response};
use super::transport::Transport;
use crate::compat::peer_urls::peer_urls;

/// Member of the cluster.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Member {
    pub(crate) id: String,
    /// Name of the member. Empty until its first start.
    pub(crate) name: String,
    #[serde(rename = "peerURLs", deserialize_with = "null_as_empty")]
    pub(crate) peer_urls: Vec<String>,
    #[serde(rename = "clientURLs", deserialize_with = "null_as_empty")]
    pub(crate) client_urls: Vec<String>,
    /// Whether the member votes in Raft. `None` if the request did not ask for roles, or the server does not
    /// report them.
    pub(crate) is_voter: Option<bool>,
    /// Whether the responding server is connected to the member. Sent together with `is_voter`.
    pub(crate) is_reachable: bool,
    /// Whether the responding server regards the member as the leader. Sent together with `is_voter`.
    pub(crate) is_leader: bool,
}

/// Deserializes a list, and treats `null` as an empty list.
pub(super) fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

#[derive(Deserialize)]
struct Members {
    #[serde(default, deserialize_with = "null_as_empty")]
    members: Vec<Member>,
}

/// Body of an error response from the members API.
#[derive(Deserialize)]
struct Message {
    #[serde(default)]
    message: String,
}

impl ClusterClient {
    pub(crate) fn members(&self, deadline: Deadline) -> Result<Vec<Member>, ClientError> {
        parse_members(&self.send(&Request::new("GET", "/v2/members"), deadline)?)
    }

    /// Returns the members, with their roles and reachability filled in. Unlike the plain list, this
    /// includes standbys (non-voting spare members) that are currently absent.
    pub(crate) fn members_with_roles(&self, deadline: Deadline) -> Result<Vec<Member>, ClientError> {
        parse_members(&self.send(&roles_request(), deadline)?)
    }

    pub(crate) fn leader(&self, deadline: Deadline) -> Result<Member, ClientError> {
        let response = self.send(&Request::new("GET", "/v2/members/leader"), deadline)?;
        if response.status != 200 {
            return Err(ClientError::UnexpectedStatus(response.status));
        }
        parse(&response.body)
    }

    pub(crate) fn add_member(&self, peer_url: &str, deadline: Deadline) -> Result<Member, ClientError> {
        let request = Request::new("POST", "/v2/members").json(peer_urls_body(&[peer_url])?);
        let response = self.send(&request, deadline)?;
        match response.status {
            201 => parse(&response.body),
            409 => Err(ClientError::Message(parse::<Message>(&response.body)?.message)),
            status => Err(ClientError::UnexpectedStatus(status)),
        }
    }

    pub(crate) fn remove_member(&self, id: &str, deadline: Deadline) -> Result<(), ClientError> {
        let response = self.send(&Request::new("DELETE", format!("/v2/members/{id}")), deadline)?;
        match response.status {
            204 | 410 => Ok(()),
            status => Err(ClientError::UnexpectedStatus(status)),
        }
    }

    pub(crate) fn update_member(
        &self,
        id: &str,
        peer_urls: &[&str],
        deadline: Deadline,
    ) -> Result<(), ClientError> {
        let request = Request::new("PUT", format!("/v2/members/{id}")).json(peer_urls_body(peer_urls)?);
        let response = self.send(&request, deadline)?;
        match response.status {
            204 => Ok(()),
            404 | 409 => Err(ClientError::Message(parse::<Message>(&response.body)?.message)),
            status => Err(ClientError::UnexpectedStatus(status)),
        }
    }

    /// Transfers leadership to `successor`, a member's ID or name. With `None`, the leader chooses its
    /// successor. Returns the new leader.
    pub(crate) fn transfer(
        &self,
        successor: Option<&str>,
        deadline: Deadline,
    ) -> Result<Member, ClientError> {
        let body = json!({ "member": successor }).to_string();
        // The server responds only after the election, so allow a long wait. Do not retry, because a second
        // request could start another election.
        let request =
            Request::new("PUT", "/spinney/v1/leader").json(body).without_header_timeout().at_most_once(true);
        let response = self.send(&request, deadline)?;
        match response.status {
            200 => parse(&response.body),
            400..500 => Err(ClientError::Message(match parse::<Message>(&response.body) {
                Ok(Message { message }) => message,
                Err(_) => "this server does not support transfers of leadership".to_owned(),
            })),
            status => Err(ClientError::UnexpectedStatus(status)),
        }
    }
}

impl Transport {
    /// Like [`ClusterClient::members_with_roles`], but queries only the server at `endpoint`.
    pub(crate) fn members_with_roles(&self, endpoint: &Endpoint) -> Result<Vec<Member>, ClientError> {
        parse_members(&self.send(endpoint, &roles_request(), Deadline::NEVER)?)
    }
}

fn roles_request() -> Request {
    Request::new("GET", "/v2/members").query("roles=true".to_owned())
}

fn parse_members(response: &Response) -> Result<Vec<Member>, ClientError> {
    if response.status != 200 {
        return Err(ClientError::UnexpectedStatus(response.status));
    }
    Ok(parse::<Members>(&response.body)?.members)
}

/// Returns the request body for these peer URLs, or an error if one of them is invalid.
fn peer_urls_body(urls: &[&str]) -> Result<String, ClientError> {
    let urls = peer_urls(urls).map_err(ClientError::Message)?;
    Ok(json!({ "peerURLs": urls }).to_string())
}

fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, ClientError> {
    serde_json::from_slice(body).map_err(|error| ClientError::Message(error.to_string()))
}
