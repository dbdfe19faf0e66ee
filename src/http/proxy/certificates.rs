//! Certificates of the proxy: their renewal, and reports about those that expire.

use crate::base::model::ids::Timestamp;
use crate::base::problem::Problem;
use crate::http::transport::own_thread::run_on_own_thread;
use crate::http::transport::tls::Tls;
use crate::tls::client::TlsClient;
use crate::tls::member_tls::MemberTls;
use crate::tls::renewal::REPORT_INTERVAL;

/// All certificates that a proxy uses.
#[derive(Clone)]
pub(super) struct Certificates {
    pub(super) for_clients: Vec<Tls>,
    pub(super) for_members: Option<MemberTls>,
}

impl Certificates {
    /// Returns the files, with the times when they expire.
    pub(super) fn ends(&self) -> impl Iterator<Item = (String, Timestamp)> {
        let for_members = self.for_members.iter().flat_map(|tls| tls.validity().ends());
        self.for_clients.iter().flat_map(Tls::certificate_ends).chain(for_members)
    }

    /// Logs each certificate once when its end comes near, and once when it has expired. Runs until it is cancelled.
    pub(super) async fn report(self, log: fn(&str)) {
        if self.for_clients.is_empty() && self.for_members.is_none() {
            return;
        }
        let mut logged = Vec::new();
        loop {
            let certificates = self.clone();
            let problems = run_on_own_thread(move || certificates.problems()).await;
            problems
                .iter()
                .filter(|problem| !logged.contains(*problem))
                .for_each(|problem| log(&problem.text));
            logged = problems;
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    }

    /// Describes the certificates that have expired, or expire soon. May read the files.
    fn problems(&self) -> Vec<Problem> {
        // Connections are kept, so the files may have been replaced since the last new one.
        let for_members =
            self.for_members.iter().inspect(|tls| tls.check()).map(|tls| tls.validity().problem());
        let problems = self.for_clients.iter().map(Tls::certificate_problem).chain(for_members);
        let mut problems: Vec<_> = problems.flatten().collect();
        problems.dedup();
        problems
    }
}

/// Returns the settings for a new connection to a member. Checks the files if that is due.
pub(super) async fn renewed_client(tls: &MemberTls) -> TlsClient {
    if tls.is_check_due() {
        let tls = tls.clone();
        run_on_own_thread(move || tls.check()).await;
    }
    tls.client()
}
