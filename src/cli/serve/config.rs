//! Validates the flags of `serve`, and combines them into a [`ServeConfig`].

use std::io;
use std::path::{Path, PathBuf};

use tokio_rustls::rustls::{DEFAULT_VERSIONS, SupportedProtocolVersion};

use super::client_options::ClientOptions;
use super::listen::{Listener, Url};
use super::log;
use super::peers::PeerConfig;
use crate::base::model::redact::without_password;
use crate::cli::args::{Durability as DurabilityFlag, Serve, ServerTls, non_empty};
use crate::engine::Durability;
use crate::error::Error;
use crate::http::{self, Cors, HostWhitelist};
use crate::store::Store;

/// Validated configuration of a server. It is built from the flags before the server creates files or binds
/// sockets.
pub(super) struct ServeConfig {
    pub(super) name: String,
    pub(super) data_dir: PathBuf,
    pub(super) durability: Durability,
    pub(super) listen: Vec<Url>,
    /// The usable URLs in `--listen-client-http-urls`. They are not advertised.
    pub(super) listen_http: Vec<Url>,
    pub(super) listen_metrics: Vec<Url>,
    /// Value of `--advertise-client-urls`. Default: the URLs of the TCP listeners.
    advertise: Option<Vec<String>>,
    pub(super) peers: PeerConfig,
    /// Value of `--force-new-cluster`.
    pub(super) force_new_cluster: bool,
    pub(super) cors: Cors,
    pub(super) hosts: HostWhitelist,
    pub(super) tls: Option<TlsFiles>,
    pub(super) clients: ClientOptions,
    /// Warnings about options that work, but are probably mistakes.
    pub(super) warnings: Vec<String>,
}

/// Certificate files for https:// URLs.
#[derive(Clone, Debug)]
pub(super) struct TlsFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    /// CAs for client certificates. `None` if clients need no certificate.
    pub(super) client_ca_file: Option<PathBuf>,
    /// Whether a client is logged in as the user named by its certificate's common name. As in etcd, only
    /// --client-cert-auth enables this.
    users_by_common_name: bool,
    /// The TLS versions that clients may use.
    versions: Vec<&'static SupportedProtocolVersion>,
}

impl TlsFiles {
    /// Validates one group of TLS flags, and returns `None` if none is set. `files` are the certificate, the
    /// key and the trusted CAs. `prefix` starts the names of the flags in error messages: `peer-`, or empty.
    pub(super) fn from_flags(
        prefix: &str,
        files: [&Option<PathBuf>; 3],
        client_cert_auth: bool,
    ) -> Result<Option<Self>, String> {
        let needs = |flag: &str, others: &str| Err(format!("--{prefix}{flag} needs {others}"));
        let [certificate, key, client_ca_file] = files.map(non_empty);
        // --client-cert-auth requires a CA file, but not the reverse: as in etcd, --trusted-ca-file alone
        // also makes client certificates mandatory.
        if client_cert_auth && client_ca_file.is_none() {
            return needs("client-cert-auth", &format!("--{prefix}trusted-ca-file"));
        }
        match (certificate, key) {
            (Some(certificate), Some(key)) => Ok(Some(Self {
                certificate,
                key,
                client_ca_file,
                users_by_common_name: client_cert_auth,
                versions: DEFAULT_VERSIONS.to_vec(),
            })),
            (None, None) if client_ca_file.is_some() => {
                needs("trusted-ca-file", &format!("--{prefix}cert-file and --{prefix}key-file"))
            }
            (None, None) => Ok(None),
            (Some(_), None) => needs("cert-file", &format!("--{prefix}key-file")),
            (None, Some(_)) => needs("key-file", &format!("--{prefix}cert-file")),
        }
    }

    /// Reads the certificate files.
    pub(super) fn read(&self) -> io::Result<http::Tls> {
        let Self { certificate, key, client_ca_file, users_by_common_name, versions } = self;
        let tls = http::Tls::build(certificate, key, client_ca_file.as_deref(), versions);
        let tls = tls?.on_report(log);
        Ok(if *users_by_common_name { tls.users_by_common_name() } else { tls })
    }
}

