//! TLS between members.

use std::fs;
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use crate::refusal;
use crate::support::addresses::free_addresses;
use crate::support::certificates::Authority;
use crate::support::cluster::{restart, start_cluster, wait_for_leader};
use crate::support::{directory, quick_and_long, wait_until, with_quick_sizes};
use rcgen::CertificateParams;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use spinney::cluster::{PeerTls, Rejection};
use spinney::error::Refusal;
use spinney::internals::BootId;
use spinney::internals::net::{Endpoint, LocalIdentity, NetConfig};
use spinney::{Builder, Error, Store};
use tempfile::TempDir;

const SECRET: &str = "a secret of many words";

/// Timeout of requests that must end earlier.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between two checks of the certificate files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the options for the certificate `NAME.crt`.
fn tls(authority: &Authority, name: &str) -> PeerTls {
    let [certificate, key, ca] =
        [format!("{name}.crt"), format!("{name}.key"), "ca.crt".to_owned()].map(|name| authority.path(&name));
    PeerTls::new(certificate, key, ca).unwrap()
}

/// A member's directory and address.
struct Place {
    directory: TempDir,
    address: SocketAddr,
}

impl Place {
    fn new() -> Self {
        Self { directory: directory(), address: free_addresses(1)[0] }
    }

    fn host(&self) -> String {
        self.address.ip().to_string()
    }

    fn builder(&self, name: &str) -> Builder {
        let builder = with_quick_sizes(Store::builder()).dir(self.directory.path()).member(name);
        builder.listen(self.address.to_string()).request_timeout(TIMEOUT)
    }

    /// Options of a member that joins through `other`.
    fn joining(&self, name: &str, other: &Self) -> Builder {
        self.builder(name).join(other.address.to_string())
    }
}

/// Waits until a member has rejected a connection for this reason, and returns the description.
fn rejected(store: &Store, refusal: Refusal) -> String {
    let cluster = store.cluster().unwrap();
    let mut first = None;
    wait_until(format!("a rejection for {refusal:?}"), || {
        let rejected = cluster.rejected_connections();
        let found = rejected.into_iter().find(|one| one.rejection == Rejection::Refused(refusal));
        first = found.map(|found| found.first);
        first.is_some()
    });
    first.unwrap()
}

quick_and_long!(members_with_certificates_replicate_and_elect_leaders, 1, 5);

fn members_with_certificates_replicate_and_elect_leaders(rounds: u32) {
    let authority = Authority::new("members");
    let hosts = ["n1.test", "n2.test", "n3.test"].map(str::to_owned);
    authority.sign_as("member", CertificateParams::new(hosts).unwrap());
    let options = tls(&authority, "member");
    let cluster = start_cluster(3, move |builder| {
        builder.segment_bytes(8 << 20).value_bytes(1 << 20).peer_tls(options.clone())
    });
    // Several frames, in both directions at the same time.
    let large = "0123456789abcdef".repeat(50_000);
    thread::scope(|scope| {
        for n in 0..3 {
            let (cluster, large) = (&cluster, &large);
            scope.spawn(move || {
                for round in 1..=rounds {
                    cluster.store(n).set(format!("/large/{n}"), large.as_str()).unwrap();
                    cluster.store(n).set(format!("/small/{n}"), round).unwrap();
                }
            });
        }
    });
    for store in cluster.running() {
        for n in 0..3 {
            assert_eq!(store.get_latest(format!("/small/{n}")).unwrap().parse(), Some(rounds));
            assert!(store.get(format!("/large/{n}")).unwrap().text() == Some(&large));
        }
    }
    let leader = wait_for_leader(&cluster);
    cluster.stop(leader);
    cluster.store((leader + 1) % 3).set("/after", "1").unwrap();
    restart(&cluster, leader);
    assert_eq!(cluster.store(leader).get_latest("/after").unwrap().text(), Some("1"));
}

#[test]
fn renewed_certificates_are_used_for_new_connections() {
    let (before, after) = (Authority::new("before"), Authority::new("after"));
    let (first, second) = (Place::new(), Place::new());
    before.sign_for("first", &first.host());
    before.sign_for("second", &second.host());
    let store = first.builder("n1").peer_tls(tls(&before, "first")).open().unwrap();
    drop(second.joining("n2", &first).peer_tls(tls(&before, "second")).open().unwrap());

    // The files of the member that runs are replaced, with those of another authority.
    after.sign_for("first", &first.host());
    after.sign_for("second", &second.host());
    for name in ["first.crt", "first.key", "ca.crt"] {
        fs::copy(after.path(name), before.path(name)).unwrap();
    }
    thread::sleep(CHECK_INTERVAL);
    let joined = second.builder("n2").peer_tls(tls(&after, "second")).open().unwrap();
    joined.set("/a", "1").unwrap();
    assert_eq!(store.get_latest("/a").unwrap().text(), Some("1"));
}

