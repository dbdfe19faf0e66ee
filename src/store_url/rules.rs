//! Checks that the options of a store URL are consistent, and that the application was built with their
//! features.

use super::url::StoreUrl;
use crate::base::options::*;
use crate::error::Error;

/// Each row contains an option, the options of which it needs at least one, and the reason.
const DEPENDENCIES: &[(StoreOption, &[StoreOption], &str)] = &[
    (JOIN, &[LISTEN], "the other members must be able to reach this one"),
    (FOUNDER, &[JOIN], "the members in `peers` create their cluster together"),
    (LEAVE_ON_STOP, &[JOIN], "the members in `peers` are expected to return"),
    (LEAVE_ON_STOP, &[VOTERS], "a member that has left could otherwise not restart from its directory"),
    (CLUSTER_TOKEN, &[PEERS], "it only distinguishes clusters with the same initial members"),
    (PREVIOUS_SECRET_FILE, &[SECRET_FILE, SECRET], "a new secret must replace the previous one"),
    (PEER_CERT_FILE, &[PEER_KEY_FILE], "a certificate is useless without its key"),
    (PEER_CERT_FILE, &[PEER_CA_FILE], "members check each other's certificates"),
    (PEER_KEY_FILE, &[PEER_CERT_FILE], "a key is useless without its certificate"),
    (PEER_CA_FILE, &[PEER_CERT_FILE], "each member presents a certificate"),
    (CERT_FILE, &[KEY_FILE], "a certificate is useless without its key"),
    (KEY_FILE, &[CERT_FILE], "a key is useless without its certificate"),
    (CLIENT_URL, &[SERVE], "it applies to the HTTP server"),
    (HOST_WHITELIST, &[SERVE], "it applies to the HTTP server"),
    (CORS, &[SERVE], "it applies to the HTTP server"),
    (BODY_BYTES, &[SERVE], "it applies to the HTTP server"),
    (BODY_TIMEOUT, &[SERVE], "it applies to the HTTP server"),
    (BUFFER_BYTES, &[SERVE], "it applies to the HTTP server"),
    (WORKERS, &[SERVE], "it applies to the HTTP server"),
    (USER, &[PASSWORD_FILE, PASSWORD], "a user logs in with a password"),
    (PASSWORD, &[USER], "the mirror would otherwise connect as a guest"),
    (PASSWORD_FILE, &[USER], "the mirror would otherwise connect as a guest"),
];

/// Pairs of options that contradict each other.
const CONFLICTS: &[(StoreOption, StoreOption)] =
    &[(JOIN, PEERS), (SECRET, SECRET_FILE), (PASSWORD, PASSWORD_FILE), (PEER_AUTO_TLS, PEER_CERT_FILE)];

/// Whether this crate was built with `feature`, which is one of those that a URL can need.
pub(super) fn is_compiled_in(feature: &str) -> bool {
    let features = [
        ("cluster", cfg!(feature = "cluster")),
        ("connect", cfg!(feature = "connect")),
        ("connect-tls", cfg!(feature = "connect-tls")),
        ("http", cfg!(feature = "http")),
        ("tls", cfg!(feature = "tls")),
    ];
    features.contains(&(feature, true))
}

/// Checks `url` as a whole. `has_feature` is [`is_compiled_in`], except in tests.
pub(super) fn check(url: &StoreUrl, has_feature: impl Fn(&str) -> bool) -> Result<(), Error> {
    check_features(url, has_feature)?;

    for &(option, other) in CONFLICTS {
        if url.is_set(option) && url.is_set(other) {
            return Err(url.invalid(
                option,
                &format!("cannot be combined with `{}`: remove one of the two", other.name),
            ));
        }
    }
    for &(option, needed, reason) in DEPENDENCIES {
        if url.is_set(option) && !needed.iter().any(|other| url.is_set(*other)) {
            let needed: Vec<_> = needed.iter().map(|other| other.name).collect();
            return Err(url.invalid(option, &format!("needs `{}`, because {reason}", needed.join("` or `"))));
        }
    }

    if url.text(SERVE).and_then(socket_path).is_some() {
        check_unix_socket(url)?;
    }
    if url.mode == StoreMode::Member {
        check_member(url)?;
    }
    if url.mode == StoreMode::Mirror { check_mirror_tls(url) } else { check_server_tls(url) }
}

