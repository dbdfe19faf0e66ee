//! Keeps the list of the cluster's members, and chooses the member that receives a request.
//!
//! A member may advertise a URL that does not work from the proxy's host. `http://localhost:2379` may even
//! lead back to the proxy. So the configured endpoints are kept as a last resort, and a request that loops
//! back counts as a failure of the member to which it was sent. An advertised URL may also lead to another
//! cluster, so the proxy compares the cluster id before it first uses such a URL.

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
use super::upstream::{Upstream, UpstreamError};
use crate::base::model::url::{UrlParts, may_follow, split_port};
use crate::http::transport::hosts::HOST_CHECKED;
use crate::http::transport::response::{X_ETCD_CLUSTER_ID, X_SPINNEY_LEFT_BEHIND};
use crate::store::readiness::LEFT_BEHIND;
use crate::tls::proxy::ProxyTls;

/// Until the member list has been fetched for the first time, the proxy retries at least this often.
const FIRST_INTERVAL: Duration = Duration::from_secs(1);

/// If a member has not responded to a mirror's upgrade request within this time, the request is also sent to
/// the next member.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

/// Maximum size of a list of members in bytes.
const LIST_BYTES_MAX: usize = 1 << 20;

/// The kind of a request, which determines how the proxy chooses a member and whether it retries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// A request that changes nothing, so it can safely be retried at the next member.
    Read,
    /// A request that may change data. It is retried only if the failed member cannot have executed it.
    Write,
    /// A mirror's request to upgrade its connection. The mirror may just have left a member that is stalled
    /// or has no leader. So the proxy tries the members in random order, and does not wait long for any of
    /// them.
    Upgrade,
}

/// The known members of the cluster.
pub(super) struct Members {
    /// The members, in the order in which the proxy tries them.
    upstreams: Mutex<Vec<Arc<Upstream>>>,
    /// The configured endpoints that are missing from the cluster's member list. They are tried last, in this
    /// order. To hold both locks, lock `upstreams` first.
    unlisted: Mutex<Vec<Arc<Upstream>>>,
    endpoints: Vec<String>,
    /// The cluster id that came with the latest member list. A recovery changes it.
    cluster_id: Mutex<Option<HeaderValue>>,
    /// The `Via` entry that this proxy adds to its requests to detect loops. Clients never see it, so they
    /// cannot forge a loop to make a member appear to have failed.
    pub(super) via_request: Via,
    /// The `Via` entry that this proxy adds to the responses of shared watches. A request that joins an
    /// existing watch is not forwarded, so a loop of proxies can only be detected in the response.
    pub(super) via_watch: Via,
    /// Wakes the background task, so that it refreshes the member list immediately.
    update_now: Notify,
    refresh_interval: Duration,
    failure_wait: Duration,
    dial_timeout: Duration,
    tls: Option<ProxyTls>,
    log: fn(&str),
}