impl ServeConfig {
    /// Validates the flags of `serve`. The error is a message for the user.
    pub(super) fn from_flags(serve: &Serve) -> Result<Self, String> {
        let mut clients = ClientOptions::from_flags(&serve.client_flags)?;
        let listen = urls("listen-client-urls", &serve.listen_client_urls)?;
        let listen_http =
            optional_urls("listen-client-http-urls", &serve.client_flags.listen_client_http_urls)?;

        let advertise = serve.advertise_client_urls.as_deref();
        let advertise = advertise.map(|text| urls("advertise-client-urls", text)).transpose()?;
        if let Some(url) = advertise.iter().flatten().find(|url| url.is_unix()) {
            return Err(format!(
                "--advertise-client-urls {url}: other hosts cannot reach a Unix socket; name it in --listen-client-urls only"
            ));
        }
        if advertise.is_none()
            && let Some(url) = listen.iter().find(|url| url.is_unspecified())
        {
            return Err(format!(
                "--listen-client-urls {url} stands for all addresses of this machine; set the URLs that clients use with \
                 --advertise-client-urls"
            ));
        }

        let name = serve.name.clone();
        let data_dir = match non_empty(&serve.data_dir) {
            Some(path) => path,
            None => default_data_dir(&name)?,
        };
        for (flag, text) in [("name", &*name), ("data-dir", &*data_dir.to_string_lossy())] {
            if text.contains(|character: char| character.is_control()) {
                return Err(format!(
                    "--{flag} {text:?} has a control character; a file with options needs Unix line endings"
                ));
            }
        }

        let peers = PeerConfig::from_flags(serve, || belongs_to_member(&data_dir))?;
        let durability = match serve.durability {
            DurabilityFlag::Disk => Durability::Disk,
            DurabilityFlag::Process if peers.membership.is_some() => {
                return Err(
                    "--durability process does not work in a cluster, where acknowledged writes have to be on disk; remove it"
                        .to_owned(),
                );
            }
            DurabilityFlag::Process => Durability::Process,
        };
        serve.limits.check()?;

        if listen_http.iter().any(Url::is_tls) && non_empty(&serve.tls.cert_file).is_none() {
            return Err("https:// in --listen-client-http-urls needs --cert-file and --key-file".to_owned());
        }
        let (mut tls, mut warnings) = tls(&serve.tls, &[&listen[..], &listen_http].concat())?;
        if let Some(tls) = &mut tls {
            tls.versions.clone_from(&clients.tls_versions);
        }
        warnings.append(&mut clients.warnings);
        if !listen_http.is_empty() {
            let warning =
                "--listen-client-http-urls separates nothing: all client URLs serve both HTTP and gRPC";
            warnings.push(warning.to_owned());
        }
        let value_bytes = serve.limits.value_bytes_max(peers.membership.is_some());
        if clients.limits.v3_write_bytes.is_some_and(|bytes| bytes as u64 > value_bytes) {
            warnings.push(format!("--max-request-bytes takes effect only up to {value_bytes} bytes; raise --value-bytes on all members"));
        }

        let listen_metrics = optional_urls("listen-metrics-urls", &serve.listen_metrics_urls)?;
        if tls.is_none() && listen_metrics.iter().any(Url::is_tls) {
            return Err("https:// in --listen-metrics-urls needs --cert-file and --key-file".to_owned());
        }
        if let Some(why) = &peers.ignored {
            let path = data_dir.display();
            warnings.push(format!("ignored, because {path} already belongs to a member: {why}"));
        }

        Ok(Self {
            data_dir,
            name,
            durability,
            listen,
            listen_http,
            listen_metrics,
            advertise: advertise.map(|urls| urls.iter().map(Url::to_string).collect()),
            peers,
            force_new_cluster: serve.force_new_cluster,
            cors: Cors::parse(serve.cors.as_deref().unwrap_or_default())
                .map_err(|why| format!("--cors: {why}"))?,
            hosts: host_whitelist(serve.host_whitelist.as_deref())?,
            tls,
            clients,
            warnings,
        })
    }