/// A running member whose files are `first.crt`, `first.key` and `ca.crt` in the directory of `authority`.
struct Renewing {
    store: Store,
    place: Place,
    authority: Authority,
}

impl Renewing {
    fn start() -> Self {
        Self::start_with(|authority, host| authority.sign_for("first", host))
    }

    fn start_with(sign: impl FnOnce(&Authority, &str)) -> Self {
        let authority = Authority::new("members");
        let place = Place::new();
        sign(&authority, &place.host());
        let store = place.builder("n1").peer_tls(tls(&authority, "first")).open().unwrap();
        Self { store, place, authority }
    }

    fn copy_from(&self, source: &Authority, names: &[&str]) {
        for name in names {
            fs::copy(source.path(name), self.authority.path(name)).unwrap();
        }
    }

    fn renew_from(&self, issuer: &Authority) {
        issuer.sign_for("first", &self.place.host());
        self.copy_from(issuer, &["first.crt", "first.key"]);
    }

    /// Begins a TLS handshake, so that the member reads its files. Returns whether a problem contains `text`.
    fn reports(&self, text: &str) -> bool {
        TcpStream::connect(self.place.address).unwrap().write_all(&[0x16, 3, 1]).unwrap();
        thread::sleep(CHECK_INTERVAL / 10);
        self.store.status().problems.iter().any(|problem| problem.contains(text))
    }

    /// Asserts that a server can join if it has a certificate from `issuer`, and trusts only that CA.
    fn assert_admits(&self, issuer: &Authority) {
        let place = Place::new();
        issuer.sign_for("second", &place.host());
        let joining = place.joining(&format!("n{}", place.address.port()), &self.place);
        joining.learner().peer_tls(tls(issuer, "second")).open().unwrap().set("/a", "1").unwrap();
    }
}

#[test]
#[ignore = "long"]
fn a_bad_renewal_is_a_problem_and_the_previous_certificate_stays_in_use() {
    let member = Renewing::start();
    let authority = &member.authority;
    let assert_refused = |why: &str| {
        wait_until(why, || member.reports(why));
        member.assert_admits(authority);
    };
    let renew = |change: fn(&mut CertificateParams)| {
        let mut params = CertificateParams::new([member.place.host()]).unwrap();
        change(&mut params);
        authority.sign_as("first", params);
    };

    member.renew_from(&Authority::new("others"));
    assert_refused("ca.crt has signed it");
    authority.sign_for("first", "db.test");
    assert_refused("lacks the advertised host");
    // This CA has the trusted one's name, but another key.
    member.renew_from(&Authority::new("members"));
    assert_refused("ca.crt has signed it");
    renew(|params| params.extended_key_usages = vec![ServerAuth]);
    assert_refused("extendedKeyUsage=serverAuth,clientAuth");
    renew(|params| params.not_after = rcgen::date_time_ymd(2020, 2, 1));
    assert_refused("it has expired at 2020-02-01");
    renew(|params| params.not_before = rcgen::date_time_ymd(3000, 1, 1));
    assert_refused("it is not valid before 3000-01-01");
    fs::copy(authority.path("second.key"), authority.path("first.key")).unwrap();
    assert_refused("it is not the key of the certificate");

    renew(|_| {});
    wait_until("the problem ends", || !member.reports("certificate"));
}

#[test]
#[ignore = "long"]
fn a_ca_is_rotated_whichever_file_is_replaced_first() {
    let certificate = &["first.crt", "first.key"][..];
    let ca = &["ca.crt"][..];
    for (earlier, later) in [(certificate, ca), (ca, certificate)] {
        let member = Renewing::start();
        let next = Authority::new("next");
        next.sign_for("first", &member.place.host());

        member.copy_from(&next, earlier);
        wait_until("the files do not fit together", || member.reports("ca.crt has signed it"));
        member.copy_from(&next, later);
        wait_until("the problem ends", || !member.reports("certificate"));
        member.assert_admits(&next);
    }
}

