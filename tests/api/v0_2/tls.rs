//! TLS for the clients of the HTTP API.

use std::io;
use std::net::TcpListener;
use std::path::Path;

use spinney::http::{Server, Tls};

use super::Shared;

#[rustfmt::skip]
mod server_items {
    use super::*;

    fn listen_tls(this: Server, listener: TcpListener, tls: Tls) -> Server { this.listen_tls(listener, tls) }
    fn listen_both(this: Server, listener: TcpListener, tls: Tls) -> Server { this.listen_both(listener, tls) }
}

#[rustfmt::skip]
mod tls_items {
    use super::*;

    implements!(Tls: Shared + Clone);
    fn new(cert_file: impl AsRef<Path>, key_file: impl AsRef<Path>) -> io::Result<Tls> { Tls::new(cert_file, key_file) }
    fn with_client_auth(
        cert_file: impl AsRef<Path>,
        key_file: impl AsRef<Path>,
        ca_file: impl AsRef<Path>,
    ) -> io::Result<Tls> {
        Tls::with_client_auth(cert_file, key_file, ca_file)
    }
    fn users_by_common_name(this: Tls) -> Tls { this.users_by_common_name() }
    fn on_report(this: Tls, report: impl Fn(&str) + Send + Sync + 'static) -> Tls { this.on_report(report) }
}