impl Members {
    pub(super) fn new(config: &ProxyConfig, log: fn(&str)) -> Self {
        let &ProxyConfig { refresh_interval, failure_wait, dial_timeout, .. } = config;
        let members = Self {
            upstreams: Mutex::default(),
            unlisted: Mutex::default(),
            endpoints: config.endpoints.clone(),
            cluster_id: Mutex::default(),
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
        let upstream = Upstream::new(url, self.dial_timeout, self.tls.clone());
        if self.endpoints.iter().any(|endpoint| endpoint == url) {
            upstream.set_verified();
        }
        Arc::new(upstream)
    }

    /// Returns the total number of members, and the number that are suspended after a failure.
    pub(super) fn counts(&self) -> (usize, usize) {
        let upstreams = self.upstreams.lock();
        (upstreams.len(), upstreams.iter().filter(|member| member.is_suspended()).count())
    }

    /// Returns all servers in the order in which to try them: first the members, then the configured
    /// endpoints that are not in the member list.
    fn all(&self) -> Vec<Arc<Upstream>> {
        let upstreams = self.upstreams.lock();
        upstreams.iter().chain(&*self.unlisted.lock()).cloned().collect()
    }

    /// Returns the URLs of the members that are not suspended after a failure. If all are suspended, returns
    /// the configured endpoints that serve as a fallback.
    pub(super) fn urls_in_use(&self) -> Vec<String> {
        let available_urls = |list: &[Arc<Upstream>]| -> Vec<String> {
            let available = list.iter().filter(|member| !member.is_suspended());
            available.map(|member| member.url().to_owned()).collect()
        };
        let listed = available_urls(&self.upstreams.lock());
        let unlisted = available_urls(&self.unlisted.lock());
        if listed.is_empty() { unlisted } else { listed }
    }

    /// Stops sending requests to a failed member for a while, and moves it to the end of the list.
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

    /// Sends a request to `member`, after verifying that the member belongs to the cluster. Logs a message if
    /// the member has recovered from a failure.
    async fn send_to(
        &self,
        member: &Arc<Upstream>,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        if !member.is_verified() {
            Box::pin(self.verify(member))
                .await
                .map_err(|error| UpstreamError::before_sending(error.message))?;
        }
        let response = self.exchange(member, request).await?;
        if member.set_failing(false) {
            (self.log)(&format!("{} answers again", member.url()));
        }
        Ok(response)
    }

    /// Checks that an advertised URL leads to the cluster that has advertised it.
    async fn verify(&self, member: &Arc<Upstream>) -> Result<(), UpstreamError> {
        let Some(expected) = self.cluster_id.lock().clone() else { return Ok(()) };
        let response = self.exchange(member, get("/v2/members")).await?;
        if response.headers().get(X_ETCD_CLUSTER_ID) != Some(&expected) {
            return Err(UpstreamError::before_sending(
                "the server there does not report this cluster's id; check --advertise-client-urls of the members",
            ));
        }
        member.set_verified();
        Ok(())
    }

    /// Sends a request to `member`. It is an error if the request loops back to a proxy, or the member sheds
    /// its clients.
    async fn exchange(
        &self,
        member: &Arc<Upstream>,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        self.via_request.add_to(request.headers_mut());
        let response = member.send(request).await?;
        if response.status() == StatusCode::LOOP_DETECTED || self.via_watch.is_in(response.headers()) {
            return Err(UpstreamError::before_sending(
                "the URL leads back to a proxy that has sent the request; check --advertise-client-urls of the members, \
                 and --endpoints",
            ));
        }
        if response.headers().contains_key(X_SPINNEY_LEFT_BEHIND) {
            return Err(UpstreamError::before_sending(LEFT_BEHIND));
        }
        Ok(response)
    }

    /// Tries the available members one after the other, until one responds. A write is not retried once a
    /// member may have executed it. On failure, returns the number of members that were available.
    pub(super) async fn send(
        &self,
        kind: RequestKind,
        request: impl Fn() -> Request<Full<Bytes>> + Sync,
    ) -> Result<Response<Incoming>, usize> {
        let mut members = self.all();
        members.retain(|member| !member.is_suspended());

        if kind == RequestKind::Upgrade {
            // Shuffle the members, but keep the fallback endpoints at the end.
            let random = RandomState::new();
            let unlisted = self.unlisted.lock().clone();
            let is_unlisted =
                |member: &Arc<Upstream>| unlisted.iter().any(|other| Arc::ptr_eq(other, member));
            members.sort_by_cached_key(|member| (is_unlisted(member), random.hash_one(member.url())));
            return self.hedge(&members, &request).await.ok_or(members.len());
        }

        for member in &members {
            match self.send_to(member, request()).await {
                Ok(response) => return Ok(response),
                // The member is healthy, and only this request is slow, as during a flood of wrong passwords.
                // Give up, because otherwise the request would get one member after the other suspended.
                Err(failure) if failure.is_timeout && self.is_responsive(member).await => break,
                Err(failure) => {
                    self.suspend(member, &failure.message);
                    if failure.may_be_executed && kind == RequestKind::Write {
                        break;
                    }
                }
            }
        }
        Err(members.len())
    }

    /// Sends a request to the first of `members`, and to the next member if the first fails or is slow.
    /// Returns the first response.
    fn hedge<'a>(
        &'a self,
        members: &'a [Arc<Upstream>],
        request: &'a (impl Fn() -> Request<Full<Bytes>> + Sync),
    ) -> Pin<Box<dyn Future<Output = Option<Response<Incoming>>> + Send + 'a>> {
        Box::pin(async move {
            let (member, others) = members.split_first()?;
            let mut first = pin!(async {
                let result = self.send_to(member, request()).await;
                if let Err(UpstreamError { is_timeout: false, message, .. }) = &result {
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

    /// Whether `member` responds to a trivial request within the dial timeout.
    async fn is_responsive(&self, member: &Arc<Upstream>) -> bool {
        let response = tokio::time::timeout(self.dial_timeout, self.send_to(member, get("/version"))).await;
        matches!(response, Ok(Ok(_)))
    }

    /// Sends a GET or HEAD request that the proxy makes itself, with `headers` taken from a client's request.
    /// On failure, returns the number of members that were available.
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
        self.send(RequestKind::Read, request).await
    }

    /// Asks a member whether authentication is enabled. Returns `None` if none tells.
    pub(super) async fn has_authentication(&self) -> Option<bool> {
        let response = self.send(RequestKind::Read, || get("/v2/auth/enable")).await.ok()?;
        let body = Limited::new(response.into_body(), LIST_BYTES_MAX).collect().await.ok()?;
        serde_json::from_slice::<serde_json::Value>(&body.to_bytes()).ok()?["enabled"].as_bool()
    }

    /// Refreshes the member list periodically and whenever a member fails, until it is cancelled. Does
    /// nothing if the refresh interval is zero.
    pub(super) async fn keep_updated(self: Arc<Self>) {
        if self.refresh_interval.is_zero() {
            return;
        }
        let mut interval = FIRST_INTERVAL.min(self.refresh_interval);
        let mut is_first = true;
        loop {
            if let Some(urls) = self.fetch_urls().await {
                self.update(&urls, is_first);
                is_first = false;
                interval = self.refresh_interval;

                // Verify idle members too. One of them may be the only survivor of a recovery, and have a new
                // id then.
                for member in self.all().iter().filter(|member| !member.is_verified()) {
                    let _ = tokio::time::timeout(self.dial_timeout, self.verify(member)).await;
                }
            }
            tokio::select! {
                () = tokio::time::sleep(interval) => {}
                () = self.update_now.notified() => {}
            }
        }
    }

    /// Requests the cluster's client URLs from one member after the other, and returns the first non-empty
    /// list. Members that are suspended after a failure are tried last.
    async fn fetch_urls(&self) -> Option<Vec<String>> {
        let mut upstreams = self.all();
        upstreams.sort_by_key(|member| member.is_suspended());
        for member in upstreams {
            let Ok(response) = self.send_to(&member, get("/v2/members")).await else { continue };
            if response.status() != StatusCode::OK {
                continue;
            }
            let cluster_id = response.headers().get(X_ETCD_CLUSTER_ID).cloned();
            let body = Limited::new(response.into_body(), LIST_BYTES_MAX).collect().await;
            let Ok(body) = body else { continue };
            let mut urls = client_urls(&body.to_bytes(), self.tls.is_some());
            urls.retain(|url| {
                self.endpoints.contains(url) || self.endpoints.iter().all(|given| may_follow(given, url))
            });
            if !urls.is_empty() {
                *self.cluster_id.lock() = cluster_id;
                return Some(urls);
            }
        }
        None
    }

    /// Replaces the member list with `urls`, which must be sorted. The remaining members keep their order, so
    /// that requests keep going to the same member. If `is_first` is set, a random member becomes the
    /// preferred one.
    fn update(&self, urls: &[String], is_first: bool) {
        let mut upstreams = self.upstreams.lock();
        let mut known: Vec<_> = upstreams.iter().map(|member| member.url()).collect();
        known.sort_unstable();
        if !is_first && known == urls {
            return;
        }
        (self.log)(&format!("the members are at {}", urls.join(", ")));

        // A server that is not listed is forgotten, unless it is a configured endpoint.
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
            // Start at a random member, so that many proxies spread their load over the cluster.
            let start = RandomState::new().hash_one(0) % members.len() as u64;
            members.rotate_left(start as usize);
        }
        *upstreams = members;
    }
}

/// Creates a request of the proxy itself, which may use any name of a member.
fn get(path: &'static str) -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::new(Bytes::new()));
    *request.uri_mut() = Uri::from_static(path);
    request.headers_mut().insert(HOST_CHECKED, HeaderValue::from_static("1"));
    request
}

/// Extracts the sorted client URLs from a response to `/v2/members`. `https` URLs are omitted unless
/// `with_tls` is set.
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
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::http::transport::hosts::HostWhitelist;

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

    /// Responds to one request with a member list that contains only `url`.
    async fn serve_list(listener: &TcpListener, url: &str) {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = BufReader::new(&mut stream).lines();
        while head.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}

        let list = serde_json::json!({"members": [{"clientURLs": [url]}]});
        let response = format!("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{list}");
        stream.write_all(response.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn the_first_list_is_recognized_with_a_short_refresh_interval() {
        static LOG: Mutex<Vec<String>> = Mutex::new(Vec::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let config = ProxyConfig {
            endpoints: vec![url.clone()],
            tls: None,
            hosts: HostWhitelist::default(),
            is_read_only: false,
            has_ui: false,
            refresh_interval: Duration::from_millis(1),
            failure_wait: Duration::ZERO,
            dial_timeout: Duration::from_secs(60),
        };
        let members = Arc::new(Members::new(&config, |line| LOG.lock().push(line.to_owned())));
        tokio::spawn(members.keep_updated());

        // By its third request, the proxy has handled two lists.
        for _ in 0..3 {
            tokio::time::timeout(config.dial_timeout, serve_list(&listener, &url)).await.unwrap();
        }

        // An unchanged list is logged only if it is the first, for which a random member is chosen.
        assert_eq!(*LOG.lock(), [format!("the members are at {url}")]);
    }
}
