//! The scenario `units`: all deployments of the manual run side by side, and follow the edits of a setting.
//!
//! The units are started, stopped, restarted, and carried through a reboot. None of them may ever fail, or be
//! restarted by systemd.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::client::Client;
use crate::command::run;
use crate::deploy::{self, MEMBERS, MIRROR, SERVERS, STANDALONE, WRAPPED};
use crate::host::progress;
use crate::manual;
use crate::unit::{Unit, check_state, stop_cleanly, systemctl};
use crate::wait::wait_until;

/// Stands for a program that does not link Spinney, and gets its settings as variables.
const WRAPPED_PROGRAM: &str = "echo \"greeting: $APP__GREETING\"\nexec sleep infinity\n";

/// The greeting that the stores have when the machine shuts down.
const LAST_GREETING: &str = "Goodbye";

pub fn install_and_exercise() -> Result<()> {
    install_and_start()?;
    check_services("Hello")?;
    progress(format!("{} units started under {}", all_units().len(), systemd_version()?));

    set_greeting("Hi")?;
    check_services("Hi")?;
    progress("an edit reached the standalone web, three members, the mirror and the wrapped program");

    stop_cleanly(&[&web_units()[..], &[WRAPPED]].concat())?;
    stop_cleanly(&SERVERS)?;
    for unit in web_units() {
        // `web` logs this after it has shut its store down. systemd would also accept death by SIGTERM.
        unit.wait_for_log("has stopped")?;
    }
    systemctl(&["start"], &all_units())?;
    check_services("Hi")?;
    progress("all units stopped cleanly, and started again with the edited setting");

    for unit in all_units() {
        systemctl(&["restart"], &[unit])?;
        check_web_greetings("Hi")?;
    }
    set_greeting(LAST_GREETING)?;
    check_services(LAST_GREETING)?;
    progress("each unit restarted cleanly while the others ran, and a further edit reached all");
    Ok(())
}

pub fn check_after_reboot() -> Result<()> {
    wait_until("all units have started", || check_state(&all_units(), "active"))?;
    check_services(LAST_GREETING)?;
    for unit in all_units() {
        let log = run("journalctl", &["--boot=-1", "--output=cat", "--unit", unit.name])?;
        let last_change =
            log.lines().rfind(|line| line.starts_with("Started ") || line.starts_with("Stopped "));
        ensure!(
            last_change.is_some_and(|line| line.starts_with("Stopped ")),
            "the shutdown did not stop {}",
            unit.name
        );
    }
    progress("all units stopped cleanly at a shutdown, and started at the next boot");
    Ok(())
}

fn web_units() -> Vec<Unit> {
    [&MEMBERS[..], &[STANDALONE, MIRROR]].concat()
}

fn all_units() -> Vec<Unit> {
    [&SERVERS[..], &web_units(), &[WRAPPED]].concat()
}

fn systemd_version() -> Result<String> {
    Ok(run("systemctl", &["--version"])?.lines().take(1).collect())
}

/// Follows the manual's order: the servers, their users and a key below `/app`, and then their clients.
fn install_and_start() -> Result<()> {
    deploy::servers("", "")?;
    deploy::standalone(STANDALONE, "")?;
    deploy::members()?;
    deploy::mirror()?;
    deploy::wrapped(WRAPPED_PROGRAM)?;
    systemctl(&["enable"], &all_units())?;

    systemctl(&["start"], &SERVERS)?;
    enable_authentication()?;
    systemctl(&["start"], &[&MEMBERS[..], &[STANDALONE]].concat())?;
    set_greeting("Hello")?;
    systemctl(&["start"], &[MIRROR, WRAPPED])
}

fn enable_authentication() -> Result<()> {
    let url = SERVERS[0].client_url();
    let options = ["--endpoints", &url, "--timeout", "60s", "--total-timeout", "60s"];
    wait_until("the servers have a leader", || Client::new(SERVERS[0]).list("/"))?;
    for arguments in manual::authentication_commands()? {
        run("spinney", &[&options, &arguments[..]].concat())?;
    }

    // Otherwise the mirror and the wrapper would also work with wrong credentials.
    wait_until("a client without a password is refused", || match Client::new(SERVERS[0]).list("/app") {
        Err(error) if error.to_string().contains("requires user authentication") => Ok(()),
        other => bail!("it gets {other:?}"),
    })
}

/// Returns a client of each store, and the number of instances of `web` that use the store.
fn stores() -> [(Client, usize); 3] {
    [(Client::new(STANDALONE), 1), (Client::new(MEMBERS[0]), MEMBERS.len()), (Client::as_root(SERVERS[0]), 1)]
}

fn set_greeting(greeting: &str) -> Result<()> {
    for (client, _) in stores() {
        wait_until("the edit is accepted", || client.set("/app/greeting", greeting))?;
    }
    Ok(())
}

/// Waits until all services are registered and use `greeting`. Fails if a unit has ever failed.
fn check_services(greeting: &str) -> Result<()> {
    check_web_greetings(greeting)?;
    WRAPPED.wait_for_log(&format!("greeting: {greeting}"))?;
    wait_until("the wrapped program is registered", || {
        ensure!(!Client::as_root(SERVERS[0]).list("/services/web")?.is_empty(), "/services/web is empty");
        Ok(())
    })?;

    check_state(&all_units(), "active")
}

/// Finds each `web` by its registration, as a client would, and waits until it answers with `greeting`.
fn check_web_greetings(greeting: &str) -> Result<()> {
    for (client, instances) in stores() {
        wait_until(&format!("each web says {greeting}"), || {
            // If the servers stop before the mirror, its old registration stays for a while, and does not answer.
            let registrations = client.list("/services")?;
            let answers: Vec<_> =
                registrations.values().flat_map(|address| ask_for_greeting(address)).collect();
            let expected = vec![format!("{greeting}, Ada\n"); instances];
            ensure!(answers == expected, "the registrations {registrations:?} answer {answers:?}");
            Ok(())
        })?;
    }
    Ok(())
}

fn ask_for_greeting(address: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    stream.write_all(b"Ada\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
