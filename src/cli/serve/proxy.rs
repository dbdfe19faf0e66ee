//! `proxy`: forwards requests to the members of a cluster, until a signal stops it.

use std::io;
use std::time::Duration;

use tokio::runtime::Builder;

use super::config::{host_whitelist, reject_plain_urls, tls, urls};
use super::descriptors::DescriptorBudget;
use super::listen::{self, Url};
use super::{cannot_serve, log, log_addresses, runtime, service_manager, until_signal};
use crate::base::model::redact::without_password;
use crate::cli::args::{Proxy, non_empty};
use crate::cli::context::CommandContext;
use crate::cli::failure::CommandFailure;
use crate::http::{Limits, ProxyConfig, parse_url, run_proxy};
use crate::tls::proxy::ProxyTls;

pub(crate) fn run(context: &CommandContext, proxy: &Proxy) -> Result<(), CommandFailure> {
    let buffer_bytes = usize::try_from(proxy.buffer_bytes).unwrap_or(usize::MAX);
    let limits = Limits { buffer_bytes, workers: proxy.workers.get(), ..Limits::default() };
    // Each client costs two file descriptors: one for its connection to the proxy, and one for the proxy's
    // connection to a member.
    let limits = DescriptorBudget::raise().limit_connections(limits, 2);
    let listen = urls("listen-client-urls", &proxy.listen_client_urls).map_err(CommandFailure::plain)?;
    reject_plain_urls(&proxy.tls, &listen).map_err(CommandFailure::plain)?;
    let config = proxy_config(context, proxy, &listen)?;

    // Without an https:// listener, --cert-file serves only as the proxy's client certificate towards
    // members.
    let is_tls = listen.iter().any(Url::is_tls);
    let tls = if is_tls { tls(&proxy.tls, &listen).map_err(CommandFailure::plain)?.0 } else { None };
    let mut listeners = Vec::new();
    listen::bind(&mut listeners, "listen-client-urls", &listen, &proxy.tls).map_err(CommandFailure::plain)?;
    let kind = if proxy.readonly { "a read-only proxy" } else { "a proxy" };
    let urls = listen::urls_of(&listeners);
    let listeners = listeners.into_iter().map(|listener| listener.into_http(tls.as_ref()));
    let listeners = listeners.collect::<io::Result<Vec<_>>>().map_err(|error| cannot_serve(&error))?;

    log_addresses(kind, &urls, proxy.ui);
    service_manager::ready();
    let mut threads = Builder::new_multi_thread();
    // tokio reads this variable itself, and deployments may rely on that.
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        threads.worker_threads(limits.worker_count());
    }
    runtime(threads)?.block_on(async {
        let served = run_proxy(config, limits, listeners, log, until_signal()?).await;
        served.map_err(|error| cannot_serve(&error))
    })?;
    log("stopped");
    Ok(())
}

/// Validates the flags of `proxy`. `listen` are the proxy's own URLs, which must not be among its endpoints.
fn proxy_config(
    context: &CommandContext,
    proxy: &Proxy,
    listen: &[Url],
) -> Result<ProxyConfig, CommandFailure> {
    let Some(named) = context.named_endpoints() else {
        return Err(CommandFailure::plain("--endpoints is missing; set it to client URLs of members"));
    };
    let tls = tls_client(context, proxy, named.contains("https://"))?;
    let mut endpoints = Vec::new();
    for text in named.split(',').map(str::trim) {
        let url = parse_url(text, tls.is_some());
        let url = url.map_err(|why| {
            CommandFailure::plain(format_args!("--endpoints {:?}: {why}", without_password(text)))
        })?;
        if listen.iter().any(|own| own.to_string() == url) {
            return Err(CommandFailure::plain(format_args!(
                "--endpoints {url} is the address of this proxy; set another one with --listen-client-urls"
            )));
        }
        endpoints.push(url);
    }

    let &Proxy { readonly, proxy_refresh_interval, proxy_failure_wait, proxy_dial_timeout, .. } = proxy;
    Ok(ProxyConfig {
        endpoints,
        tls,
        hosts: host_whitelist(proxy.host_whitelist.as_deref())
            .map_err(CommandFailure::plain)?
            .with_own_urls(listen),
        is_read_only: readonly,
        has_ui: proxy.ui,
        refresh_interval: Duration::from_millis(proxy_refresh_interval),
        failure_wait: Duration::from_millis(proxy_failure_wait),
        dial_timeout: Duration::from_millis(proxy_dial_timeout),
    })
}

/// Returns the TLS config with which the proxy connects to members. `is_needed` is true if `--endpoints`
/// contains an https:// URL. Returns `None` if `is_needed` is false and `--ca-file` is not set.
fn tls_client(
    context: &CommandContext,
    proxy: &Proxy,
    is_needed: bool,
) -> Result<Option<ProxyTls>, CommandFailure> {
    let ca_file = context.ca_file();
    if ca_file.is_none() && !is_needed {
        return Ok(None);
    }
    let own = match (non_empty(&proxy.tls.cert_file), non_empty(&proxy.tls.key_file)) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        (Some(_), None) => return Err(CommandFailure::plain("--cert-file needs --key-file")),
        (None, Some(_)) => return Err(CommandFailure::plain("--key-file needs --cert-file")),
    };
    ProxyTls::new(ca_file, own, log).map(Some).map_err(CommandFailure::plain)
}