fn check_features(url: &StoreUrl, has_feature: impl Fn(&str) -> bool) -> Result<(), Error> {
    let is_mirror = url.mode == StoreMode::Mirror;
    let uses = [
        (url.mode == StoreMode::Member, "`member:`", "cluster"),
        (is_mirror, "a mirror", "connect"),
        (is_mirror && has_server_with(url, "https:"), "`https:`", "connect-tls"),
        (url.is_set(SERVE), "`serve`", "http"),
        (!is_mirror && url.is_set(CERT_FILE), "`cert_file`", "tls"),
        (url.is_set(PEER_CERT_FILE), "`peer_cert_file`", "tls"),
        (url.is_set(PEER_AUTO_TLS), "`peer_auto_tls`", "tls"),
    ];
    for (is_used, what, feature) in uses {
        if is_used && !has_feature(feature) {
            return Err(url.invalid_url(format!(
                "asks for {what}, which this program was built without: enable the feature `{feature}` of spinney"
            )));
        }
    }
    Ok(())
}

fn has_server_with(url: &StoreUrl, scheme: &str) -> bool {
    items(&url.target).any(|server| server.starts_with(scheme))
}

fn check_member(url: &StoreUrl) -> Result<(), Error> {
    // Without these options, the builder would create a new cluster. That must not happen just because a
    // shell has truncated the URL at an `&`.
    if !url.is_set(PEERS) && !url.is_set(JOIN) {
        let reason = "does not say where the cluster is: add `peers=NAME=HOST:PORT,…` or `join=HOST:PORT`";
        return Err(url.invalid_url(reason.to_owned()));
    }
    if !url.is_set(NAME) {
        return Err(url.invalid(NAME, "is missing, and the host's name cannot be used: add `name=web-1`"));
    }

    let peers = url.peers();
    for (position, (name, address)) in peers.iter().enumerate() {
        if peers[..position]
            .iter()
            .any(|(other_name, other_address)| other_name == name || other_address == address)
        {
            let reason =
                format!("repeats a name or an address at position {}: list each member once", position + 1);
            return Err(url.invalid(PEERS, &reason));
        }
    }
    if !peers.is_empty() && url.own_peer_address().is_none() {
        let names: Vec<_> = peers.iter().map(|(name, _)| *name).collect();
        let reason = format!(
            "must be one of the names in `peers` ({}); its default is the host's name",
            names.join(", ")
        );
        return Err(url.invalid(NAME, &reason));
    }
    Ok(())
}

fn check_unix_socket(url: &StoreUrl) -> Result<(), Error> {
    if cfg!(not(unix)) {
        return Err(url.invalid(SERVE, "cannot be a Unix socket on this system: write `127.0.0.1:PORT`"));
    }
    for option in [CERT_FILE, CA_FILE, HOST_WHITELIST] {
        if url.is_set(option) {
            return Err(
                url.invalid(option, "does not apply to a Unix socket: remove it, or write `serve=HOST:PORT`")
            );
        }
    }
    Ok(())
}

fn check_server_tls(url: &StoreUrl) -> Result<(), Error> {
    if url.is_set(CERT_FILE) && !url.is_set(SERVE) {
        return Err(url.invalid(CERT_FILE, "needs `serve`; TLS between members uses `peer_cert_file`"));
    }
    if url.is_set(CA_FILE) && !url.is_set(CERT_FILE) {
        return Err(url.invalid(CA_FILE, "needs `cert_file`, because only TLS can check client certificates"));
    }
    Ok(())
}

fn check_mirror_tls(url: &StoreUrl) -> Result<(), Error> {
    let uses_tls = has_server_with(url, "https:");
    if uses_tls && has_server_with(url, "http:") {
        return Err(url.invalid_url("mixes `http:` and `https:`: use the same for all servers".to_owned()));
    }
    if uses_tls && !url.is_set(CA_FILE) {
        let reason =
            "is missing: `https:` needs the CAs to trust, as in `ca_file=/etc/ssl/certs/ca-certificates.crt`";
        return Err(url.invalid(CA_FILE, reason));
    }
    for option in [CA_FILE, CERT_FILE] {
        if !uses_tls && url.is_set(option) {
            return Err(url.invalid(option, "is set, but no server would use it: write `https://HOST:PORT`"));
        }
    }
    Ok(())
}
