//! Rows about a restart of all servers under real mirrors, each of which has a lock and a password of its own.
//!
//! A server that starts has no verified passwords in its cache, so each mirror costs it one Argon2 hash.

use std::thread::sleep;
use std::time::{Duration, Instant};

use spinney::Store;

use super::{OWN_DESCRIPTORS, allow_descriptors};
use crate::processes::{Kind, Trio, until_within};
use crate::shared::load::{Connection, is_healthy};
use crate::shared::table::{Table, Unit};
use crate::shared::turns::Series;
use crate::{Bench, Result};

const MIRRORS: usize = 200;

/// The default TTL of a lock.
const TTL: Duration = Duration::from_secs(10);

/// A mirror may have to wait for the hashes of all other mirrors, which takes over 30 s on a busy machine.
const RETURN_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn measure(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    allow_descriptors(4 * OWN_DESCRIPTORS)?;
    let mut trio = Trio::start(Kind::Spinney, bench.scratch)?.ok_or("no spinney")?;
    add_users(&trio)?;
    let urls: Vec<_> = trio.addresses().iter().map(|address| format!("http://{address}")).collect();
    let began = Instant::now();
    let mut mirrors = Vec::new();
    for number in 0..MIRRORS {
        let connector = Store::connector(&urls).user(format!("user-{number}"), format!("password-{number}"));
        mirrors.push(connector.mirror(format!("/jobs/{number}")).connect()?);
    }
    let first_start = began.elapsed().as_secs_f64() * 1e3;

    let mut times = Vec::new();
    let mut losses = Vec::new();
    for round in 0..bench.slow_rounds(5) {
        let mut locks = Vec::new();
        for (number, mirror) in mirrors.iter().enumerate() {
            locks.push(mirror.lock(format!("/jobs/{number}/{round}")).ttl(TTL).acquire().wait()?);
            // Spread the renewals over their interval, as they are in a real fleet.
            sleep(TTL / 3 / MIRRORS as u32);
        }

        let began = Instant::now();
        trio.restart_all()?;
        for mirror in &mirrors {
            let is_back = || mirror.latest().wait().is_ok();
            until_within(RETURN_TIMEOUT, "a mirror is back", is_back).map_err(|error| {
                let healthy = trio.addresses().into_iter().filter(|&address| is_healthy(address)).count();
                format!(
                    "{error}; {healthy} servers are healthy; the mirror reports {:?}",
                    mirror.status().problems
                )
            })?;
        }
        times.push(began.elapsed().as_secs_f64() * 1e3);
        sleep(TTL.saturating_sub(began.elapsed()));
        losses.push(locks.iter().filter(|lock| !lock.is_held()).count() as f64);
    }

    for (what, unit, values) in [
        ("all servers restart, until the last is back", Unit::Milliseconds, times),
        ("locks lost in a restart", Unit::Plain, losses),
        ("they connect one by one, with one hash each", Unit::Milliseconds, vec![first_start]),
    ] {
        table.add(format!("{MIRRORS} mirrors with their own passwords: {what}"), unit, &Series::of(values));
    }
    Ok(())
}

fn add_users(trio: &Trio) -> Result<()> {
    let mut connection = Connection::new(trio.addresses()[0])?;
    let mut put = |path: &str, json: &str| -> Result<()> {
        let length = json.len();
        let request = format!(
            "PUT /v2/auth/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{json}"
        );
        match connection.call(request.as_bytes())? {
            200 | 201 => Ok(()),
            status => Err(format!("{path}: status {status}").into()),
        }
    };
    put("users/root", r#"{"user": "root", "password": "root"}"#)?;
    for number in 0..MIRRORS {
        let user =
            format!(r#"{{"user": "user-{number}", "password": "password-{number}", "roles": ["root"]}}"#);
        put(&format!("users/user-{number}"), &user)?;
    }
    put("enable", "")
}
