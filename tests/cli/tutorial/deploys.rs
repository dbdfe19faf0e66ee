//! The service of the tutorial in deploys that the page does not show: replicas start in any order, and are killed
//! and replaced.

use std::thread;
use std::time::Duration;

use super::start_shell;
use crate::support::transcripts::Shell;

const PEERS: &str = "peers=web-1=127.0.0.1:7001,web-2=127.0.0.1:7002,web-3=127.0.0.1:7003";

/// Starts the replica `web-N` with the store at `url`. The variable `webN` receives the id of its process.
fn start(shell: &mut Shell, n: u16, url: &str) {
    shell.run(&format!(
        "SPINNEY_STORE='{url}' SPINNEY_STORE_NAME=web-{n} ./service 2> web-{n}.log & web{n}=$!"
    ));
}

fn start_member(shell: &mut Shell, n: u16, options: &str) {
    start(shell, n, &format!("member:web-{n}?voters=3&serve=127.0.0.1:800{n}&{options}"));
}

fn wait_until_up(shell: &mut Shell, n: u16) {
    shell.expect(&format!("grep 'is up' web-{n}.log"), &format!("web-{n} is up"));
}

/// Kills a replica, and waits until it has exited. The shell's message about that is discarded.
fn kill(shell: &mut Shell, n: u16) {
    shell.run(&format!("kill -9 $web{n} && ! wait $web{n} 2> /dev/null"));
}

/// Sends all later commands to the server at port 8000 + `n`.
fn talk_to(shell: &mut Shell, n: u16) {
    shell.run(&format!("export ETCDCTL_ENDPOINTS=http://127.0.0.1:800{n}"));
}

/// Checks that exactly these replicas are registered, that the job runs, and that each replica has both a new edit
/// and the earlier edit of `workers`. The check would fail after a split brain.
fn assert_is_one_service(shell: &mut Shell, replicas: [u16; 3]) {
    shell.expect("spinney ls --sort /services", &replicas.map(|n| format!("/services/web-{n}\n")).concat());

    // The verdict is discarded, because it warns about members that were killed.
    let greeting = format!("Hello-{}", replicas[2]);
    shell.expect(&format!("spinney set /app/greeting {greeting} 2> /dev/null"), &greeting);
    for n in replicas {
        shell.expect(&format!("grep -m 1 {greeting} web-{n}.log"), "settings: … workers: 8 }");
    }
    shell.expect("spinney get /reports/latest", &format!("{greeting} from web-…"));
}

/// Starts three members in `order`. The single process runs until the first member takes its directory.
fn grow(order: [u16; 3], is_together: bool) {
    let Some(shell) = &mut start_shell() else { return };
    start(shell, 1, "dir:web-1?serve=127.0.0.1:8001");
    wait_until_up(shell, 1);
    talk_to(shell, 1);
    shell.expect("spinney set /app/workers 8", "8");

    let mut has_first = false;
    for n in order {
        if n == 1 {
            kill(shell, 1);
            shell.run("rm web-1.log");
            has_first = true;
        }
        start_member(shell, n, PEERS);
        if is_together {
            continue;
        }

        if has_first {
            wait_until_up(shell, n);
        } else {
            // Leave the empty members the time in which they would wrongly form a cluster of their own.
            shell.expect(&format!("ls -d web-{n}"), &format!("web-{n}"));
            thread::sleep(Duration::from_secs(1));
        }
    }

    assert_is_one_service(shell, [1, 2, 3]);
    shell.expect("spinney member list | grep -c clientURLs=http://127.0.0.1:800", "3");
}

#[test]
#[ignore = "long"]
fn one_process_becomes_three_replicas_in_each_order() {
    for orders in [[[1, 2, 3], [2, 3, 1], [3, 1, 2]], [[1, 3, 2], [2, 1, 3], [3, 2, 1]]] {
        thread::scope(|scope| {
            for order in orders {
                scope.spawn(move || grow(order, false));
            }
        });
    }
    grow([1, 2, 3], true);
}

#[test]
#[ignore = "long"]
fn three_replicas_are_replaced_by_three_with_new_names() {
    let Some(shell) = &mut start_shell() else { return };
    for n in 1..=3 {
        start_member(shell, n, PEERS);
    }
    for n in 1..=3 {
        wait_until_up(shell, n);
    }
    talk_to(shell, 1);
    shell.expect("spinney set /app/workers 8", "8");

    for new in 4..=6 {
        start_member(shell, new, &format!("listen=127.0.0.1:700{new}&join=127.0.0.1:700{}", new - 1));
        wait_until_up(shell, new);
        talk_to(shell, new);
        kill(shell, new - 3);
        // The next replica may be killed only when the new one has taken over the vote.
        shell.expect(&format!("spinney member list --roles | grep -c 'name=web-{new} .*voter'"), "1");
    }
    assert_is_one_service(shell, [4, 5, 6]);
}

#[test]
#[ignore = "long"]
fn a_killed_mirror_is_replaced() {
    const SERVER: &str = "http://127.0.0.1:8000";
    let Some(shell) = &mut start_shell() else { return };
    shell.run(&format!("spinney serve --listen-client-urls {SERVER} 2> server.log & server=$!"));
    talk_to(shell, 0);
    shell.expect("spinney set /app/workers 8", "8");
    for n in 1..=3 {
        start(shell, n, SERVER);
    }
    assert_is_one_service(shell, [1, 2, 3]);

    kill(shell, 1);
    start(shell, 4, SERVER);
    assert_is_one_service(shell, [2, 3, 4]);
}

#[test]
fn a_refused_registration_is_printed_once() {
    let Some(shell) = &mut start_shell() else { return };
    shell.run("spinney serve --listen-client-urls http://127.0.0.1:8000 2> server.log & server=$!");
    talk_to(shell, 0);
    start(shell, 1, "http://127.0.0.1:8000");
    shell.expect("spinney ls /services", "/services/web-1");
    shell.run(r#"curl -s http://127.0.0.1:8000/spinney/v1/txn -H "Content-Type: application/json" -d '{"operations": [{"remove": "/services", "recursive": true}, {"set": "/services", "value": ""}]}' > /dev/null"#);
    let count_refusals = "grep -c '/services/web-1 cannot be registered' web-1.log";
    shell.expect(count_refusals, "1");

    shell.run("spinney rm /services > /dev/null");
    shell.expect("grep -c '/services/web-1 is registered now' web-1.log", "1");
    shell.expect(count_refusals, "1");
}
