//! Memory, CPU time and threads of `spinney serve` under large, deep and slow requests, as Linux reports them.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::servers::{Server, clear_variables, installed};
use crate::support::http_client::{Client, Response};
use crate::support::quick_and_long;
use crate::support::run::Run as _;

const MIB: usize = 1 << 20;
const FORM: (&str, &str) = ("Content-Type", "application/x-www-form-urlencoded");
const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Credentials of `root`, whose password is its name.
const ROOT: (&str, &str) = ("Authorization", "Basic cm9vdDpyb290");

/// Starts a server for values and transactions of 1 MiB, and for bodies of 10 MiB.
fn start(flags: &[&str]) -> Server {
    let sizes = ["--value-bytes", "1M", "--transaction-bytes", "1M", "--durability", "process"];
    Server::with_default_sizes(&[&sizes, flags].concat())
}

fn connect(server: &Server) -> Client {
    Client::new(server.url.strip_prefix("http://").unwrap().parse::<SocketAddr>().unwrap()).unwrap()
}

/// Sends a request such as `GET /version`.
fn call(server: &Server, request: &str, headers: &[(&str, &str)], body: &str) -> Response {
    let ((method, target), mut client) = (request.split_once(' ').unwrap(), connect(server));
    // The server may respond and close before it has read everything.
    let _ = client.send(method, target, headers, Some(body.as_bytes()));
    client.read_response(method).unwrap()
}

/// Resources that a server has used so far.
#[derive(Clone, Copy, Debug)]
struct Usage {
    peak_bytes: usize,
    /// CPU time in hundredths of a second.
    ticks: usize,
}

impl Usage {
    fn of(server: &Server) -> Self {
        let read = |name| fs::read_to_string(format!("/proc/{}/{name}", server.pid())).unwrap();
        let field =
            |text: &str, number| text.split_whitespace().nth(number).unwrap().parse::<usize>().unwrap();
        let (status, stat) = (read("status"), read("stat"));
        let (peak, stat) = (status.split_once("VmHWM:").unwrap().1, stat.rsplit_once(')').unwrap().1);
        Self { peak_bytes: field(peak, 0) << 10, ticks: field(stat, 11) + field(stat, 12) }
    }

    /// Returns the growth during `work`.
    fn during(server: &Server, work: impl FnOnce()) -> Self {
        let before = Self::of(server);
        work();
        let after = Self::of(server);
        Self {
            peak_bytes: after.peak_bytes.saturating_sub(before.peak_bytes),
            ticks: after.ticks - before.ticks,
        }
    }
}

