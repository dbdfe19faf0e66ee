//! Dates of the certificates in use, and the problem when the end of one comes near.
//!
//! A connection needs the own certificate, the intermediate ones in the same file, and a CA. A file of CAs may have
//! others that nothing uses any more, so these do not count:
//!
//! - a CA with the same name as one that ends later;
//! - a CA that has not signed the own chain, if it has expired while another one is valid, or is part of a bundle.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use super::certificate::Certificate;
use super::pem::shown;
use super::subject::common_name_in;
use super::verifier::timestamp;
use crate::base::model::ids::Timestamp;
use crate::base::problem::{Problem, ProblemKind};

/// Maximum time before the end of a certificate at which its file should have been replaced.
const RENEWAL_TIME: Duration = Duration::from_secs(21 * 24 * 3600);

/// Part of a certificate's lifetime that counts in place of [`RENEWAL_TIME`] if it is shorter. Programs that renew
/// certificates do so when a third is left.
const RENEWAL_PART: u32 = 5;

/// Maximum number of CAs in a file that an operator has chosen. A larger file is a bundle of public CAs, of which
/// some end each year.
const CHOSEN_CAS_MAX: usize = 16;

/// Path and certificates of a file.
pub(crate) type CertificateFile<'a> = (&'a Path, &'a [CertificateDer<'static>]);

/// Dates of the certificates of one TLS configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Validity(Arc<[Dates]>);

#[derive(Debug)]
struct Dates {
    file: String,
    role: Role,
    /// Common name of the subject, or an empty text.
    name: String,
    begin: Timestamp,
    end: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Own,
    Intermediate,
    /// A trusted CA that has signed the own chain.
    Issuer,
    /// Any other trusted CA.
    OtherCa,
}

impl Validity {
    /// Reads the dates of a chain, which begins with the own certificate, and those of the trusted CAs.
    pub(crate) fn new(chain: Option<CertificateFile<'_>>, trusted: Option<CertificateFile<'_>>) -> Self {
        let ((chain_file, chain), (ca_file, cas)) = (parse(chain), parse(trusted));
        let own = chain.iter().enumerate().map(|(position, certificate)| {
            Dates::new(&chain_file, if position == 0 { Role::Own } else { Role::Intermediate }, certificate)
        });
        let trusted = cas.iter().filter_map(|ca| {
            let is_issuer = chain.iter().any(|certificate| certificate.issuer == ca.subject);
            let is_renewed = || cas.iter().any(|other| other.subject == ca.subject && other.end > ca.end);
            let counts = (is_issuer || cas.len() <= CHOSEN_CAS_MAX) && !is_renewed();
            counts.then(|| Dates::new(&ca_file, if is_issuer { Role::Issuer } else { Role::OtherCa }, ca))
        });
        Self(own.chain(trusted).collect())
    }

    /// Describes the first certificate to end, among those that have expired or should have been replaced.
    pub(crate) fn problem(&self) -> Option<Problem> {
        self.problem_at(timestamp(UnixTime::now()))
    }

    /// Returns each file, with the first end of a certificate in it.
    pub(crate) fn ends(&self) -> Vec<(String, Timestamp)> {
        self.ends_at(timestamp(UnixTime::now()))
    }

    fn problem_at(&self, now: Timestamp) -> Option<Problem> {
        let due = self.in_use(now).filter(|dates| dates.is_due(now));
        due.min_by_key(|dates| dates.end).map(|dates| dates.describe(now))
    }

    fn ends_at(&self, now: Timestamp) -> Vec<(String, Timestamp)> {
        let mut ends: Vec<_> = self.in_use(now).map(|dates| (dates.file.clone(), dates.end)).collect();
        ends.sort_unstable();
        ends.dedup_by(|later, first| later.0 == first.0);
        ends
    }

    fn in_use(&self, now: Timestamp) -> impl Iterator<Item = &Dates> {
        let is_ca = |dates: &&Dates| matches!(dates.role, Role::Issuer | Role::OtherCa);
        let has_valid_ca = self.0.iter().filter(is_ca).any(|ca| ca.end >= now);
        self.0.iter().filter(move |dates| dates.role != Role::OtherCa || dates.end >= now || !has_valid_ca)
    }
}

fn parse(file: Option<CertificateFile<'_>>) -> (String, Vec<Certificate<'_>>) {
    let Some((path, certificates)) = file else { return Default::default() };
    (shown(path), certificates.iter().filter_map(|der| Certificate::parse(der)).collect())
}

impl Dates {
    fn new(file: &str, role: Role, certificate: &Certificate<'_>) -> Self {
        let name = common_name_in(certificate.subject).unwrap_or_default();
        Self { file: file.to_owned(), role, name, begin: certificate.begin, end: certificate.end }
    }

    /// Whether the certificate has expired, or should have been replaced.
    fn is_due(&self, now: Timestamp) -> bool {
        now.after(RENEWAL_TIME.min(self.end.since(self.begin) / RENEWAL_PART)) > self.end
    }

    fn describe(&self, now: Timestamp) -> Problem {
        let Self { file, role, name, end, .. } = self;
        let owner = match role {
            Role::Own => String::new(),
            Role::Intermediate => format!(" of the intermediate CA {name:?}"),
            Role::Issuer | Role::OtherCa => format!(" of the CA {name:?}"),
        };
        let (kind, expires) = if now > *end {
            (ProblemKind::CertificateExpired, "has expired")
        } else {
            (ProblemKind::CertificateExpires, "expires")
        };
        let text = format!(
            "the certificate in {file}{owner} {expires} at {end}: replace the file; no restart is needed"
        );
        Problem::new(kind, text).about(format_args!("{file}{owner}"))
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
            (params.not_before, params.not_after) = (date_time_ymd(first, 1, 1), date_time_ymd(last, 3, 1));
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
    fn a_certificate_is_a_problem_three_weeks_before_its_end_or_in_the_last_fifth_of_its_lifetime() {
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
    fn the_end_of_an_intermediate_certificate_or_a_ca_is_a_problem() {
        let (long, short, now) = ([2020, 2040], [2020, 2027], days_before_end(20));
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
        let [(ca, ca_end), (own, own_end)] = &with(short, long).ends_at(now)[..] else { panic!() };
        assert_eq!((ca.as_str(), own.as_str(), *own_end), ("ca.pem", "n1.pem", END));
        assert!(*ca_end > END);
    }

    #[test]
    fn cas_that_nothing_needs_are_no_problem() {
        let (long, short) = ([2020, 2040], [2020, 2027]);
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
