//! List of the members, and the order in which the proxy uses them.
//!
//! A member may advertise a URL that is of no use here. `http://localhost:2379` even leads back to the proxy. So the
//! endpoints from the settings stay as a last resort, and a request that comes back counts as a failure of its member.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ProxyConfig;
use super::headers::Via;
use super::upstream::{Failure, Upstream};
use crate::base::model::url::{UrlParts, split_port};
use crate::tls::member_tls::MemberTls;

/// Maximum interval between requests for the first list of members.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which a mirror's upgrade also goes to the next member.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

/// Maximum size of a list of members in bytes.
const LIST_BYTES_MAX: usize = 1 << 20;

/// Kind of a request, as far as it decides which members get it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// It can be repeated at the next member.
    Read,
    Write,
    /// A mirror's upgrade. The mirror may just have left a member that is frozen or has no leader, so it must not
    /// always get the same one, nor wait long for any.
    Upgrade,
}

/// The known members of the cluster.
pub(super) struct Members {
    /// In the order in which requests are sent to them.
    upstreams: Mutex<Vec<Arc<Upstream>>>,
    /// Endpoints from the settings that the list of members lacks, in the same order. Locked after `upstreams`.
    unlisted: Mutex<Vec<Arc<Upstream>>>,
    endpoints: Vec<String>,
    /// Mark of this proxy in its requests. Only members see it, so no client can make them seem to fail.
    pub(super) via_request: Via,
    /// Mark of this proxy in the responses of shared watches, which no request of a later client passes through.
    pub(super) via_watch: Via,
    /// Requests an update of the list before the interval ends.
    update_now: Notify,
    refresh_interval: Duration,
    failure_wait: Duration,
    dial_timeout: Duration,
    tls: Option<MemberTls>,
    log: fn(&str),
}

impl Members {
    pub(super) fn new(config: &ProxyConfig, log: fn(&str)) -> Self {
        let &ProxyConfig { refresh_interval, failure_wait, dial_timeout, .. } = config;
        let members = Self {
            upstreams: Mutex::default(),
            unlisted: Mutex::default(),
            endpoints: config.endpoints.clone(),
            via_request: Via::new(),
            via_watch: Via::new(),
            update_now: Notify::new(),
            refresh_interval,
            failure_wait,
            dial_timeout,
            tls: config.tls.clone(),
            log,
        };
        *members.upstreams.lock() = config.endpoints.iter().map(|url| members.upstream(url)).collect();
        members
    }

    fn upstream(&self, url: &str) -> Arc<Upstream> {
        Arc::new(Upstream::new(url, self.dial_timeout, self.tls.clone()))
    }

    /// Returns the number of all members and of suspended ones.
    pub(super) fn counts(&self) -> (usize, usize) {
        let upstreams = self.upstreams.lock();
        (upstreams.len(), upstreams.iter().filter(|member| member.is_suspended()).count())
    }

    /// Returns the members and the unlisted endpoints, in the order in which to use them.
    fn all(&self) -> Vec<Arc<Upstream>> {
        let upstreams = self.upstreams.lock();
        upstreams.iter().chain(&*self.unlisted.lock()).cloned().collect()
    }

    /// Returns the URLs of the members that are not suspended, or else those of the endpoints that replace them.
    pub(super) fn urls_in_use(&self) -> Vec<String> {
        let urls = [&self.upstreams, &self.unlisted].map(|list| -> Vec<_> {
            list.lock()
                .iter()
                .filter(|member| !member.is_suspended())
                .map(|member| member.url().to_owned())
                .collect()
        });
        urls.into_iter().find(|urls| !urls.is_empty()).unwrap_or_default()
    }

    /// Suspends a member that has failed, and moves it to the end of the list.
    fn suspend(&self, member: &Arc<Upstream>, reason: &str) {
        if !member.suspend(self.failure_wait) {
            return;
        }
        if member.set_failing(true) {
            (self.log)(&format!("{} does not answer: {reason}", member.url()));
        }
        for list in [&self.upstreams, &self.unlisted] {
            let mut list = list.lock();
            if let Some(position) = list.iter().position(|known| Arc::ptr_eq(known, member)) {
                list[position..].rotate_left(1);
            }
        }
        self.update_now.notify_one();
    }

