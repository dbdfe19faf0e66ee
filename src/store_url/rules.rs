//! Checks that the options of a store URL fit together, and that the program was built with their features.

use super::options::{StoreMode, StoreUrl, items};
use crate::error::Error;

/// Each row contains an option, the options of which it needs at least one, and the reason.
const NEEDS: &[(&str, &[&str], &str)] = &[
    ("join", &["listen"], "the other members must be able to reach this one"),
    ("founder", &["join"], "the members in `peers` create their cluster together"),
    ("leave_on_stop", &["join"], "the members in `peers` are expected to return"),
    ("leave_on_stop", &["voters"], "a member that has left could otherwise not restart from its directory"),
    ("cluster_token", &["peers"], "it only distinguishes clusters with the same initial members"),
    ("previous_secret_file", &["secret_file", "secret"], "a new secret must replace the previous one"),
    ("peer_cert_file", &["peer_key_file"], "a certificate is useless without its key"),
    ("peer_cert_file", &["peer_ca_file"], "members check each other's certificates"),
    ("peer_key_file", &["peer_cert_file"], "a key is useless without its certificate"),
    ("peer_ca_file", &["peer_cert_file"], "each member presents a certificate"),
    ("cert_file", &["key_file"], "a certificate is useless without its key"),
    ("key_file", &["cert_file"], "a key is useless without its certificate"),
    ("client_url", &["serve"], "it applies to the HTTP server"),
    ("host_whitelist", &["serve"], "it applies to the HTTP server"),
    ("user", &["password_file", "password"], "a user logs in with a password"),
    ("password", &["user"], "the mirror would otherwise connect as a guest"),
    ("password_file", &["user"], "the mirror would otherwise connect as a guest"),
];

/// Pairs of options that contradict each other.
const CONFLICTS: &[(&str, &str)] = &[
    ("join", "peers"),
    ("secret", "secret_file"),
    ("password", "password_file"),
    ("peer_auto_tls", "peer_cert_file"),
];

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

    for (option, other) in CONFLICTS {
        if url.is_set(option) && url.is_set(other) {
            return Err(
                url.invalid(option, &format!("cannot be combined with `{other}`: remove one of the two"))
            );
        }
    }
    for (option, needed, reason) in NEEDS {
        if url.is_set(option) && !needed.iter().any(|other| url.is_set(other)) {
            return Err(url.invalid(option, &format!("needs `{}`, because {reason}", needed.join("` or `"))));
        }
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
        (url.is_set("serve"), "`serve`", "http"),
        (!is_mirror && url.is_set("cert_file"), "`cert_file`", "tls"),
        (url.is_set("peer_cert_file"), "`peer_cert_file`", "tls"),
        (url.is_set("peer_auto_tls"), "`peer_auto_tls`", "tls"),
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
    // Without these options, the builder would create a new cluster. That must not happen just because a shell
    // has cut the URL off at an `&`.
    if !url.is_set("peers") && !url.is_set("join") {
        let reason = "does not say where the cluster is: add `peers=NAME=HOST:PORT,…` or `join=HOST:PORT`";
        return Err(url.invalid_url(reason.to_owned()));
    }
    if !url.is_set("name") {
        return Err(url.invalid("name", "is missing, and the host's name cannot be used: add `name=web-1`"));
    }

    let peers = url.peers();
    for (position, (name, address)) in peers.iter().enumerate() {
        if peers[..position]
            .iter()
            .any(|(other_name, other_address)| other_name == name || other_address == address)
        {
            let reason =
                format!("repeats a name or an address at position {}: list each member once", position + 1);
            return Err(url.invalid("peers", &reason));
        }
    }
    if !peers.is_empty() && url.own_peer_address().is_none() {
        let names: Vec<_> = peers.iter().map(|(name, _)| *name).collect();
        let reason = format!(
            "must be one of the names in `peers` ({}); its default is the host's name",
            names.join(", ")
        );
        return Err(url.invalid("name", &reason));
    }
    Ok(())
}

fn check_server_tls(url: &StoreUrl) -> Result<(), Error> {
    if url.is_set("cert_file") && !url.is_set("serve") {
        return Err(url.invalid("cert_file", "needs `serve`; TLS between members uses `peer_cert_file`"));
    }
    if url.is_set("ca_file") && !url.is_set("cert_file") {
        return Err(
            url.invalid("ca_file", "needs `cert_file`, because only TLS can check client certificates")
        );
    }
    Ok(())
}

fn check_mirror_tls(url: &StoreUrl) -> Result<(), Error> {
    let uses_tls = has_server_with(url, "https:");
    if uses_tls && has_server_with(url, "http:") {
        return Err(url.invalid_url("mixes `http:` and `https:`: use the same for all servers".to_owned()));
    }
    if uses_tls && !url.is_set("ca_file") {
        let reason =
            "is missing: `https:` needs the CAs to trust, as in `ca_file=/etc/ssl/certs/ca-certificates.crt`";
        return Err(url.invalid("ca_file", reason));
    }
    for option in ["ca_file", "cert_file"] {
        if !uses_tls && url.is_set(option) {
            return Err(url.invalid(option, "is set, but no server would use it: write `https://HOST:PORT`"));
        }
    }
    Ok(())
}
