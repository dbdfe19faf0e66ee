//! Reloads the proxy's TLS certificates, and warns when they are about to expire.

use crate::base::problem::HealthProblem;
use crate::http::transport::own_thread::run_on_own_thread;
use crate::http::transport::tls::Tls;
use crate::tls::client::TlsClient;
use crate::tls::proxy::ProxyTls;
use crate::tls::reloading::{CONNECTION_INTERVAL, REPORT_INTERVAL};
use crate::tls::validity::Expiry;

/// All certificates that a proxy uses.
#[derive(Clone)]
pub(super) struct Certificates {
    pub(super) for_clients: Vec<Tls>,
    pub(super) for_members: Option<ProxyTls>,
}

impl Certificates {
    /// Returns when each certificate expires.
    pub(super) fn expiries(&self) -> impl Iterator<Item = Expiry> {
        let for_members = self.for_members.iter().flat_map(|tls| tls.config().current().validity.expiries());
        self.for_clients.iter().flat_map(Tls::certificate_expiries).chain(for_members)
    }

    /// Logs each certificate once when it is about to expire, and once when it has expired. Runs until it is
    /// cancelled.
    pub(super) async fn report(self, log: fn(&str)) {
        if self.for_clients.is_empty() && self.for_members.is_none() {
            return;
        }

        let mut logged = Vec::new();
        loop {
            let certificates = self.clone();
            let problems = run_on_own_thread(move || certificates.problems()).await;
            for problem in &problems {
                if !logged.contains(problem) {
                    log(&problem.text);
                }
            }
            logged = problems;
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    /// Returns the problems of certificates that have expired or expire soon. This may block to reload the
    /// certificate files.
    fn problems(&self) -> Vec<HealthProblem> {
        let mut problems: Vec<_> = self.for_clients.iter().filter_map(Tls::certificate_problem).collect();
        if let Some(tls) = &self.for_members {
            // The files are normally reloaded for a new connection. But connections are reused, so the files
            // may have been replaced since the last connection was opened.
            tls.config().reload_or_report();
            problems.extend(tls.config().current().validity.problem());
        }
        problems.dedup();
        problems
    }
}

/// Returns the TLS options for a new connection to a member. First reloads the certificate files, unless
/// they were checked recently.
pub(super) async fn renewed_client(tls: &ProxyTls) -> TlsClient {
    if tls.config().claim_check(CONNECTION_INTERVAL) {
        let tls = tls.clone();
        run_on_own_thread(move || tls.config().reload_or_report()).await;
    }
    tls.config().current().config.clone()
}