    /// Sends a request to `member`, and reports if it answers again after a failure.
    async fn ask(
        &self,
        member: &Arc<Upstream>,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, Failure> {
        self.via_request.add_to(request.headers_mut());
        let response = member.send(request).await?;
        if response.status() == StatusCode::LOOP_DETECTED || self.via_watch.is_in(response.headers()) {
            return Err(Failure::before_sending(
                "the URL leads back to a proxy that has sent the request; check --advertise-client-urls of the members, \
                 and --endpoints",
            ));
        }
        if member.set_failing(false) {
            (self.log)(&format!("{} answers again", member.url()));
        }
        Ok(response)
    }

    /// Sends a request to one member after the other, until one responds or may have executed a write. The error is
    /// the number of members that were available.
    pub(super) async fn send(
        &self,
        kind: Kind,
        request: impl Fn() -> Request<Full<Bytes>> + Sync,
    ) -> Result<Response<Incoming>, usize> {
        let mut members = self.all();
        members.retain(|member| !member.is_suspended());
        if kind == Kind::Upgrade {
            let (random, unlisted) = (RandomState::new(), self.unlisted.lock().clone());
            let is_unlisted =
                |member: &Arc<Upstream>| unlisted.iter().any(|other| Arc::ptr_eq(other, member));
            members.sort_by_cached_key(|member| (is_unlisted(member), random.hash_one(member.url())));
            return self.hedge(&members, &request).await.ok_or(members.len());
        }
        for member in &members {
            match self.ask(member, request()).await {
                Ok(response) => return Ok(response),
                // The request itself is slow, as in a flood of wrong passwords. It must not suspend one member
                // after the other.
                Err(failure) if failure.is_timeout && self.is_responsive(member).await => break,
                Err(failure) => {
                    self.suspend(member, &failure.message);
                    if failure.may_be_executed && kind == Kind::Write {
                        break;
                    }
                }
            }
        }
        Err(members.len())
    }

    /// Sends a request to the first of `members`, and to the next one if that fails or is slow. Returns the first response.
    fn hedge<'a>(
        &'a self,
        members: &'a [Arc<Upstream>],
        request: &'a (impl Fn() -> Request<Full<Bytes>> + Sync),
    ) -> Pin<Box<dyn Future<Output = Option<Response<Incoming>>> + Send + 'a>> {
        Box::pin(async move {
            let (member, others) = members.split_first()?;
            let mut first = pin!(async {
                let result = self.ask(member, request()).await;
                if let Err(Failure { is_timeout: false, message, .. }) = &result {
                    self.suspend(member, message);
                }
                result.ok()
            });
            match tokio::time::timeout(HEDGE_DELAY, &mut first).await {
                Ok(Some(response)) => Some(response),
                Ok(None) => self.hedge(others, request).await,
                Err(_) => tokio::select! {
                    Some(response) = first => Some(response),
                    Some(response) = self.hedge(others, request) => Some(response),
                    else => None,
                },
            }
        })
    }

    /// Whether `member` responds at once to a request that needs no work.
    async fn is_responsive(&self, member: &Arc<Upstream>) -> bool {
        let response = tokio::time::timeout(self.dial_timeout, self.ask(member, get("/version"))).await;
        matches!(response, Ok(Ok(_)))
    }

    /// Sends a request of the proxy itself, with some headers of a client. `method` is GET or HEAD.
    pub(super) async fn read(
        &self,
        method: &Method,
        target: &str,
        headers: &[(HeaderName, HeaderValue)],
    ) -> Result<Response<Incoming>, usize> {
        let request = || {
            let mut request = Request::new(Full::new(Bytes::new()));
            *request.method_mut() = method.clone();
            *request.uri_mut() = target.parse().unwrap_or_default();
            request.headers_mut().extend(headers.iter().cloned());
            request
        };
        self.send(Kind::Read, request).await
    }

    /// Updates the list at intervals. Runs until it is cancelled. Does nothing if the interval is zero.
    pub(super) async fn keep_updated(self: Arc<Self>) {
        if self.refresh_interval.is_zero() {
            return;
        }
        let mut interval = FIRST_INTERVAL.min(self.refresh_interval);
        loop {
            if let Some(urls) = self.fetch_urls().await {
                self.update(&urls, interval != self.refresh_interval);
                interval = self.refresh_interval;
            }
            tokio::select! {
                () = tokio::time::sleep(interval) => {}
                () = self.update_now.notified() => {}
            }
        }
    }

    /// Fetches the list from the first member that has one. Suspended members are asked last.
    async fn fetch_urls(&self) -> Option<Vec<String>> {
        let mut upstreams = self.all();
        upstreams.sort_by_key(|member| member.is_suspended());
        for member in upstreams {
            let Ok(response) = self.ask(&member, get("/v2/members")).await else { continue };
            if response.status() != StatusCode::OK {
                continue;
            }
            let body = Limited::new(response.into_body(), LIST_BYTES_MAX).collect().await;
            let Ok(body) = body else { continue };
            let urls = client_urls(&body.to_bytes(), self.tls.is_some());
            if !urls.is_empty() {
                return Some(urls);
            }
        }
        None
    }

    /// Replaces the list. Members that are still in it keep their order, so clients stay with their member.
    fn update(&self, urls: &[String], is_first: bool) {
        let mut upstreams = self.upstreams.lock();
        let mut known: Vec<_> = upstreams.iter().map(|member| member.url()).collect();
        known.sort_unstable();
        if !is_first && known == urls {
            return;
        }
        (self.log)(&format!("the members are at {}", urls.join(", ")));
        let is_listed = |url: &str| urls.iter().any(|listed| listed == url);
        let mut unlisted = self.unlisted.lock();
        let (mut members, mut others): (Vec<_>, Vec<_>) =
            upstreams.drain(..).chain(unlisted.drain(..)).partition(|member| is_listed(member.url()));
        others.retain(|member| self.endpoints.iter().any(|endpoint| endpoint == member.url()));
        *unlisted = others;
        let is_new = |url: &&String| members.iter().all(|member: &Arc<Upstream>| member.url() != *url);
        let new: Vec<_> = urls.iter().filter(is_new).collect();
        members.extend(new.into_iter().map(|url| self.upstream(url)));
        if is_first {
            // A random start spreads many proxies over the members.
            let start = RandomState::new().hash_one(0) % members.len() as u64;
            members.rotate_left(start as usize);
        }
        *upstreams = members;
    }
}

