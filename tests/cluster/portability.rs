//! Clusters under the limits of macOS, and on an old Linux.

use std::fs::File;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use spinney::testing::Cluster;
use spinney::testing::internals::Proxy;

use crate::support::member_builders::MemberBuilders;
use crate::support::run::Run as _;
use crate::support::{directory, this_program};

/// Variable that is set in the process which has the limit.
const LIMITED: &str = "SPINNEY_LIMITED";

const ONE_LOOPBACK_ADDRESS: &str = "
#include <errno.h>
#include <netinet/in.h>
#include <sys/syscall.h>
#include <unistd.h>

int bind(int socket, const struct sockaddr *address, socklen_t length) {
    const struct sockaddr_in *ipv4 = (const struct sockaddr_in *)address;
    if (address->sa_family == AF_INET && ipv4->sin_addr.s_addr != htonl(INADDR_LOOPBACK)) {
        errno = EADDRNOTAVAIL;
        return -1;
    }
    return syscall(SYS_bind, socket, address, length);
}
";

/// Runs the calling test again through `command`, which starts this test binary under a limit.
fn pass_in(command: &mut Command) {
    let output = command.args(["--exact", std::thread::current().name().unwrap()]).env(LIMITED, "1").run();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("test result: ok. 1 passed"), "{printed}");
}

#[test]
fn a_test_cluster_raises_the_soft_limit_on_open_files() {
    if std::env::var_os(LIMITED).is_none() {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"ulimit -Sn 24 && exec "$@""#, "sh"]).arg(std::env::current_exe().unwrap());
        return pass_in(&mut shell);
    }
    Cluster::start(3).unwrap().store(0).set("/a", "1").unwrap();
}

#[test]
fn a_proxy_can_be_dropped_at_the_hard_limit_on_open_files() {
    if std::env::var_os(LIMITED).is_none() {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"ulimit -n 64 && exec "$@""#, "sh"]).arg(std::env::current_exe().unwrap());
        return pass_in(&mut shell);
    }
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = Proxy::start(server.local_addr().unwrap());
    // The drop is at risk only once the thread of the proxy is blocked in `accept`.
    std::thread::sleep(Duration::from_millis(50));
    let files: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).take(64).collect();
    assert!(files.len() < 64);
    drop(proxy);
}

#[test]
fn members_start_with_one_loopback_address() {
    if std::env::var_os(LIMITED).is_none() {
        let scratch = directory();
        return pass_in(&mut this_program::command_with_preloaded(ONE_LOOPBACK_ADDRESS, scratch.path()));
    }
    MemberBuilders::new(3, |builder| builder).open_all()[0].set("/a", "1").unwrap();
}

/// The standard library refers to `statx` weakly, which `nm` shows as `w` instead of `U`.
#[test]
fn an_application_links_without_the_function_statx() {
    let output = Command::new("nm").arg("-D").arg(std::env::current_exe().unwrap()).run();
    let symbols = String::from_utf8_lossy(&output.stdout);
    assert!(symbols.contains(" U read") && !symbols.contains(" U statx"), "{symbols}");
}