#[test]
#[ignore = "long"]
fn a_rotation_that_trusts_both_cas_meanwhile_raises_no_problem() {
    let member = Renewing::start();
    let next = Authority::new("next");
    let assert_works_with = |issuer| {
        thread::sleep(CHECK_INTERVAL);
        member.assert_admits(issuer);
        assert!(!member.reports("certificate"));
    };

    let both = [&member.authority, &next].map(|ca| fs::read_to_string(ca.path("ca.crt")).unwrap());
    member.authority.write("ca.crt", both.concat());
    assert_works_with(&member.authority);
    member.renew_from(&next);
    assert_works_with(&next);
    member.copy_from(&next, &["ca.crt"]);
    assert_works_with(&next);
}

#[test]
fn a_bad_renewal_replaces_an_expired_certificate_and_stays_a_problem() {
    let member = Renewing::start_with(|authority, host| authority.sign_expired("first", host));
    member.authority.sign_for("first", "db.test");
    let problem = "first.crt is in use for members, although its subjectAltName lacks";
    wait_until("the renewal is in use", || member.reports(problem));
    thread::sleep(CHECK_INTERVAL);
    assert!(member.reports(problem));
}

/// Each member may have its own CA, and list only those of its peers.
#[test]
fn a_member_that_does_not_trust_its_own_ca_can_renew_its_certificate() {
    let member = Renewing::start_with(|authority, host| {
        authority.sign_for("first", host);
        fs::copy(Authority::new("peers").path("ca.crt"), authority.path("ca.crt")).unwrap();
    });
    member.authority.write("first.crt", String::new());
    wait_until("the member reads its files", || member.reports("holds no certificate"));
    member.authority.sign_for("first", &member.place.host());
    wait_until("the renewal is in use", || !member.reports("certificate"));
}

#[test]
fn a_member_without_tls_and_one_with_it_report_the_difference() {
    let encrypted = || PeerTls::without_files().unwrap();
    for has_tls in [false, true] {
        let (first, second) = (Place::new(), Place::new());
        let with = |builder: Builder, has_tls| if has_tls { builder.peer_tls(encrypted()) } else { builder };
        let store = with(first.builder("n1"), has_tls).open().unwrap();
        let why = refusal(&with(second.joining("n2", &first), !has_tls));
        assert!(why.contains("only one of the members uses TLS"), "{why}");
        let why = rejected(&store, Refusal::TlsMissing);
        assert!(why.contains("only one of the members uses TLS"), "{why}");
        assert_eq!(store.cluster().unwrap().members().len(), 1);
    }
}

#[test]
fn members_with_invalid_certificates_are_refused() {
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let (first, second) = (Place::new(), Place::new());
    ours.sign_for("first", &first.host());
    let store = first.builder("n1").peer_tls(tls(&ours, "first")).open().unwrap();

    // The new member does not trust the first one.
    theirs.sign_for("second", &second.host());
    let joining = |tls| second.joining("n2", &first).peer_tls(tls);
    let why = refusal(&joining(tls(&theirs, "second")));
    assert!(why.contains("certificate is not valid here") && why.contains("UnknownIssuer"), "{why}");
    // The first one does not trust the new member.
    fs::copy(ours.path("ca.crt"), theirs.path("ca.crt")).unwrap();
    let why = refusal(&joining(tls(&theirs, "second")));
    assert!(why.contains("does not accept this member's certificate: the member does not trust"), "{why}");
    let why = rejected(&store, Refusal::Tls);
    assert!(why.contains("certificate"), "{why}");
    let why = refusal(&joining(PeerTls::without_files().unwrap()));
    assert!(why.contains("only one of the members has a certificate"), "{why}");
    // The certificate is for another host.
    ours.sign_for("elsewhere", "10.0.0.1");
    let other = Place::new();
    let elsewhere = other.builder("n1").peer_tls(tls(&ours, "elsewhere")).open().unwrap();
    ours.sign_for("second", &second.host());
    let why = refusal(&second.joining("n2", &other).peer_tls(tls(&ours, "second")));
    assert!(why.contains("10.0.0.1"), "{why}");
    drop(elsewhere);

    // A valid certificate also grants permission to join a cluster with authentication.
    store.set("/_spinney/auth/enabled", "true").unwrap();
    let second = joining(tls(&ours, "second")).open().unwrap();
    assert_eq!(second.get("/_spinney/auth/enabled").unwrap().text(), Some("true"));
}

