//! Installs the manual's deployments on one machine.
//!
//! Each of the manual's machines becomes a unit. The unit's name replaces `spinney` or `web` in all paths, and a
//! loopback address replaces the machine's address.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Result;

use crate::manual::{self, adapt};
use crate::unit::{Unit, systemctl};

pub const SERVERS: [Unit; 3] = [
    Unit { name: "spinney1", address: "127.0.1.1" },
    Unit { name: "spinney2", address: "127.0.1.2" },
    Unit { name: "spinney3", address: "127.0.1.3" },
];
pub const MEMBERS: [Unit; 3] = [
    Unit { name: "web-a", address: "127.0.2.1" },
    Unit { name: "web-b", address: "127.0.2.2" },
    Unit { name: "web-c", address: "127.0.2.3" },
];
pub const STANDALONE: Unit = Unit { name: "web-standalone", address: "127.0.3.1" };
pub const CONTROL: Unit = Unit { name: "web-control", address: "127.0.3.2" };
pub const MIRROR: Unit = Unit { name: "web-mirror", address: "127.0.3.3" };
pub const WRAPPED: Unit = Unit { name: "wrapped", address: "127.0.3.4" };

/// The manual's commands give this password to both `root` and `web`.
pub const PASSWORD: &str = "PASSWORD";

/// Like the manual's 32 random bytes, it is no text.
const CLUSTER_SECRET: &[u8] = &[0xf5; 32];

/// Installs [`SERVERS`], with further flags for `spinney serve` and further lines for the section `[Service]`.
pub fn servers(flags: &str, service_lines: &str) -> Result<()> {
    write_private("/etc/spinney/secret", CLUSTER_SECRET)?;
    for (number, unit) in (1..).zip(SERVERS) {
        let replacements = [
            ("--name n1", &*format!("--name n{number} {flags}")),
            ("-urls http://10.0.0.1", &format!("-urls http://{}", unit.address)),
            ("10.0.0.", "127.0.1."),
            ("StateDirectory=spinney", &format!("StateDirectory={}", unit.name)),
            ("%S/spinney", &format!("%S/{}", unit.name)),
            ("[Service]", &format!("[Service]\n{service_lines}")),
        ];
        install(unit, &adapt(manual::SERVER_UNIT, &replacements)?)?;
    }
    Ok(())
}

/// Installs `web.service` with a standalone store, and with further lines for its file of variables.
pub fn standalone(unit: Unit, more_variables: &str) -> Result<()> {
    let replacements = [("/var/lib/web", &*format!("/var/lib/{}", unit.name)), ("127.0.0.1", unit.address)];
    let variables = adapt(manual::web_variables("dir")?, &replacements)?;

    // A comment in the unit says that a standalone store does not need the credential.
    let text = adapt(manual::WEB_UNIT, &[("LoadCredential=secret:/etc/web/secret\n", "")])?;
    install_web(unit, &text, &(variables + more_variables))
}

/// Installs [`MEMBERS`].
pub fn members() -> Result<()> {
    for (name, unit) in ["a", "b", "c"].into_iter().zip(MEMBERS) {
        let replacements = [
            ("/web", &*format!("/{}", unit.name)),
            ("127.0.0.1", unit.address),
            ("10.0.0.", "127.0.2."),
            ("NAME=a", &format!("NAME={name}")),
        ];
        write_private(format!("/etc/{}/secret", unit.name), CLUSTER_SECRET)?;
        install_web(unit, manual::WEB_UNIT, &adapt(manual::web_variables("member")?, &replacements)?)?;
    }
    Ok(())
}

/// Installs [`MIRROR`], which connects to [`SERVERS`].
pub fn mirror() -> Result<()> {
    let replacements = [("/web", &*format!("/{}", MIRROR.name)), ("10.0.0.", "127.0.1.")];
    write_private(format!("/etc/{}/secret", MIRROR.name), format!("{PASSWORD}\n"))?;
    install_web(MIRROR, manual::WEB_UNIT, &adapt(manual::web_variables("http")?, &replacements)?)
}

/// Installs [`WRAPPED`], which connects to [`SERVERS`], and runs the shell script `program`.
pub fn wrapped(program: &str) -> Result<()> {
    let endpoints = SERVERS.map(Unit::client_url).join(",");
    write_private(
        "/etc/wrapped/env",
        format!("ETCDCTL_ENDPOINTS={endpoints}\nETCDCTL_USER=web:{PASSWORD}\n"),
    )?;
    fs::write("/usr/local/bin/program.sh", program)?;

    let replacements = [
        ("/etc/web/", "/etc/wrapped/"),
        ("/usr/local/bin/web", "/bin/sh /usr/local/bin/program.sh"),
        // Otherwise each edit would cost up to a minute.
        ("--splay 1m", "--splay 1s"),
    ];
    install(WRAPPED, &adapt(manual::WRAPPED_UNIT, &replacements)?)
}

/// Makes systemd read the installed units.
pub fn reload() -> Result<()> {
    systemctl(&["daemon-reload"], &[])
}

fn install_web(unit: Unit, text: &str, variables: &str) -> Result<()> {
    write_private(format!("/etc/{}/env", unit.name), variables)?;
    let replacements = [
        ("/etc/web/", &*format!("/etc/{}/", unit.name)),
        ("StateDirectory=web", &format!("StateDirectory={}", unit.name)),
    ];
    install(unit, &adapt(text, &replacements)?)
}

fn install(unit: Unit, text: &str) -> Result<()> {
    Ok(fs::write(format!("/etc/systemd/system/{}.service", unit.name), text)?)
}

/// Writes a file that only root can read, so a service must get its content from systemd.
fn write_private(path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> Result<()> {
    fs::create_dir_all(path.as_ref().parent().expect("the path is absolute"))?;
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    Ok(file.write_all(content.as_ref())?)
}