fn get(path: &'static str) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(Bytes::new()));
    *request.uri_mut() = Uri::from_static(path);
    request
}

/// Returns the sorted client URLs of a list of members. `https` URLs are omitted unless `with_tls` is set.
fn client_urls(list: &[u8], with_tls: bool) -> Vec<String> {
    let list: serde_json::Value = serde_json::from_slice(list).unwrap_or_default();
    let members = list["members"].as_array().into_iter().flatten();
    let urls = members.filter_map(|member| member["clientURLs"].as_array()).flatten();
    let mut urls: Vec<_> =
        urls.filter_map(|url| url.as_str()).filter_map(|url| parse_url(url, with_tls).ok()).collect();
    urls.sort_unstable();
    urls.dedup();
    urls
}

/// Parses and normalizes the client URL of a member.
pub(crate) fn parse_url(text: &str, with_tls: bool) -> Result<String, &'static str> {
    let parts = UrlParts::of(text);
    let Some(scheme @ ("http" | "https")) = parts.scheme else {
        return Err("should begin with http:// or https://");
    };
    if scheme == "https" && !with_tls {
        return Err("name the CAs to trust for members at https:// with --ca-file");
    }
    if parts.may_have_user() {
        return Err("should have no user and no password: the proxy passes on those of its clients");
    }
    match split_port(parts.address) {
        (host, Some(port)) if !host.is_empty() && port.parse::<u16>().is_ok() && !parts.has_path() => {
            Ok(format!("{scheme}://{}", parts.address))
        }
        _ => Err("should have a host and a port, and no path, as in http://127.0.0.1:2379"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_urls_are_sorted_and_valid() {
        let list = br#"{"members":[{"id":"1","clientURLs":["http://h:2","http://h:1/"]},
            {"id":"2","clientURLs":["https://s:1","http://h:2"]},{"id":"3","clientURLs":null}]}"#;
        assert_eq!(client_urls(list, false), ["http://h:1", "http://h:2"]);
        assert_eq!(client_urls(list, true), ["http://h:1", "http://h:2", "https://s:1"]);
        assert!(client_urls(b"no list", true).is_empty());
        for text in
            ["h:1", "ftp://h:1", "http://h", "http://:1", "http://h:1/x", "http://h:x", "http://u:p@h:1"]
        {
            assert!(parse_url(text, true).is_err(), "{text}");
        }
        assert!(parse_url("https://h:1", false).is_err());
    }
}