/// A request of some size, and the expected result.
struct Case {
    request: String,
    headers: Vec<(&'static str, String)>,
    body: String,
    status: u16,
}

fn case(request: &str, (name, value): (&'static str, &str), body: String, status: u16) -> Case {
    Case { request: request.to_owned(), headers: vec![(name, value.to_owned())], body, status }
}

/// Repeats `item` for about `bytes` bytes, between `before` and `after`.
fn filled(before: &str, item: &str, after: &str, bytes: usize) -> String {
    [before, &item.repeat(bytes / item.len()), after].concat()
}

/// Joins distinct items for about `bytes` bytes.
fn numbered(separator: &str, bytes: usize, item: impl Fn(usize) -> String) -> String {
    (0..bytes / (item(1_000_000).len() + separator.len())).map(item).collect::<Vec<_>>().join(separator)
}

/// Returns requests for each route, with `percent` of the size that the route accepts at most. A group shares a
/// server. The number is the memory that the group may take per byte of its largest request.
fn cases(percent: usize) -> Vec<(usize, Vec<Case>)> {
    let [body, value, head, target] =
        [10 * MIB, MIB, MIB, 64 << 10].map(|limit| (limit - 1_000) * percent / 100);
    let (deep, none) = ("/a".repeat(999 * percent / 100), String::new);
    let txn = |body, status| case("POST /spinney/v1/txn", JSON, body, status);
    let operations = |rest: &str, items: String| format!("{{{rest}\"operations\":[{items}]}}");
    let mkdirs = |bytes| numbered(",", bytes, |n| format!(r#"{{"mkdir":"{n}"}}"#));
    let deep_mkdirs = |bytes| numbered(",", bytes, |n| format!(r#"{{"mkdir":"{n}{}"}}"#, "/a".repeat(999)));
    let patterns = |field: &str| {
        let patterns = numbered(",", value * 9 / 10, |n| format!("\"/a/{n}\""));
        format!(r#"{{"role":"r","{field}":{{"kv":{{"read":[{patterns}]}}}}}}"#)
    };
    let mut cases = vec![
        (6, vec![case("PUT /v2/keys/a", FORM, filled("value=1&x=", "%20", "", body), 201)]),
        (6, vec![case("PUT /v2/keys/a", FORM, filled("", "a&", "", body), 400)]),
        (6, vec![txn(filled(r#"{"operations":[["#, "[[[[0]]]],", "0]]}", body), 400)]),
        (6, vec![txn(filled(r#"{"operations":"#, "[", "", body), 400)]),
        (6, vec![txn(filled(r#"{"operations":""#, "\x7f", "\"}", body), 400)]),
        (6, vec![txn(operations("", mkdirs(body - 100) + ",0"), 400)]),
        (32, vec![txn(operations("", mkdirs(value)), 200)]),
        (32, vec![txn(operations("\"dry_run\":true,", mkdirs(value)), 200)]),
        (32, vec![txn(operations("", mkdirs(body - 100)), if percent == 100 { 413 } else { 200 })]),
        (32, vec![txn(operations("", deep_mkdirs(value / 2)), if percent == 100 { 500 } else { 200 })]),
        (
            32,
            vec![txn(
                operations("\"dry_run\":true,", deep_mkdirs(value / 2)),
                if percent == 100 { 500 } else { 200 },
            )],
        ),
        (
            32,
            vec![
                case("PUT /v2/auth/roles/r", JSON, patterns("permissions"), 201),
                case("GET /v2/auth/roles", JSON, none(), 200),
                case("PUT /v2/auth/roles/r", JSON, patterns("revoke"), 200),
            ],
        ),
        (
            6,
            vec![case(
                "PUT /v2/auth/users/u",
                JSON,
                filled(r#"{"user":"u","password":""#, "x", "\"}", body),
                201,
            )],
        ),
        (
            6,
            vec![case(
                "PUT /v2/keys/a",
                (FORM.0, &format!("a/b;{}", numbered(";", head, |n| format!("{n}=1")))),
                none(),
                201,
            )],
        ),
    ];
    for request in
        ["PUT /v2/auth/users/u", "PUT /v2/auth/roles/r", "POST /v2/members", "PUT /spinney/v1/leader"]
    {
        let shapes = [filled("[", "[[[[0]]]],", "0]", body), filled("", "{\"\":", "", body)];
        cases.push((6, shapes.map(|shape| case(request, JSON, shape, 400)).into()));
    }
    // Escapes make each response six times as large as its values.
    let large = || filled("value=", "<", "", value);
    cases.push((
        32,
        vec![
            case(&format!("PUT /v2/keys{deep}"), FORM, large(), 201),
            case(&format!("PUT /v2/keys{deep}"), FORM, large(), 200),
            case(&format!("PUT /v2/keys{deep}?prevValue=x"), FORM, none(), 412),
            case(&format!("GET /v2/keys{deep}?wait=true&waitIndex=5"), FORM, none(), 200),
            case("GET /v2/keys/a?recursive=true", FORM, none(), 200),
            case("GET /spinney/v1/history/a?recursive=true", FORM, none(), 200),
            case("GET /spinney/v1/history/a?recursive=true&index=4", FORM, none(), 200),
            case("POST /spinney/v1/revert/a?index=4", FORM, none(), 200),
            case("GET /spinney/v1/settings/a", FORM, none(), 200),
            case("GET /spinney/v1/snapshot", FORM, none(), 200),
            case("DELETE /v2/keys/a?recursive=true", FORM, none(), 200),
        ],
    ));
    let reports = ["/version", "/health", "/metrics", "/v2/machines", "/v2/stats/self", "/spinney/v1/status"];
    let with_large_head = |path: &str, status| {
        case(&format!("GET {path}"), ("X-Large", &"x".repeat(head - target - 100)), none(), status)
    };
    let mut heads =
        Vec::from(reports.map(|path| with_large_head(&filled(&format!("{path}?"), "a&", "", target), 200)));
    heads.push(with_large_head(&filled("/v2/keys", "/a/..", "", target), 301));
    heads.push(with_large_head(&filled("/v2/keys/", "%00", "", target), 404));
    cases.push((6, heads));
    cases
}

/// Sends the requests of a group to a new server, and returns their cost.
fn cost(bytes_per_byte: usize, group: &[Case]) -> Usage {
    // Argon2 takes 19 MiB, and the pages of the log and of the CLI's code count, too.
    const FIXED_BYTES: usize = 40 * MIB;
    let server = start(&["--tree-bytes", "32M"]);
    let usage = Usage::during(&server, || {
        for Case { request, headers, body, status } in group {
            let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
            let response = call(&server, request, &headers, body);
            assert_eq!(response.head.status, *status, "{request:.60} {body:.60}: {:.300}", response.text());
        }
    });
    let largest = group.iter().map(|case| case.body.len() + case.headers[0].1.len()).max().unwrap();
    let Case { request, body, .. } = &group[0];
    println!("{request:.40} {body:.40}: {largest} bytes, {usage:?}");
    assert!(
        usage.peak_bytes <= FIXED_BYTES + bytes_per_byte * largest,
        "{request:.60} {body:.60}: {usage:?}"
    );
    usage
}

/// Quadratic work would take a hundred times as long for ten times the input.
#[test]
#[ignore = "long"]
fn the_largest_input_of_each_route_takes_bounded_memory_and_linear_work() {
    for ((bytes_per_byte, tenth), (_, whole)) in cases(10).into_iter().zip(cases(100)) {
        let (small, large) = (cost(bytes_per_byte, &tenth), cost(bytes_per_byte, &whole));
        let Case { request, body, .. } = &whole[0];
        assert!(large.ticks <= 40 * (small.ticks + 5), "{request:.60} {body:.60}: {small:?}, {large:?}");
    }
}

/// No byte of the body is sent, so the response proves that the server has not waited for one.
#[test]
fn bodies_without_permissions_or_of_ten_times_the_limit_are_refused_unread() {
    let server = start(&[]);
    server.enable_authentication("reader", "/*");
    assert_eq!(call(&server, "DELETE /v2/auth/roles/guest", &[ROOT], "").head.status, 200);
    for (request, (_, content_type)) in [
        ("PUT /v2/keys/a", FORM),
        ("POST /spinney/v1/txn", JSON),
        ("PUT /spinney/v1/leader", JSON),
        ("POST /v2/members", JSON),
        ("PUT /v2/auth/users/u", JSON),
        ("PUT /v2/auth/roles/r", JSON),
    ] {
        for (user, length, status) in
            [(ROOT.1, 100 * MIB, 413), ("", 9 * MIB, 401), ("Basic cmVhZGVyOnJlYWRlcg==", 9 * MIB, 401)]
        {
            let (mut client, headers) =
                (connect(&server), format!("Authorization: {user}\r\nContent-Type: {content_type}"));
            client
                .send_raw(
                    format!("{request} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\r\n").as_bytes(),
                )
                .unwrap();
            assert_eq!(client.head().unwrap().status, status, "{request} {user}");
        }
    }
}

#[test]
#[ignore = "long"]
fn slow_readers_of_large_values_take_little_memory() {
    const READERS: usize = 100;
    let server = start(&[]);
    for n in 0..8 {
        let response = call(
            &server,
            &format!("PUT /v2/keys/d/{n}?noValueOnSuccess=true"),
            &[FORM],
            &filled("value=", "<", "", MIB),
        );
        assert_eq!(response.head.status, 201);
    }
    let usage = Usage::during(&server, || {
        let targets = [
            "/v2/keys/d",
            "/v2/keys/d/0?wait=true&waitIndex=4",
            "/v2/keys/d?wait=true&stream=true&recursive=true&waitIndex=4",
            "/spinney/v1/history/d?recursive=true",
        ];
        let read_head = |target: &&str| {
            let mut client = connect(&server);
            client.send("GET", target, &[], None).unwrap();
            assert_eq!(client.head().unwrap().status, 200);
            client
        };
        let mut clients: Vec<_> = targets.iter().cycle().take(READERS).map(read_head).collect();
        // While one response is read to its end, the others fill their sockets.
        let chunks = std::iter::from_fn(|| clients[0].chunk().unwrap());
        assert!(chunks.map(|chunk| chunk.len()).sum::<usize>() > 8 * 6 * MIB);
    });
    assert!(usage.peak_bytes < 8 * MIB + READERS * MIB / 4, "{usage:?}");
}

fn concurrent_large_bodies_stay_within_buffer_bytes(writers: usize) {
    let server = start(&["--buffer-bytes", "8M"]);
    let form = filled("value=1&x=", "x", "", MIB);
    let usage = Usage::during(&server, || {
        std::thread::scope(|scope| {
            for _ in 0..writers {
                scope.spawn(|| {
                    let status = call(&server, "PUT /v2/keys/a", &[FORM], &form).head.status;
                    assert!([200, 201, 503].contains(&status), "{status}");
                });
            }
        });
    });
    assert!(usage.peak_bytes < 16 * MIB, "{usage:?}");
}

quick_and_long!(concurrent_large_bodies_stay_within_buffer_bytes, 4, 100);

/// Each hash of a password takes 19 MiB. Whether glibc would keep that memory depends on what is allocated meanwhile.
#[test]
fn hashes_of_passwords_return_their_memory() {
    let server = start(&[]);
    let heap_bytes = || {
        let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        let kib = status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap();
        kib.parse::<usize>().unwrap() << 10
    };
    let before = heap_bytes();
    for n in 0..6 {
        let user = format!(r#"{{"user": "u{n}", "password": "p"}}"#);
        assert_eq!(call(&server, &format!("PUT /v2/auth/users/u{n}"), &[JSON], &user).head.status, 201);
        let value = filled("value=", "x", "", 100_000);
        assert_eq!(call(&server, &format!("PUT /v2/keys/{n}"), &[FORM], &value).head.status, 201);
    }
    let kept = heap_bytes().saturating_sub(before);
    assert!(kept < 16 * MIB, "{kept}");
}

#[test]
fn requests_are_served_at_the_thread_limit() {
    /// The limit does not apply to root.
    const UNPRIVILEGED: u32 = 65_534;
    let Some(prlimit) = installed("prlimit") else { return crate::skipped("prlimit") };
    let unprivileged = |mut command: Command| {
        if rustix::process::geteuid().is_root() {
            command.uid(UNPRIVILEGED).gid(UNPRIVILEGED);
        }
        command
    };
    // That user may have no access to the directory of the build, nor to `TMPDIR`.
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let program = directory.path().join("spinney");
    assert!(Command::new("cp").arg(env!("CARGO_BIN_EXE_spinney")).arg(&program).run().status.success());
    let mut command = unprivileged(Command::new(program));
    clear_variables(&mut command);
    let server = Server::serve(command, directory, &[]);
    server.enable_authentication("reader", "/*");
    let limit = ["--nproc=1:1", "--pid", &server.pid().to_string()];
    assert!(unprivileged(Command::new(prlimit)).args(limit).run().status.success());

    let large = filled("value=", "x", "", 200_000);
    for (request, body, status) in [
        ("PUT /v2/keys/a", &*large, 201),
        ("GET /v2/keys/?recursive=true", "", 200),
        ("PUT /v2/auth/users/u", r#"{"user": "u", "password": "p"}"#, 201),
        ("GET /health", "", 200),
        ("GET /metrics", "", 200),
        ("GET /spinney/v1/snapshot", "", 503),
        ("GET /spinney/v1/history/a?index=4", "", 503),
        ("POST /spinney/v1/revert/a?index=4", "", 503),
        ("POST /spinney/v1/txn", r#"{"dry_run": true, "operations": []}"#, 503),
    ] {
        let response = call(&server, request, &[ROOT, FORM], body);
        assert_eq!(response.head.status, status, "{request}: {:.300}", response.text());
        assert_eq!(response.text().contains("cannot start a thread"), status == 503, "{request}");
    }
}

#[test]
fn the_flag_limits_the_number_of_workers() {
    for workers in [1, 2] {
        let server = start(&["--workers", &workers.to_string()]);
        let count = || {
            let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
            let names =
                threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("comm")).ok());
            names.filter(|name| name == "spinney-http\n").count()
        };
        crate::support::wait_until("the workers run", || count() == workers);
    }
}
