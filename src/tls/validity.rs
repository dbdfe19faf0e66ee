//! Tracks when the certificates in use expire, and warns the operator in time.
//!
//! A connection depends on this process's own certificate, on the intermediate certificates in the same file,
//! and on a CA. But a CA file often contains further CAs that nothing uses any more. To avoid false alarms,
//! a CA is ignored in these cases:
//!
//! - It has been renewed: the file contains a CA with the same name that expires later.
//! - It has not signed this process's chain, and has already expired while another CA is still valid.
//! - It has not signed this process's chain, and the file is a large bundle of public CAs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use super::certificate::Certificate;
use super::pem::shown;
use super::verifier::timestamp;
use crate::base::model::ids::Timestamp;
use crate::base::problem::{HealthProblem, ProblemKind};

/// How long before a certificate expires the warning starts. Short-lived certificates get a shorter warning
/// period: see [`WARNING_LIFETIME_DIVISOR`].
const WARNING_PERIOD_MAX: Duration = Duration::from_secs(21 * 24 * 3600);

/// The expiry warning covers at most the last `1 / WARNING_LIFETIME_DIVISOR` of a certificate's lifetime. Tools that
/// renew certificates automatically do so when a third is left, so they act before the warning starts.
const WARNING_LIFETIME_DIVISOR: u32 = 5;

/// A file with more CAs than this is assumed to be a bundle of public CAs, not an operator's own selection.
/// Some public CAs expire every year, so in a bundle only the issuer of this process's chain causes warnings.
const CHOSEN_CAS_MAX: usize = 16;

/// The path of a PEM file, and the certificates that were read from it.
pub(crate) type CertificateFile<'a> = (&'a Path, &'a [CertificateDer<'static>]);

/// The validity periods of the certificates that one TLS configuration depends on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Validity(Arc<[CertificateDates]>);

/// When one certificate in `file` expires.
pub(crate) struct Expiry {
    pub(crate) file: String,
    /// The time from which the approaching expiry is a problem.
    pub(crate) warning: Timestamp,
    pub(crate) end: Timestamp,
}

#[derive(Debug)]
struct CertificateDates {
    file: String,
    role: CertificateRole,
    /// The common name of the certificate's subject. Empty if there is none.
    name: String,
    not_before: Timestamp,
    not_after: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CertificateRole {
    Leaf,
    Intermediate,
    /// A trusted CA that has signed a certificate in this process's own chain.
    Issuer,
    /// A trusted CA that has not signed this process's own chain.
    OtherCa,
}

impl Validity {
    /// Collects the validity periods of `chain`, which is this process's certificate followed by its
    /// intermediate certificates, and of the CAs in `trusted`.
    pub(crate) fn new(chain: Option<CertificateFile<'_>>, trusted: Option<CertificateFile<'_>>) -> Self {
        let (chain_file, chain) = parse(chain);
        let (ca_file, cas) = parse(trusted);

        let mut dates = Vec::new();
        for (position, certificate) in chain.iter().enumerate() {
            let role = if position == 0 { CertificateRole::Leaf } else { CertificateRole::Intermediate };
            dates.push(CertificateDates::new(&chain_file, role, certificate));
        }

        let is_bundle = cas.len() > CHOSEN_CAS_MAX;
        for ca in &cas {
            let is_issuer = chain.iter().any(|certificate| certificate.issuer == ca.subject);
            if is_bundle && !is_issuer {
                continue;
            }
            let is_renewed =
                cas.iter().any(|other| other.subject == ca.subject && other.not_after > ca.not_after);
            if !is_renewed {
                let role = if is_issuer { CertificateRole::Issuer } else { CertificateRole::OtherCa };
                dates.push(CertificateDates::new(&ca_file, role, ca));
            }
        }
        Self(dates.into())
    }

    /// Returns a problem if a certificate has expired or expires soon. If there are several, the problem
    /// describes the certificate that expires first.
    pub(crate) fn problem(&self) -> Option<HealthProblem> {
        self.problem_at(timestamp(UnixTime::now()))
    }

    /// Returns when each certificate in use expires.
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        self.expiries_at(timestamp(UnixTime::now()))
    }

    fn problem_at(&self, now: Timestamp) -> Option<HealthProblem> {
        let due = self.in_use(now).filter(|dates| now > dates.warning());
        due.min_by_key(|dates| dates.not_after).map(|dates| dates.describe(now))
    }

    fn expiries_at(&self, now: Timestamp) -> Vec<Expiry> {
        self.in_use(now)
            .map(|dates| Expiry { file: dates.file.clone(), warning: dates.warning(), end: dates.not_after })
            .collect()
    }

    /// Iterates over the certificates whose expiry matters. An expired CA is skipped if it has not signed
    /// this process's chain, and another CA is still valid.
    fn in_use(&self, now: Timestamp) -> impl Iterator<Item = &CertificateDates> {
        let is_ca = |dates: &&CertificateDates| {
            matches!(dates.role, CertificateRole::Issuer | CertificateRole::OtherCa)
        };
        let has_valid_ca = self.0.iter().filter(is_ca).any(|ca| ca.not_after >= now);
        self.0.iter().filter(move |dates| {
            dates.role != CertificateRole::OtherCa || dates.not_after >= now || !has_valid_ca
        })
    }
}

fn parse(file: Option<CertificateFile<'_>>) -> (String, Vec<Certificate>) {
    let Some((path, certificates)) = file else { return Default::default() };
    (shown(path), certificates.iter().filter_map(|der| Certificate::parse(der)).collect())
}

