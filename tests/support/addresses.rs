//! Loopback addresses that no other test can take. Each cluster gets its own IP address in 127.0.0.0/8, so a member
//! that restarts finds its ports still free. macOS has only 127.0.0.1, so there each process claims blocks of ports.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

use socket2::{Domain, Socket, Type};

/// Port that acts as a lock on an IP address. A process owns the address for as long as it listens on this port.
const LOCK_PORT: u16 = 20_000;

/// First port that the system gives to programs that bind port 0.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// Distance between the first addresses of two processes with consecutive ids.
const PROCESS_DISTANCE: u32 = 64;

/// Greatest value of each of the lower three bytes of an address.
const ADDRESS_BYTE_MAX: u32 = 254;

/// The host of all clusters if the system has no other loopback address.
const SHARED_HOST: &str = "127.0.0.1";

/// Number of ports of [`SHARED_HOST`] that a process claims at once. The first one acts as the lock on the others.
const BLOCK_PORTS: u16 = 128;

/// The listeners by which this process holds its addresses and blocks.
static CLAIMS: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());

/// Returns a loopback address that no other cluster uses, in any process, while this process lives. Falls back to
/// [`SHARED_HOST`].
pub(crate) fn unique_host() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    super::raise_open_file_limit();
    let first = std::process::id().wrapping_mul(PROCESS_DISTANCE);
    for _ in 0..1_000 {
        let position = first.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let number = |power: u32| (position / ADDRESS_BYTE_MAX.pow(power) % ADDRESS_BYTE_MAX + 1) as u8;
        let host = Ipv4Addr::new(127, number(2), number(1), number(0));
        // There are more process ids than addresses, so two processes can get the same one.
        match TcpListener::bind((host, LOCK_PORT)) {
            Ok(claim) => {
                CLAIMS.lock().unwrap().push(claim);
                return host.to_string();
            }
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => return SHARED_HOST.to_owned(),
            Err(_) => {}
        }
    }
    panic!("port {LOCK_PORT} is taken on all loopback addresses");
}

/// Like [`unique_host`], for a test that needs fixed ports or a second address. Without such an address, prints
/// that the test is skipped, and returns `None`.
#[cfg(target_os = "linux")]
pub(crate) fn exclusive_host() -> Option<String> {
    let host = unique_host();
    if host == SHARED_HOST {
        eprintln!("skipped: {SHARED_HOST} is the only loopback address");
        return None;
    }
    Some(host)
}

/// Returns an unused port of `host`. Each port is returned once.
pub(crate) fn free_address(host: &str) -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(LOCK_PORT + 1);
    loop {
        let port = if host == SHARED_HOST { claimed_port() } else { NEXT.fetch_add(1, Ordering::Relaxed) };
        assert!((LOCK_PORT + 1..FIRST_EPHEMERAL_PORT).contains(&port), "all ports are given away");
        let address = SocketAddr::new(host.parse().unwrap(), port);
        if is_free(address) {
            return address;
        }
    }
}

/// Returns a port of [`SHARED_HOST`] that no other test gets, in any process, while this process lives.
fn claimed_port() -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap();
    if unused.is_empty() {
        let mut lock_ports = (LOCK_PORT..FIRST_EPHEMERAL_PORT - BLOCK_PORTS).step_by(BLOCK_PORTS.into());
        let claim = lock_ports.find_map(|port| TcpListener::bind((SHARED_HOST, port)).ok());
        let claim = claim.expect("a block of ports is free");
        let lock_port = claim.local_addr().unwrap().port();
        CLAIMS.lock().unwrap().push(claim);
        *unused = lock_port + 1..lock_port + BLOCK_PORTS;
    }
    unused.next().expect("the block has ports")
}

/// Whether a server can listen at `address`.
///
/// This binds the address without listening. A child process that another test starts may inherit the socket for a
/// moment, and an inherited listener would keep the address in use.
pub(crate) fn is_free(address: SocketAddr) -> bool {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&address.into()).is_ok()
}

/// Returns unused addresses on one host.
pub(crate) fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let host = unique_host();
    (0..count).map(|_| free_address(&host)).collect()
}

/// Returns names and unused addresses for initial members.
pub(crate) fn initial_members(count: usize) -> Vec<(String, String)> {
    (1..).zip(free_addresses(count)).map(|(n, address)| (format!("n{n}"), address.to_string())).collect()
}

pub(crate) fn url(address: SocketAddr) -> String {
    format!("http://{address}")
}

pub(crate) fn listener() -> TcpListener {
    super::raise_open_file_limit();
    TcpListener::bind("127.0.0.1:0").unwrap()
}