#[test]
fn a_certificate_for_clients_only_is_none_of_a_member() {
    let authority = Authority::new("members and clients");
    let (first, second) = (Place::new(), Place::new());
    authority.sign_for("first", &first.host());
    let store = first.builder("n1").peer_tls(tls(&authority, "first")).open().unwrap();
    // Each certificate has its own file, because a member reloads a file that has changed.
    let signed = |name: &str, hosts: Vec<String>, purposes| {
        let mut params = CertificateParams::new(hosts).unwrap();
        params.extended_key_usages = purposes;
        authority.sign_as(name, params);
        tls(&authority, name)
    };
    for (tls, told, problem) in [
        (
            signed("client", vec![], vec![ClientAuth]),
            "not valid for both client and server authentication",
            "extendedKeyUsage=",
        ),
        (
            signed("client-with-host", vec![second.host()], vec![ClientAuth]),
            "not valid for both client and server authentication",
            "extendedKeyUsage=",
        ),
        (signed("no-host", vec![], vec![]), "it lacks the host", "subjectAltName="),
    ] {
        let why = refusal(&second.joining("n2", &first).peer_tls(tls.clone()));
        assert!(why.contains(told), "{why}");
        // A member that has run with such a certificate still starts, and says what to change.
        let place = Place::new();
        let problems = place.builder("n1").peer_tls(tls).open().unwrap().status().problems;
        assert!(problems.len() == 1 && problems[0].contains(problem), "{problems:?}");
    }
    assert!(rejected(&store, Refusal::Tls).contains("extendedKeyUsage=serverAuth,clientAuth"));
    assert_eq!(store.cluster().unwrap().members().len(), 1);

    // The source of a connection need not be the host in the certificate.
    let tls = signed("second", vec![second.host()], vec![ServerAuth, ClientAuth]);
    second.joining("n2", &first).peer_tls(tls).open().unwrap().set("/a", "1").unwrap();
}

/// Starts the member n1. Its CA has signed the certificate `web`, too, for a host that no member uses.
fn member_of_a_shared_ca() -> (Authority, Place, Store) {
    let authority = Authority::new("members and others");
    let place = Place::new();
    authority.sign_for("first", &place.host());
    authority.sign_for("web", "localhost");
    let store = place.builder("n1").peer_tls(tls(&authority, "first")).open().unwrap();
    (authority, place, store)
}

#[test]
fn a_certificate_for_another_host_gives_no_permission_to_join() {
    let (authority, first, store) = member_of_a_shared_ca();
    let cluster = store.cluster().unwrap();
    let second = Place::new();
    let joining = second.joining("n2", &first).peer_tls(tls(&authority, "web"));
    let expected = format!("does not name the host of its address {}", second.address);
    for is_enabled in ["false", "true"] {
        store.set("/_spinney/auth/enabled", is_enabled).unwrap();
        let why = refusal(&joining);
        assert!(why.contains(&expected), "{why}");
        assert_eq!(cluster.members().len(), 1);
    }

    // An entry that was added in advance is reserved for its host, too.
    cluster.add("", [second.address.to_string()]).unwrap();
    assert!(refusal(&joining).contains(&expected));
}

#[test]
fn with_authentication_a_certificate_replaces_only_a_member_of_its_host() {
    let (authority, first, store) = member_of_a_shared_ca();
    store.set("/_spinney/auth/enabled", "true").unwrap();
    let (old, new) = (Place::new(), Place::new());
    let old_id = store.cluster().unwrap().add("n2", [old.address.to_string()]).unwrap();

    let elsewhere = new.joining("n2", &first).advertise(format!("localhost:{}", new.address.port()));
    let why = refusal(&elsewhere.peer_tls(tls(&authority, "web")));
    assert!(why.contains(&format!("member remove {old_id}")), "{why}");

    authority.sign_for("local", &old.host());
    let same_host = TcpListener::bind((old.address.ip(), 0)).unwrap().local_addr().unwrap();
    let successor = old.joining("n2", &first).listen(same_host.to_string());
    let _successor = successor.peer_tls(tls(&authority, "local")).open().unwrap();
    assert!(store.cluster().unwrap().members().iter().all(|member| member.id != old_id));
}

