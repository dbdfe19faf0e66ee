//! Entries that live and end with their process.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::settings::Secret;
use spinney::{Error, Store};

use super::{DIR, Format, HOUR, counter};
use crate::support::wait_until;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Worker {
    free: u32,
    name: String,
    note: Option<String>,
    timeout: Duration,
    ports: BTreeMap<u16, Vec<bool>>,
}

#[test]
fn an_announced_entry_is_one_key_that_goes_with_its_handle() {
    let ports = BTreeMap::from([(80, vec![true]), (443, Vec::new())]);
    let worker = Worker { free: 4, name: "007 \"a/b\"\n".to_owned(), note: None, timeout: HOUR, ports };
    for format in Format::ALL {
        let store = Store::in_memory();
        let workers = format.open::<Worker>(&store, DIR);
        let here = workers.announce("a/1", &worker, HOUR).wait().unwrap();
        assert_eq!((workers.get("a/1").unwrap().as_ref(), here.problem()), (Some(&worker), None));
        assert!(
            store
                .get(workers.key("a/1").unwrap())
                .is_ok_and(|node| !node.is_dir() && node.deadline().is_some())
        );

        here.set(&Worker { free: 3, ..worker.clone() }).wait().unwrap();
        assert!(workers.remove("a/1").wait().unwrap());
        wait_until("the entry returns", || here.problem().is_none());
        assert_eq!(workers.watch().unwrap().recv().unwrap().remove(0).value.unwrap().unwrap().free, 3);

        drop(here);
        wait_until("the entry is gone", || workers.iter().unwrap().count() == 0);
    }
}

#[test]
fn what_would_not_read_back_or_would_replace_a_struct_is_refused() {
    let store = Store::in_memory();
    let fractions = store.table::<f64>("/fractions").unwrap();
    assert!(matches!(fractions.announce("a", &f64::NAN, HOUR).wait(), Err(Error::Refused { .. })));

    let counters = Format::Fields.open(&store, DIR);
    counters.insert("a", &counter(1)).wait().unwrap();
    assert!(matches!(counters.announce("a", &counter(2), HOUR).wait(), Err(Error::NotAFile { .. })));
    assert_eq!(counters.get("a").unwrap(), Some(counter(1)));
}

#[test]
fn an_announced_secret_masks_whole_entries() {
    let store = Store::in_memory();
    let logins = store.table::<(String, Secret<String>)>(DIR).unwrap();
    let _here = logins.announce("a", &("ann".to_owned(), "word".to_owned().into()), HOUR).wait().unwrap();
    assert!(store.get("/routes/_secrets/*").is_ok());
    assert_eq!(logins.get("a").unwrap().unwrap().1.expose(), "word");
}