impl CertificateDates {
    fn new(file: &str, role: CertificateRole, certificate: &Certificate) -> Self {
        let name = certificate.common_name.clone().unwrap_or_default();
        Self {
            file: file.to_owned(),
            role,
            name,
            not_before: certificate.not_before,
            not_after: certificate.not_after,
        }
    }

    /// Returns the time at which the warning about the certificate's expiry starts.
    fn warning(&self) -> Timestamp {
        let lifetime = self.not_after.since(self.not_before);
        let warning_period = WARNING_PERIOD_MAX.min(lifetime / WARNING_LIFETIME_DIVISOR);
        self.not_before.after(lifetime.saturating_sub(warning_period)).min(self.not_after)
    }

    fn describe(&self, now: Timestamp) -> HealthProblem {
        let Self { file, role, name, not_after, .. } = self;
        let owner = match role {
            CertificateRole::Leaf => String::new(),
            CertificateRole::Intermediate => format!(" of the intermediate CA {name:?}"),
            CertificateRole::Issuer | CertificateRole::OtherCa => format!(" of the CA {name:?}"),
        };
        let (kind, expires) = if now > *not_after {
            (ProblemKind::CertificateExpired, "has expired")
        } else {
            (ProblemKind::CertificateExpires, "expires")
        };
        let text = format!(
            "the certificate in {file}{owner} {expires} at {not_after}: replace the file; no restart is needed"
        );
        HealthProblem::new(kind, text).about(format_args!("{file}{owner}"))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    use super::*;

    const DAY_MS: i64 = 24 * 3_600_000;

    /// 1 March 2027.
    const END: Timestamp = Timestamp::new(1_803_859_200_000);

    /// Creates a certificate that is valid from 1 January of the first year to 1 March of the last one.
    fn certificate(name: &str, issuer: &str, [first, last]: [i32; 2]) -> CertificateDer<'static> {
        let named = |name| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_before = date_time_ymd(first, 1, 1);
            params.not_after = date_time_ymd(last, 3, 1);
            params
        };
        let key = || KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        named(name).signed_by(&key(), &Issuer::new(named(issuer), key())).unwrap().der().clone()
    }

    fn validity(chain: &[CertificateDer<'static>], cas: &[CertificateDer<'static>]) -> Validity {
        Validity::new(Some((Path::new("n1.pem"), chain)), Some((Path::new("ca.pem"), cas)))
    }

    fn days_before_end(days: i64) -> Timestamp {
        Timestamp::new(END.get().checked_add_signed(-days * DAY_MS).unwrap())
    }

    #[test]
    fn a_certificate_is_a_problem_three_weeks_before_expiry_or_in_the_last_fifth_of_its_lifetime() {
        let problem = |first_year, days| {
            validity(&[certificate("n1", "ca", [first_year, 2027])], &[])
                .problem_at(days_before_end(days))
                .map(|problem| problem.text)
        };
        assert_eq!(problem(2026, 22), None);
        let expires = "the certificate in n1.pem expires at 2027-03-01T00:00:00Z: replace the file; no restart is needed";
        assert_eq!(problem(2026, 20).unwrap(), expires);
        assert_eq!(problem(2027, 12), None);
        assert_eq!(problem(2027, 11).unwrap(), expires);
        assert!(problem(1975, -1).unwrap().contains("n1.pem has expired at 2027-03-01T00:00:00Z"));
    }

    #[test]
    fn the_expiry_of_an_intermediate_certificate_or_a_ca_is_a_problem() {
        let long = [2020, 2040];
        let short = [2020, 2027];
        let now = days_before_end(20);
        let with = |intermediate, root| {
            let chain = [certificate("n1", "middle", long), certificate("middle", "root", intermediate)];
            validity(&chain, &[certificate("root", "root", root)])
        };
        assert_eq!(with(long, long).problem_at(now), None);
        let problem = with(short, long).problem_at(now).unwrap().text;
        assert!(
            problem.contains("n1.pem of the intermediate CA \"middle\" expires at 2027-03-01"),
            "{problem}"
        );
        let problem = with(long, short).problem_at(now).unwrap().text;
        assert!(problem.contains("ca.pem of the CA \"root\" expires at 2027-03-01"), "{problem}");
        let [own, middle, ca] = &with(short, long).expiries_at(now)[..] else { panic!() };
        assert_eq!((ca.file.as_str(), middle.file.as_str(), middle.end), ("ca.pem", "n1.pem", END));
        assert!(own.end > END && ca.end > END);
    }

    #[test]
    fn cas_that_nothing_needs_are_no_problem() {
        let long = [2020, 2040];
        let short = [2020, 2027];
        let chain = [certificate("n1", "root", long)];
        let ca = |name, years| certificate(name, name, years);
        let is_problem = |cas: &[_], days| validity(&chain, cas).problem_at(days_before_end(days)).is_some();
        assert!(!is_problem(&[ca("root", short), ca("root", long)], 1), "renewed");
        assert!(is_problem(&[ca("root", long), ca("clients", short)], 1));
        assert!(!is_problem(&[ca("root", long), ca("clients", short)], -1), "left in the file");
        assert!(is_problem(&[ca("clients", short)], -1), "the only one");
        assert!(is_problem(&[ca("root", short), ca("clients", long)], -1), "the issuer");
        let mut bundle = vec![ca("public", short); CHOSEN_CAS_MAX + 1];
        assert!(!is_problem(&bundle, 1));
        bundle.push(ca("root", short));
        assert!(is_problem(&bundle, 1));
    }
}