#[test]
fn a_certificate_for_another_host_serves_an_existing_member_but_displaces_none() {
    let (authority, first, store) = member_of_a_shared_ca();
    let second = Place::new();
    authority.sign_for("local", &second.host());
    let start = |certificate| {
        second.joining("n2", &first).learner().peer_tls(tls(&authority, certificate)).open().unwrap()
    };
    let member = start("local");
    member.set("/a", "1").unwrap();

    // A store with a copy of the directory would find the original and give up, so the impostor is only an endpoint.
    let cluster = store.cluster().unwrap();
    let claimed = member.cluster().unwrap().member_id();
    let identity = LocalIdentity { cluster: cluster.id(), member: claimed, boot: BootId::new(1) };
    #[allow(clippy::disallowed_methods, reason = "the timeouts of sockets use the real clock")]
    let config = NetConfig { tls: Some(tls(&authority, "web")), ..NetConfig::new(Instant::now) };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (impostor, _events) = Endpoint::start(listener, identity, None, config, || {}).unwrap();
    impostor.set_peers(&[(cluster.member_id(), vec![cluster.address().to_string()])].into());
    rejected(&store, Refusal::Tls);
    member.set("/a", "2").unwrap();
    drop((impostor, member));

    start("web").set("/a", "3").unwrap();
}

#[test]
fn an_expired_ca_is_a_problem_of_its_member() {
    let (authority, place) = (Authority::expired("old"), Place::new());
    authority.sign_for("first", &place.host());
    let problems = place.builder("n1").peer_tls(tls(&authority, "first")).open().unwrap().status().problems;
    let expired = "ca.crt of the CA \"old\" has expired at 2020-02-01T00:00:00Z";
    assert!(problems.len() == 1 && problems[0].contains(expired), "{problems:?}");
}

#[test]
fn an_expired_certificate_is_a_problem_of_its_member_and_named_with_its_date() {
    let authority = Authority::new("members");
    let (first, second) = (Place::new(), Place::new());
    authority.sign_expired("first", &first.host());
    authority.sign_for("second", &second.host());
    let store = first.builder("n1").peer_tls(tls(&authority, "first")).open().unwrap();
    let problems = store.status().problems;
    let expired = "first.crt has expired at 2020-02-01T00:00:00Z: replace the file";
    assert!(problems.len() == 1 && problems[0].contains(expired), "{problems:?}");
    let why = refusal(&second.joining("n2", &first).peer_tls(tls(&authority, "second")));
    assert!(why.contains("not valid here: the certificate has expired at 2020-02-01T00:00:00Z"), "{why}");
}

#[test]
fn tls_without_certificates_needs_the_secret() {
    let (first, second) = (Place::new(), Place::new());
    let encrypted = |builder: Builder| builder.peer_tls(PeerTls::without_files().unwrap());
    let limited = first
        .builder("n1")
        .value_bytes(1 << 16)
        .transaction_bytes(1 << 17)
        .segment_bytes(1 << 20)
        .log_bytes(1 << 20);
    let store = encrypted(limited.secret(SECRET)).open().unwrap();
    let values = 100;
    (0..values).for_each(|n| _ = store.set(format!("/values/{n}"), "x".repeat(60_000)).unwrap());
    // The log does not have all values any more, so a new member gets a snapshot.
    store.snapshot().unwrap();
    let why = refusal(&encrypted(second.joining("n2", &first)));
    assert!(why.contains("only one of the members has a secret"), "{why}");
    let why = refusal(&encrypted(second.joining("n2", &first).secret("another one of many words")));
    assert!(why.contains("the secrets differ"), "{why}");
    let joined = encrypted(second.joining("n2", &first).secret(SECRET)).open().unwrap();
    assert_eq!(joined.get("/values").unwrap().children().count(), values);
    joined.set("/a", "1").unwrap();
    assert_eq!(store.get_latest("/a").unwrap().text(), Some("1"));
}

#[test]
fn certificates_replace_the_secret_beyond_loopback_and_encryption_alone_does_not() {
    let authority = Authority::new("members");
    let place = Place::new();
    authority.sign_for("first", &place.host());
    let builder = place.builder("n1").listen("0.0.0.0:0").advertise(place.address.to_string());
    let alone = builder.clone().peer_tls(PeerTls::without_files().unwrap()).open();
    assert!(matches!(alone, Err(Error::Net(spinney::error::NetError::Insecure { .. }))), "{alone:?}");
    builder.peer_tls(tls(&authority, "first")).open().unwrap();
}
