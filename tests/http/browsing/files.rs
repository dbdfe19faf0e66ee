//! The files at `/ui/`.

use std::fs;
use std::path::Path;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use spinney::Store;
use spinney::http::Server;
use tower_service::Service as _;

use super::Site;
use crate::harness::start;
use crate::support::http_client::{Client, Response};

fn get(site: &Site, target: &str, headers: &[(&str, &str)]) -> Response {
    let mut client = Client::new(site.address).unwrap();
    client.send("GET", target, &[headers, &[("Connection", "close")]].concat(), None).unwrap();
    client.read_response("GET").unwrap()
}

#[test]
fn each_file_of_the_page_is_served_with_its_type_and_the_policy() {
    let mut site = Site::with(&[]);
    // The form to log in needs the files.
    site.restrict(&[]);
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http/ui/page");
    let (mut open, mut served) = (vec![page.clone()], 0);
    while let Some(path) = open.pop() {
        let kind = match path.extension().and_then(|extension| extension.to_str()) {
            _ if path.is_dir() => {
                open.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            Some("html") => "text/html",
            Some("js") => "text/javascript",
            Some("css") => "text/css",
            Some("svg") => "image/svg+xml",
            _ => continue,
        };
        let name = path.strip_prefix(&page).unwrap().display();
        let Response { head, body } = get(&site, &format!("/ui/{name}"), &[]);
        assert!(body == fs::read(&path).unwrap(), "{name} is missing in files.rs");
        assert!(head.header("Content-Type").unwrap().starts_with(kind), "{name}");
        assert_eq!(head.header("X-Content-Type-Options"), Some("nosniff"));
        let policy = head.header("Content-Security-Policy").unwrap();
        assert!(policy.starts_with("default-src 'none'; script-src 'self';") && !policy.contains("unsafe"));
        assert!(policy.contains("frame-ancestors 'none'"));
        served += 1;
    }
    assert!(served > 0);
    for target in ["/ui/files.rs", "/ui/missing.js", "/uix"] {
        assert_eq!(get(&site, target, &[]).head.status, 404, "{target}");
    }
}

#[test]
fn a_browser_checks_its_copy_by_the_tag() {
    let site = Site::with(&[]);
    let first = get(&site, "/ui/", &[]);
    assert_eq!(first.head.header("Cache-Control"), Some("no-cache"));
    let again = get(&site, "/ui/", &[("If-None-Match", first.head.header("ETag").unwrap())]);
    assert_eq!((again.head.status, again.body.len()), (304, 0));
    assert_eq!(get(&site, "/ui/", &[("If-None-Match", "\"other\"")]).body, first.body);
    assert_eq!(get(&site, "/spinney/v1/nodes", &[]).head.header("Cache-Control"), Some("no-store"));
}

#[test]
fn a_server_has_the_routes_but_no_page_by_default() {
    let (_running, address) = start(Server::new(Store::in_memory()));
    let status = |target| Client::new(address).unwrap().call("GET", target, None).unwrap().head.status;
    assert_eq!([status("/ui"), status("/ui/"), status("/spinney/v1/nodes")], [404, 404, 200]);
}

#[tokio::test]
async fn the_page_works_below_a_path_of_another_router() {
    let mut router = axum::Router::new().nest("/admin", Server::new(Store::in_memory()).ui(true).router());
    let mut get = |target| router.call(Request::get(target).body(Body::empty()).unwrap());
    assert_eq!(get("/admin/ui").await.unwrap().headers()["Location"], "ui/");
    let page = to_bytes(get("/admin/ui/").await.unwrap().into_body(), usize::MAX).await.unwrap();
    let page = str::from_utf8(&page).unwrap();
    assert!(page.contains("<title>") && !page.contains("=\"/"), "{page}");
    assert_eq!(get("/admin/spinney/v1/nodes/").await.unwrap().status(), 200);
}

#[test]
fn only_a_browser_is_led_from_the_root_to_the_page() {
    let site = Site::with(&[]);
    let html = ("Accept", "text/html,application/xhtml+xml,*/*;q=0.8");
    assert_eq!(get(&site, "/", &[html]).head.header("Location"), Some("ui/"));
    for headers in [&[][..], &[("Accept", "*/*")], &[html, ("User-Agent", "Java/17")]] {
        assert_eq!(get(&site, "/", headers).head.status, 404, "{headers:?}");
    }
}

#[test]
fn the_page_proves_its_origin_behind_a_proxy_that_replaces_the_host() {
    let site = Site::with(&[]);
    let origin = ("Origin", "http://front.example");
    let same_origin = ("X-Spinney-Same-Origin", "1");
    let status = |headers: &[(&str, &str)]| get(&site, "/spinney/v1/nodes", headers).head.status;
    assert_eq!(status(&[origin]), 403);
    assert_eq!(status(&[origin, same_origin]), 200);
    assert_eq!(status(&[origin, same_origin, ("Sec-Fetch-Site", "cross-site")]), 403);

    // The header proves something only as long as browsers do not let other pages send it.
    let head = get(&site, "/version", &[origin]).head;
    assert_eq!(head.header("Access-Control-Allow-Headers"), Some("accept, content-type, authorization"));
}
