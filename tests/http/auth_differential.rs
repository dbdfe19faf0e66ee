//! Sends random requests to `/v2/auth`, and authorized ones to keys, to this server and to etcd. Compares the
//! responses.
//!
//! Without etcd on the machine, the test is skipped. `SPINNEY_SEED` and `SPINNEY_REQUESTS` change the
//! requests and their number.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::differential::pick;
use crate::etcd::Etcd;
use crate::harness::{self, basic};
use crate::support::Random;
use crate::support::http_client::{Client, Response};
use spinney::Store;

/// Default number of requests, and default seed. Each request with a password takes long, because etcd hashes
/// it.
const REQUESTS: u64 = 500;
const SEED: u64 = 20_261_126;

/// Maximum number of differences in a report.
const DIFFERENCES_MAX: usize = 10;

/// First requests: method, target, credentials and body. They check that the user `root` keeps its role, and
/// that the pattern `*`, which etcdctl refuses, matches all keys.
const FIRST_REQUESTS: &[(&str, &str, &str, &str)] = &[
    ("PUT", "/v2/auth/users/root", "", r#"{"user":"root","password":"p"}"#),
    ("PUT", "/v2/auth/users/root", "", r#"{"user":"root","grant":["root"]}"#),
    ("PUT", "/v2/auth/users/root", "", r#"{"user":"root","revoke":["root"]}"#),
    ("PUT", "/v2/auth/users/root", "", r#"{"user":"root","grant":["root"]}"#),
    ("PUT", "/v2/auth/users/root", "", r#"{"user":"root","grant":["guest"]}"#),
    ("PUT", "/v2/auth/users/root", "", r#"{"user":"root","revoke":["root"]}"#),
    ("PUT", "/v2/auth/users/root", "", r#"{"user":"root","password":"p"}"#),
    ("PUT", "/v2/keys/star/light?value=1", "", ""),
    ("PUT", "/v2/auth/roles/star", "", r#"{"role":"star","permissions":{"kv":{"read":["*"]}}}"#),
    ("PUT", "/v2/auth/users/star", "", r#"{"user":"star","password":"p","roles":["star"]}"#),
    ("PUT", "/v2/auth/enable", "", ""),
    ("GET", "/v2/keys/star/light", "star:p", ""),
    ("GET", "/v2/keys/star?recursive=true", "star:p", ""),
    ("PUT", "/v2/keys/star/light?value=2", "star:p", ""),
    ("PUT", "/v2/auth/roles/star", "root:p", r#"{"role":"star","grant":{"kv":{"write":["*"]}}}"#),
    ("PUT", "/v2/keys/star/light?value=3", "star:p", ""),
    ("DELETE", "/v2/keys/star?recursive=true", "star:p", ""),
    ("DELETE", "/v2/auth/enable", "root:p", ""),
];

const USERS: &[&str] = &["root", "u", "v", "w x", "é", "<u>"];
const ROLES: &[&str] = &["root", "guest", "r", "s", "a b", "é&"];
const PATTERNS: &[&str] = &["/*", "*", "/a", "/a/*", "/a*", "/b/", "/d/é", "/a b", "", "/a//b", "/<b>"];

/// A request to both servers.
#[derive(Debug)]
struct Request {
    method: &'static str,
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Option<Vec<u8>>,
}

fn encoded(name: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./*".contains(&byte);
    name.bytes()
        .map(|byte| if plain(byte) { char::from(byte).into() } else { format!("%{byte:02x}") })
        .collect()
}

/// Returns a JSON list of random names. Some are invalid.
fn list(random: &mut Random, names: &[&str]) -> String {
    match random.below(16) {
        0 => return "null".to_owned(),
        1 => return "[]".to_owned(),
        2 => return pick(random, &["{}", "\"r\"", "[1]", "[null]", "[[\"r\"]]", "[\"\\ud800\"]"]).to_owned(),
        _ => {}
    }
    let count = 1 + random.below(3);
    let names: Vec<_> = (0..count).map(|_| format!("{:?}", pick(random, names))).collect();
    format!("[{}]", names.join(","))
}

/// Returns the name of a field, sometimes in upper case.
fn field(random: &mut Random, name: &str) -> String {
    if random.one_in(30) { name.to_uppercase() } else { name.to_owned() }
}

/// Returns a JSON object with these fields. Some are invalid.
fn object(random: &mut Random, fields: &[(String, String)]) -> Vec<u8> {
    let fields: Vec<_> = fields.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
    let mut text = format!("{{{}}}", fields.join(","));
    match random.below(60) {
        0 => text.truncate(text.len() - 1),
        1 => text.push_str(" trailing"),
        2 => text.insert_str(0, " \r\n\t"),
        3 => {
            text = pick(
                random,
                &["", "null", "[]", "1", "\"u\"", "{", "[\"u\",\"p\"]", "tru", "{\"user\":\"u\",}"],
            )
            .to_owned()
        }
        4 => text.insert_str(1, "\"more\":{\"a\":[1,2.5e3,null,true]},"),
        5 => text.insert_str(1, "\"user\":\"other\",\"role\":\"other\","),
        _ => {}
    }
    let mut bytes = text.into_bytes();
    if random.one_in(60) {
        let at = random.below(bytes.len() as u64 + 1) as usize;
        bytes.insert(at, 0xff);
    }
    bytes
}

fn user(random: &mut Random, name: &str) -> Vec<u8> {
    let user = if random.one_in(15) { pick(random, USERS) } else { name };
    let mut fields = vec![(field(random, "user"), format!("{user:?}"))];
    let password = pick(random, &["\"p\"", "\"p\"", "\"p\"", "\"q\"", "\"\"", "null", "1"]);
    if !random.one_in(4) {
        fields.push((field(random, "password"), password.to_owned()));
    }
    for (list_name, odds) in [("roles", 4), ("grant", 3), ("revoke", 6)] {
        if random.one_in(odds) {
            fields.push((field(random, list_name), list(random, ROLES)));
        }
    }
    object(random, &fields)
}

fn permissions(random: &mut Random) -> String {
    match random.below(30) {
        0 => return "null".to_owned(),
        1 => return "{}".to_owned(),
        2 => {
            return pick(
                random,
                &["{\"kv\":null}", "{\"kv\":{}}", "{\"kv\":[]}", "[]", "{\"KV\":{\"Read\":[\"/a\"]}}"],
            )
            .to_owned();
        }
        _ => {}
    }
    let (read, write) = (list(random, PATTERNS), list(random, PATTERNS));
    match random.below(3) {
        0 => format!("{{\"kv\":{{\"read\":{read},\"write\":{write}}}}}"),
        1 => format!("{{\"kv\":{{\"read\":{read}}}}}"),
        _ => format!("{{\"kv\":{{\"write\":{write}}}}}"),
    }
}

fn role(random: &mut Random, name: &str) -> Vec<u8> {
    let role = if random.one_in(15) { pick(random, ROLES) } else { name };
    let mut fields = vec![(field(random, "role"), format!("{role:?}"))];
    for (list_name, odds) in [("permissions", 2), ("grant", 3), ("revoke", 5)] {
        if random.one_in(odds) {
            fields.push((field(random, list_name), permissions(random)));
        }
    }
    object(random, &fields)
}

/// Returns a random `Authorization` header. Most have the user `root`, whose password is `p` or `q`.
fn credentials(random: &mut Random) -> Option<String> {
    match random.below(12) {
        0..6 => Some(basic("root:p")),
        6 => Some(basic("root:q")),
        7 => Some(basic(&format!("{}:{}", pick(random, USERS), pick(random, &["p", "q", ""])))),
        8 if random.one_in(2) => Some(basic("unknown:p")),
        8 if random.one_in(3) => Some(
            pick(
                random,
                &[
                    "",
                    "Basic",
                    "Basic ",
                    "Basic !",
                    "basic cm9vdDpw",
                    "Bearer x",
                    "Basic cm9vdA==",
                    "Basic cm9vdDpw=",
                    "Basic  cm9vdDpw",
                ],
            )
            .to_owned(),
        ),
        _ => None,
    }
}

fn auth_request(random: &mut Random, is_enabled: bool) -> Request {
    let method = pick(random, &["GET", "GET", "PUT", "PUT", "PUT", "PUT", "DELETE", "POST", "HEAD"]);
    let method: &'static str = if random.one_in(3) && method != "GET" { "PUT" } else { method };
    let (name, kind) =
        if random.one_in(2) { (pick(random, USERS), "users") } else { (pick(random, ROLES), "roles") };
    let (target, body) = match random.below(20) {
        0..2 => ("/v2/auth/enable".to_owned(), None),
        2 => (format!("/v2/auth/{kind}"), None),
        3 => (
            pick(
                random,
                &[
                    "/v2/auth/enable/",
                    "/v2/auth/users/",
                    "/v2/auth/roles/",
                    "/v2/auth",
                    "/v2/auth/",
                    "/v2/auth/users/u/",
                    "/v2/auth/users/a/b",
                    "/v2/auth/userss",
                ],
            )
            .to_owned(),
            None,
        ),
        _ => {
            let body = if kind == "users" { user(random, name) } else { role(random, name) };
            (format!("/v2/auth/{kind}/{}", encoded(name)), (method == "PUT").then_some(body))
        }
    };
    let mut headers = Vec::new();
    // While authorization is disabled, credentials have no effect.
    let credentials = if is_enabled || random.one_in(10) { credentials(random) } else { None };
    headers.extend(credentials.map(|credentials| ("Authorization", credentials)));
    if body.is_some() && !random.one_in(10) {
        headers.push(("Content-Type", "application/json".to_owned()));
    }
    Request { method, target, headers, body }
}

fn keys_request(random: &mut Random) -> Request {
    let method = pick(random, &["GET", "GET", "HEAD", "PUT", "PUT", "POST", "DELETE"]);
    let path = pick(
        random,
        &[
            "",
            "/",
            "/a",
            "/a/",
            "/a/b",
            "/ab",
            "/b",
            "/b/",
            "/d/%c3%a9",
            "/a%20b",
            "/%61",
            "/a%2Fb",
            "/%3Cb%3E",
            "/_h",
        ],
    );
    let query = pick(
        random,
        &["", "", "", "?recursive=true", "?recursive=true&dir=true", "?quorum=true", "?recursive=maybe"],
    );
    let mut headers: Vec<_> = credentials(random).map(|value| ("Authorization", value)).into_iter().collect();
    let body = (method == "PUT").then(|| b"value=1".to_vec());
    if body.is_some() {
        headers.push(("Content-Type", "application/x-www-form-urlencoded".to_owned()));
    }
    Request { method, target: format!("/v2/keys{path}{query}"), headers, body }
}

/// Returns a request to change a member that does not exist.
fn members_request(random: &mut Random) -> Request {
    const URLS: &[&str] = &[
        "\"http://h:1\"",
        "\"http://h:1\"",
        "\"http://h:1\"",
        "\" http://h:1\\n\"",
        "\"h:1\"",
        "\"127.0.0.1:1\"",
        "\"http://h\"",
        "\"http://h:x\"",
        "\"http://h:1/\"",
        "\"http://h:1/a\"",
        "\"ftp://h:1\"",
        "\"http://h:1?a=b#c\"",
        "\"%zz\"",
        "\"http://h/%zz\"",
        "\"\"",
        "null",
        "1",
        "\":1\"",
        "\"http://\"",
        "\"http://[::1]:1\"",
        "\"http://[::1\"",
        "\"http://[::1]\"",
        "\"http://a b:1\"",
        "\"http://%41:1\"",
        "\"http://u:p@h:1\"",
        "\"http://a:1:2\"",
        "\"HTTP://h:1\"",
        "\"http:h:1\"",
        "\"http://h\\u0001:1\"",
        "\"//h:1\"",
        "\"/a:b\"",
        "\"a/b:c\"",
        "\"http://h:1:x\"",
        "\"*\"",
    ];
    const OTHERS: &[&str] =
        &["null", "1", "\"x\"", "{}", "true", "-", "[", "[1,]", "\"\\u12\"", "tru", "nul ", "1.", "1e", "01"];
    let urls: Vec<_> = (0..random.below(3)).map(|_| pick(random, URLS)).collect();
    let value =
        if random.one_in(8) { pick(random, OTHERS).to_owned() } else { format!("[{}]", urls.join(",")) };
    let name = field(random, "peerURLs");
    let body = object(random, &[(name, value)]);
    let types =
        ["application/json", "application/json", "Application/JSON;x", "Application/JSON", "text/plain", ""];
    let content_type = if random.one_in(8) { pick(random, &types) } else { types[0] };
    let targets = ["/v2/members/abc", "/v2/members/abc", "/v2/members/", "/v2/members/zz", "/v2/members"];
    let target = pick(random, &targets).to_owned();
    let headers = vec![("Content-Type", content_type.to_owned())];
    Request { method: "PUT", target, headers, body: Some(body) }
}

fn plain(method: &'static str, target: &str) -> Request {
    Request { method, target: target.to_owned(), headers: Vec::new(), body: None }
}

fn request(random: &mut Random, is_enabled: bool) -> Request {
    match random.below(100) {
        0..2 => plain("PUT", "/v2/auth/enable"),
        2..5 => plain("GET", pick(random, &["/v2/members", "/version", "/v2/machines", "/v2/auth/enable"])),
        5 => plain("DELETE", pick(random, &["/v2/members/abc", "/v2/members/+1", "/v2/members/"])),
        6..30 if !is_enabled => members_request(random),
        6..40 if is_enabled => keys_request(random),
        30..36 => keys_request(random),
        _ => auth_request(random, is_enabled),
    }
}

/// Returns the requests after which `request` has the same effect on both servers. Unlike etcd, this server
/// gives guests no permissions by itself, and revokes a role that it removes.
fn preparations(request: &Request) -> Vec<Request> {
    let put = |target: String, body: String| Request {
        method: "PUT",
        target,
        headers: request.headers.clone(),
        body: Some(body.into_bytes()),
    };
    if request.method == "PUT" && request.target == "/v2/auth/enable" {
        let guest = r#"{"role":"guest","permissions":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
        return vec![put("/v2/auth/roles/guest".to_owned(), guest.to_owned())];
    }

    let is_removed = |role: &&&str| {
        request.method == "DELETE" && request.target == format!("/v2/auth/roles/{}", encoded(role))
    };
    let Some(role) = ROLES[1..].iter().find(is_removed) else { return Vec::new() };
    let revoke = |user: &&str| {
        put(
            format!("/v2/auth/users/{}", encoded(user)),
            format!(r#"{{"user":{user:?},"revoke":[{role:?}]}}"#),
        )
    };
    USERS.iter().map(revoke).collect()
}

/// Sends a request. Returns `None` if the server closes the connection, as etcd does after a panic.
fn send(client: &mut Option<Client>, address: SocketAddr, request: &Request) -> Option<Response> {
    let mut open = client.take().unwrap_or_else(|| Client::new(address).unwrap());
    let headers: Vec<_> = request.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    open.send(request.method, &request.target, &headers, request.body.as_deref()).unwrap();
    let response = open.read_response(request.method).ok()?;
    if response.head.header("Connection") != Some("close") {
        *client = Some(open);
    }
    Some(response)
}

/// Returns the parts of a response that must be equal: not the indexes, the version or the list of members.
fn comparable(request: &Request, response: &Response) -> (u16, Vec<String>, String) {
    let mut headers: Vec<_> = response
        .head
        .headers
        .iter()
        .filter(|(name, _)| {
            !["date", "content-length", "transfer-encoding"].contains(&name.to_lowercase().as_str())
        })
        .map(|(name, value)| match name.to_lowercase().as_str() {
            name if name.starts_with("x-etcd") || name.starts_with("x-raft") => name.to_owned(),
            name => format!("{name}: {value}"),
        })
        .collect();
    headers.sort_unstable();
    let mut text = response.text().replace(": log in, or grant the key to the role guest", "");
    // A user who may only write does not get the previous value.
    let is_root = request.headers.iter().any(|(_, value)| *value == basic("root:p"));
    if !is_root && let Some(at) = text.find("\"prevNode\"") {
        let previous = text.split_off(at);
        text += &previous.replace("\"value\":\"1\"", "\"value\":\"\"");
    }
    if request.method == "GET" && request.target == "/v2/members"
        || request.target.starts_with("/v2/machines")
        || request.target == "/version"
    {
        text.clear();
    }
    for field in ["\"modifiedIndex\":", "\"createdIndex\":", "\"index\":", "/0000"] {
        let mut from = 0;
        while let Some(at) = text[from..].find(field) {
            from += at + field.len();
            let digits = text[from..].bytes().take_while(u8::is_ascii_digit).count();
            text.replace_range(from..from + digits, "");
        }
    }
    match serde_json::from_str(&text.replace("Index\":", "Index\":0")) {
        // etcd's listings have a random order.
        Ok(serde_json::Value::Object(fields))
            if fields.get("node").is_some_and(|node| node["nodes"].is_array()) =>
        {
            let mut bytes = text.into_bytes();
            bytes.sort_unstable();
            text = String::from_utf8_lossy(&bytes).into_owned();
        }
        _ => {}
    }
    (response.head.status, headers, text)
}

#[test]
#[ignore = "long"]
fn authorization_is_that_of_etcd() {
    let Some(etcd) = Etcd::start() else {
        println!("skipped: etcd is not installed");
        return;
    };
    let (_running, ours) = harness::serve(&Store::in_memory());
    let (mut etcd_client, mut own_client) = (None, None);
    let variable = |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let (requests, seed) = (variable("SPINNEY_REQUESTS", REQUESTS), variable("SPINNEY_SEED", SEED));
    let mut random = Random::new(seed);
    let (mut statuses, mut differences) = (BTreeMap::new(), Vec::new());
    let (mut is_enabled, mut without_response) = (false, 0);
    for number in 0..requests {
        let request = match FIRST_REQUESTS.get(number as usize) {
            Some(&(method, target, credentials, body)) => Request {
                headers: (!credentials.is_empty())
                    .then(|| ("Authorization", basic(credentials)))
                    .into_iter()
                    .collect(),
                body: (!body.is_empty()).then(|| body.as_bytes().to_vec()),
                ..plain(method, target)
            },
            None => request(&mut random, is_enabled),
        };
        // etcd checks a guest's recursive request like a plain one.
        let is_guest =
            request.headers.iter().all(|(name, value)| *name != "Authorization" || value.is_empty());
        if is_enabled && is_guest && request.target.contains("recursive=true") {
            continue;
        }
        for preparation in preparations(&request) {
            if send(&mut etcd_client, etcd.address, &preparation).is_some() {
                send(&mut own_client, ours, &preparation);
            }
        }

        let expected = send(&mut etcd_client, etcd.address, &request);
        if expected.is_none() && request.method != "GET" {
            // etcd has panicked before it executed the write. This server would execute it.
            without_response += 1;
            continue;
        }
        let actual = send(&mut own_client, ours, &request).expect("this server responds to all requests");
        let Some(expected) = expected else {
            without_response += 1;
            continue;
        };
        let kind = if request.target.starts_with("/v2/auth") { "auth" } else { "else" };
        *statuses.entry((kind, expected.head.status)).or_insert(0) += 1;
        // Revoking all keys from guests succeeds here even if it changes nothing.
        let is_idle_revocation = request.target == "/v2/auth/roles/guest"
            && expected.text().contains("Role not updated")
            && actual.head.status == 200;
        if !is_idle_revocation && comparable(&request, &actual) != comparable(&request, &expected) {
            let Request { method, target, headers, body } = request;
            let body = body.map(|body| String::from_utf8_lossy(&body).into_owned());
            let shown = |response: &Response| {
                format!("{} {:?} {}", response.head.status, response.head.headers, response.text())
            };
            differences.push(format!(
                "request {number}: {method} {target} {headers:?} {body:?}\n  spinney: {}\n  etcd:    {}",
                shown(&actual),
                shown(&expected)
            ));
            if differences.len() == DIFFERENCES_MAX {
                break;
            }
        }
        let response = send(&mut etcd_client, etcd.address, &plain("GET", "/v2/auth/enable")).unwrap();
        is_enabled = response.text().contains("true");
    }
    println!(
        "{requests} requests, {without_response} without a response of etcd; responses by status: {statuses:?}"
    );
    assert!(differences.is_empty(), "seed {seed}:\n{}", differences.join("\n"));
    assert!(without_response <= requests / 100, "{without_response} requests have no response");
    assert!(statuses.len() >= 9, "the requests cover too few statuses: {statuses:?}");
}
