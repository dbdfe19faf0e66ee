//! TLS between members.

use std::io;
use std::path::Path;

use spinney::{Builder, PeerTls};

use super::SharedAndUnwindSafe;

#[rustfmt::skip]
mod peer_tls_items {
    use super::*;

    implements!(PeerTls: SharedAndUnwindSafe + Clone);
    fn new(cert_file: impl AsRef<Path>, key_file: impl AsRef<Path>, ca_file: impl AsRef<Path>) -> io::Result<PeerTls> {
        PeerTls::new(cert_file, key_file, ca_file)
    }
    fn without_files() -> io::Result<PeerTls> { PeerTls::without_files() }
    fn on_report(this: PeerTls, report: impl Fn(&str) + Send + Sync + 'static) -> PeerTls { this.on_report(report) }
}

#[rustfmt::skip]
mod builder_items {
    use super::*;

    fn peer_tls(this: Builder, tls: PeerTls) -> Builder { this.peer_tls(tls) }
}
