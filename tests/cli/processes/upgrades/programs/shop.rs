//! A mirror that stores each kind of data in one directory, and then ends without releasing what it holds. It uses only the
//! API of 0.11.
//!
//! ```text
//!   port       a plain key, which is written first
//!   offer      a key with a TTL, which has been edited
//!   users      a table with a secret
//!   report     a job whose period is done
//!   web        a registration
//!   lock       a lock that is held
//!   mail       a queue with a task that is claimed, one that was dropped twice, and two that wait
//! ```

use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::Store;
use spinney::locks::Schedule;
use spinney::settings::Secret;

/// Environment variables with the URL of the server, and with the directory.
pub(crate) const URL_VARIABLE: &str = "SPINNEY_TEST_SHOP_URL";
pub(crate) const DIR_VARIABLE: &str = "SPINNEY_TEST_SHOP_DIR";

pub(crate) const PASSWORD: &str = "hunter2";

/// A century, so that nothing with this TTL is renewed during a test, or expires in a fixture.
const TTL: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) password: Secret<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mail {
    pub(crate) to: String,
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let (url, dir) = (std::env::var(URL_VARIABLE)?, std::env::var(DIR_VARIABLE)?);
    let key = |name: &str| format!("{dir}/{name}");
    let store = Store::connector([url]).mirror(&dir).request_timeout(Duration::from_secs(60)).connect()?;

    store.set(key("port"), 80)?;
    store.put(key("offer")).value("first").ttl(TTL).send()?;
    store.put(key("offer")).value("second").if_value("first").ttl(TTL).send()?;
    let user = User { name: "Ada".to_owned(), password: PASSWORD.to_owned().into() };
    store.table(key("users"))?.insert("ada", &user).wait()?;
    run_job_once(&store, &key("report"))?;

    let _registration = store.announce(key("web"), "10.0.0.1", TTL)?;
    let _lock = store.lock(key("lock")).ttl(TTL).acquire().wait()?;
    let queue = store.queue(key("mail"))?.with_claim_ttl(TTL);
    for to in ["claimed", "dropped", "third", "fourth"] {
        queue.push(&Mail { to: to.to_owned() }).wait()?;
    }
    let _claim = queue.claim().wait()?;
    for _ in 0..2 {
        drop(queue.claim().wait()?);
        while store.get_latest(key("mail/workers"))?.children().count() > 1 {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    // No destructor runs, as in a crash.
    std::process::exit(0)
}

/// Starts a job, and waits until it has run and has released its lock. Its other keys are hidden.
fn run_job_once(store: &Store, dir: &str) -> Result<(), Box<dyn Error>> {
    let job = store.job(dir, Schedule::every(Duration::from_secs(365 * 24 * 3_600)))?.ttl(TTL);
    let (sender, has_run) = std::sync::mpsc::channel();
    std::thread::spawn(move || job.run_blocking(|_| Ok(sender.send(())?)));

    has_run.recv()?;
    while store.get_latest(dir)?.children().next().is_some() {
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