    /// Returns the URLs that clients should use.
    pub(super) fn advertised(&self, listeners: &[Listener]) -> Vec<String> {
        let urls = listeners.iter().flat_map(|listener| &listener.urls).filter(|url| !url.is_unix());
        self.advertise.clone().unwrap_or_else(|| urls.map(Url::to_string).collect())
    }
}

/// Returns the data directory for a server without `--data-dir`. Fails if the server would start empty in place
/// of an etcd that has run here with the same flags, because clients would take the keys for deleted.
fn default_data_dir(name: &str) -> Result<PathBuf, String> {
    let own = PathBuf::from(format!("{name}.spinney"));
    let of_etcd = PathBuf::from(format!("{name}.etcd"));
    if has_files(&of_etcd) && !has_files(&own) {
        return Err(format!(
            "{} is a data directory of etcd, which Spinney cannot read; to start with an empty store, set --data-dir {}, \
             and then copy the keys from a running etcd with `etcdctl make-mirror` (v3) or `spinney export` and \
             `spinney import` (v2)",
            of_etcd.display(),
            own.display()
        ));
    }
    Ok(own)
}

pub(super) fn has_files(directory: &Path) -> bool {
    directory.read_dir().is_ok_and(|mut files| files.next().is_some())
}

/// Parses the value of `--host-whitelist`.
pub(super) fn host_whitelist(text: Option<&str>) -> Result<HostWhitelist, String> {
    HostWhitelist::parse(text.unwrap_or_default()).map_err(|why| format!("--host-whitelist: {why}"))
}

/// Returns whether the directory at `path` belongs to a member that has run before: its log has entries.
fn belongs_to_member(path: &Path) -> bool {
    path.is_dir()
        && matches!(Store::recover_cluster(path), Ok(_) | Err(Error::NothingToRecover { is_alone: true, .. }))
}

/// Parses the value of a flag with URLs, separated by commas.
pub(super) fn urls(flag: &str, text: &str) -> Result<Vec<Url>, String> {
    let parse = |url: &str| {
        Url::parse(url.trim()).map_err(|why| format!("--{flag} {:?}: {why}", without_password(url)))
    };
    text.split(',').map(parse).collect()
}

/// Like [`urls`], for a flag that may be missing or empty.
fn optional_urls(flag: &str, text: &Option<String>) -> Result<Vec<Url>, String> {
    match text.as_deref() {
        None | Some("") => Ok(Vec::new()),
        Some(text) => urls(flag, text),
    }
}

/// Returns the certificate files, if the flags name any, and warnings about listeners without TLS.
pub(super) fn tls(flags: &ServerTls, listen: &[Url]) -> Result<(Option<TlsFiles>, Vec<String>), String> {
    let has_tls_urls = listen.iter().any(Url::is_tls);
    let tls = TlsFiles::from_flags(
        "",
        [&flags.cert_file, &flags.key_file, &flags.trusted_ca_file],
        flags.client_cert_auth,
    )?;
    if has_tls_urls && tls.is_none() {
        return Err("https:// in --listen-client-urls needs --cert-file and --key-file".to_owned());
    }
    reject_plain_urls(flags, listen)?;

    let plain = listen.iter().filter(|url| tls.is_some() && url.is_plain_tcp());
    let warnings = plain.map(|url| format!("{url} is served without TLS; use https:// for TLS")).collect();
    Ok((tls, warnings))
}

/// Fails if clients need a certificate, but could do without one at one of the `listen` URLs.
pub(super) fn reject_plain_urls(flags: &ServerTls, listen: &[Url]) -> Result<(), String> {
    match listen.iter().find(|url| url.is_plain_tcp()) {
        Some(url) if flags.requires_certificates() => {
            let flag = if flags.client_cert_auth { "client-cert-auth" } else { "trusted-ca-file" };
            Err(format!(
                "--{flag} requires certificates, but {url} would serve clients without one; use https:// there, or \
                 unix:PATH for local clients, and --listen-metrics-urls for probes"
            ))
        }
        _ => Ok(()),
    }
}

impl ServerTls {
    pub(super) fn requires_certificates(&self) -> bool {
        self.client_cert_auth || non_empty(&self.trusted_ca_file).is_some()
    }
}
