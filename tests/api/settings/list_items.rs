//! An update edits the right item of a list or set, and values that the type does not write stay with their item.

use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};
use std::fmt::Debug;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::Live;
use spinney::{Error, Store};

use crate::any_store;
use crate::support::quick_and_long;

/// A test with a `HashSet` is repeated this often, because each read gives another order.
const HASH_ORDERS: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct User {
    level: u32,
    name: String,
    #[serde(skip_serializing)]
    password: Option<String>,
}

fn new_user(level: u32) -> User {
    User { level, name: "new".to_owned(), password: None }
}

/// Returns users with these levels, each with a name and a password of its own.
fn users(levels: impl IntoIterator<Item = u32>) -> Value {
    let user =
        |(n, level)| json!({"level": level, "name": format!("user{n}"), "password": format!("hunter{n}")});
    levels.into_iter().enumerate().map(user).collect()
}

fn started<T: DeserializeOwned + Send + Sync + 'static>(stored: Value) -> (Store, Live<T>) {
    let store = any_store();
    store.txn().write("/app", &stored).commit().unwrap();
    let live = store.settings("/app").start().wait().unwrap();
    (store, live)
}

/// Checks that an update of the `stored` settings gives what `edit` gives on a plain value.
#[track_caller]
fn check<T>(stored: Value, edit: fn(&mut T)) -> Store
where
    T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let (store, live) = started::<T>(stored);
    let mut expected = T::clone(&live.load());
    edit(&mut expected);
    live.update(edit).wait().unwrap();
    assert_eq!(*live.load(), expected);
    store
}

#[test]
fn removing_a_pair_from_a_set_keeps_the_reversed_pair() {
    for _ in 0..HASH_ORDERS {
        check::<HashSet<(String, String)>>(json!([["web", "db"], ["db", "web"]]), |links| {
            links.retain(|(from, _)| from != "web");
        });
    }
}

#[test]
fn a_set_with_duplicates_and_other_spellings_can_be_edited() {
    let stored = || json!(["120s", "1m", "5s", "60s"]);
    check::<BTreeSet<Duration>>(stored(), |all| all.retain(|time| time.as_secs() != 5));
    check::<BTreeSet<Duration>>(stored(), |all| *all = all.iter().map(|time| *time * 3).collect());
    check::<(bool, BTreeSet<Duration>)>(json!([true, stored()]), |(_, all)| _ = all.pop_first());
}

#[test]
fn an_extra_item_of_an_array_is_not_taken_for_a_duplicate() {
    let store = check::<[u16; 2]>(json!([80, 81, 80]), |ports| ports[0] = 79);
    assert_eq!(store.get_as("/app").unwrap(), Some(vec![79, 81, 80]));
}

#[test]
fn appending_to_an_unsorted_set_moves_no_item() {
    let store = check::<BTreeSet<u16>>(json!([2, 1]), |all| _ = all.insert(3));
    assert_eq!(store.get_as("/app").unwrap(), Some(vec![2, 1, 3]));
}

#[test]
fn items_with_equal_hash_sets_keep_their_places() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Token {
        scopes: HashSet<u8>,
    }
    for _ in 0..HASH_ORDERS {
        let stored = json!([{"scopes": [1, 2], "owner": "ann"}, {"scopes": [2, 1], "owner": "bob"}]);
        let store = check::<Vec<Token>>(stored, |tokens| _ = tokens[0].scopes.insert(3));
        assert_eq!(store.get("/app/0/owner").unwrap().text(), Some("ann"));
    }
}

#[test]
fn users_that_are_modified_and_moved_keep_their_passwords() {
    check::<Vec<User>>(users([2, 0, 1]), |users| {
        users.iter_mut().for_each(|user| user.level += 1);
        users.sort();
    });
    check::<Vec<User>>(users([1, 2, 3]), |users| {
        users.remove(0);
        users.iter_mut().for_each(|user| user.level -= 1);
        users.push(new_user(9));
    });
    check::<BTreeSet<User>>(users([2, 0, 1]), |users| {
        let lowest = users.pop_first().unwrap();
        users.insert(User { level: 9, ..lowest });
    });
}

#[test]
fn users_that_are_modified_in_place_keep_their_passwords() {
    check::<Vec<User>>(users([0, 1]), |users| users.iter_mut().for_each(|user| user.level ^= 1));
    check::<Vec<User>>(users([0, 1]), |users| {
        users[0].name = "user1".to_owned();
        users[1].name = "user0".to_owned();
    });
    check::<Vec<User>>(users(0..4), |users| {
        for user in users {
            user.name.make_ascii_uppercase();
            user.level += 1;
        }
    });
}

#[test]
fn a_new_user_inherits_no_password_for_having_the_same_level() {
    check::<Vec<User>>(users([0, 1]), |users| {
        users.remove(0);
        users.push(new_user(0));
    });
}

#[test]
fn several_fields_can_identify_an_item_together() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Backend {
        host: String,
        port: u16,
        weight: u16,
        #[serde(skip_serializing)]
        token: u16,
    }
    let backend = |n| json!({"host": format!("host{}", n / 2), "port": n % 2, "weight": n, "token": n});
    check::<Vec<Backend>>((0..4).map(backend).collect(), |backends| {
        backends.iter_mut().for_each(|backend| backend.weight += 1);
        backends.reverse();
    });
    check::<Vec<Backend>>((0..4).map(backend).collect(), |backends| {
        backends.iter_mut().for_each(|backend| backend.weight ^= 1);
    });
}

#[test]
fn an_update_refuses_a_wrong_value_of_a_skipped_field() {
    let (store, live) = started::<Vec<User>>(users([0, 1]));
    let stored = store.get("/app").unwrap();
    let edits: [fn(&mut Vec<User>); 2] = [
        |users| users[0].password = None,
        |users| users.push(User { password: Some("hunter".to_owned()), ..new_user(2) }),
    ];
    for edit in edits {
        let result = live.update(edit).wait();
        assert!(matches!(&result, Err(Error::Refused { key, .. }) if key == "/app"), "{result:?}");
    }
    live.update(|_| ()).wait().unwrap();
    assert_eq!(store.get("/app").unwrap(), stored);

    live.update(|users| users[0].name = "new".to_owned()).wait().unwrap();
    assert_eq!(live.load()[0], User { password: Some("hunter0".to_owned()), ..new_user(0) });
    live.update(|users| users[0] = User { name: "other".into(), ..new_user(0) }).wait().unwrap();
    assert_eq!(live.load()[0].password, None);
}

quick_and_long!(all_items_of_a_long_list_can_change_at_once, 100, 5_000);

fn all_items_of_a_long_list_can_change_at_once(count: u32) {
    check::<Vec<User>>(users(0..count), |users| {
        users.drain(1..users.len() / 2);
        users.iter_mut().for_each(|user| user.name.make_ascii_uppercase());
        // Now no field identifies all items, so they are paired by similarity.
        users[0].level = u32::MAX;
    });
}

#[test]
fn an_update_does_not_read_the_settings_once_for_each_item() {
    thread_local!(static READS: Cell<usize> = const { Cell::new(0) });

    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct App {
        timeouts: Vec<Duration>,
        users: BTreeSet<User>,
        #[serde(skip, default = "count_read")]
        _counter: (),
    }
    fn count_read() {
        READS.set(READS.get() + 1);
    }

    let timeouts = Vec::from_iter((1..=50).map(|n| format!("{n}000ms")));
    let (_store, live) = started::<App>(json!({"timeouts": timeouts, "users": users((0..50).rev())}));
    READS.set(0);
    let update = live.update(|app| {
        app.timeouts.remove(0);
        app.users.pop_first();
    });
    update.wait().unwrap();
    assert!((1..10).contains(&READS.get()), "{} reads", READS.get());
}

#[test]
fn a_password_does_not_follow_a_role_or_a_number() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Server {
        id: Option<u32>,
        role: String,
        url: String,
        user: Option<String>,
        #[serde(skip_serializing)]
        password: Option<String>,
    }
    let check = check::<Vec<Server>>;
    let plain = json!([
        {"role": "primary", "url": "a", "password": "A"},
        {"role": "standby", "url": "b", "password": "B"},
    ]);
    let with = |field: &str, values: Value| {
        let mut servers = plain.clone();
        (0..2).for_each(|n| servers[n][field] = values[n].clone());
        servers
    };

    check(plain.clone(), |servers| {
        let removed = servers.remove(0);
        servers.push(Server { url: "c".to_owned(), password: None, ..removed });
    });
    check(with("id", json!([0, 1])), |servers| servers[0].id = servers.remove(0).id);
    check(with("user", json!(["x", "y"])), |servers| servers[0].role = servers.remove(0).role);
    check(plain.clone(), |servers| {
        servers[1].role = std::mem::replace(&mut servers[0].role, "standby".to_owned());
        servers[0].url = "c".to_owned();
    });
}

#[test]
fn a_password_stays_with_an_unchanged_name_or_id() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Server {
        id: u32,
        user_name: String,
        host: String,
        region: String,
        #[serde(default, skip_serializing)]
        password: String,
    }
    let server =
        |id, host| json!({"id": id, "userName": "a", "host": host, "region": "eu", "password": host});

    // The second server takes over the host of the first.
    check::<Vec<Server>>(json!([server(1, "one"), server(2, "two")]), |servers| {
        servers[0].host = servers.remove(0).host;
    });
    // A server moves away, and a new one takes its place.
    check::<Vec<Server>>(json!([server(1, "one")]), |servers| {
        servers.push(Server { id: 2, user_name: "b".into(), password: String::new(), ..servers[0].clone() });
        servers[0].id = 3;
        servers[0].host = "two".into();
        servers[0].region = "us".into();
    });
}

#[test]
fn a_password_follows_neither_a_reused_id_nor_a_hostname() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Login {
        id: u32,
        user: String,
        hostname: String,
        port: u16,
        #[serde(default, skip_serializing)]
        password: String,
    }
    let login =
        |id, user, host| json!({"id": id, "user": user, "hostname": host, "port": id, "password": user});

    check::<Vec<Login>>(json!([login(1, "a", "one"), login(2, "b", "one")]), |logins| {
        logins[0].id = logins.remove(0).id;
    });
    check::<Vec<Login>>(json!([login(1, "a", "one"), login(2, "b", "two")]), |logins| {
        logins[0].hostname = logins.remove(0).hostname;
    });
    check::<Vec<Login>>(json!([login(1, "a", "one"), login(2, "b", "two")]), |logins| {
        logins[0].hostname = logins.remove(0).hostname;
        logins[0].id = 3;
    });
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Account {
    email: String,
    role: String,
    group_name: String,
    #[serde(skip_serializing)]
    password: Option<String>,
}

/// Returns the accounts with these addresses, each with a role, a group and a password of its own.
fn accounts(emails: &[&str]) -> Value {
    let account = |email| {
        let [role, group] = ["role", "group"].map(|field| format!("{field} of {email}"));
        json!({"email": email, "role": role, "group_name": group, "password": email})
    };
    emails.iter().map(account).collect()
}

#[test]
fn the_successor_of_a_removed_item_inherits_no_password() {
    check::<Vec<Account>>(accounts(&["a", "b"]), |accounts| {
        let removed = accounts.remove(0);
        accounts.push(Account { email: "c".into(), password: None, ..removed });
    });
    check::<Vec<Account>>(accounts(&["a", "b"]), |accounts| {
        let removed = accounts.remove(0);
        accounts.push(Account { email: "c".into(), role: "viewer".into(), password: None, ..removed });
    });
}

#[test]
fn a_key_stays_with_its_id_when_a_plan_changes_hands() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Tenant {
        tenant_id: u32,
        plan: String,
        #[serde(skip_serializing)]
        key: Option<u32>,
    }
    let tenants =
        || json!([{"tenant_id": 1, "plan": "pro", "key": 1}, {"tenant_id": 2, "plan": "free", "key": 2}]);

    check::<Vec<Tenant>>(tenants(), |tenants| tenants[0].plan = tenants.remove(0).plan);
    check::<Vec<Tenant>>(tenants(), |tenants| {
        let plan = std::mem::replace(&mut tenants[0].plan, "free".into());
        tenants.push(Tenant { tenant_id: 3, plan, key: None });
    });
}

#[test]
fn an_unknown_key_stays_with_a_number_that_identifies_its_item() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Listener {
        port: u16,
        protocol: String,
        backlog: u32,
    }
    let stored = json!([
        {"port": 443, "protocol": "https", "backlog": 512, "access": "public"},
        {"port": 81, "protocol": "http", "backlog": 8, "access": "internal"},
    ]);
    let store =
        check::<Vec<Listener>>(stored, |listeners| listeners[0].protocol = listeners.remove(0).protocol);
    assert_eq!(store.get("/app/0/access").unwrap().text(), Some("internal"));
}

#[test]
fn a_modified_item_keeps_its_key_beside_a_new_item_with_its_former_values() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Route {
        path: String,
        timeout: String,
        weight: u32,
    }
    let route = json!({"path": "a", "timeout": "1m", "weight": 1, "note": "of a"});
    for stored in [json!([route]), json!([route, {"path": "b", "timeout": "1m", "weight": 2}])] {
        let store = check::<Vec<Route>>(stored, |routes| {
            routes.insert(0, Route { path: "new".into(), ..routes[0].clone() });
            routes[1].weight = 9;
        });
        assert_eq!(store.get("/app/1/note").unwrap().text(), Some("of a"));
    }
}

#[test]
fn a_set_passes_no_password_to_an_unrelated_item() {
    fn replace<C: Default + IntoIterator<Item = Account> + FromIterator<Account>>(all: &mut C) {
        let new =
            Account { email: "b".into(), role: "guest".into(), group_name: "new".into(), password: None };
        *all = std::mem::take(all).into_iter().filter(|account| account.email != "a").chain([new]).collect();
    }
    check::<BTreeSet<Account>>(accounts(&["z", "a", "k"]), replace);
    check::<BTreeSet<Account>>(accounts(&["a", "k", "z"]), replace);
    check::<HashSet<Account>>(accounts(&["a"]), replace);
}

#[test]
fn several_fields_of_an_item_of_a_set_can_change_if_other_fields_identify_it() {
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Backend {
        host: u16,
        port: u16,
        weight: u16,
        is_up: bool,
        #[serde(skip_serializing)]
        token: u16,
    }
    let backend = |n| json!({"host": n / 2, "port": n % 2, "weight": 1, "is_up": true, "token": n});
    check::<BTreeSet<Backend>>((0..4).map(backend).collect(), |backends| {
        let first = backends.pop_first().unwrap();
        backends.insert(Backend { weight: 0, is_up: false, ..first });
    });
    check::<BTreeSet<Account>>(accounts(&["k", "a"]), |accounts| {
        let first = accounts.pop_first().unwrap();
        accounts.insert(Account { role: "guest".into(), group_name: "new".into(), ..first });
    });
}

/// Each edit gives the same serialized list as an edit that replaces the item.
#[test]
fn an_update_follows_an_item_that_is_renamed_and_moved_or_modified() {
    let (_store, list) = started::<Vec<Account>>(accounts(&["a", "b"]));
    let rename_and_move = |accounts: &mut Vec<Account>| {
        accounts[0].email = "c".into();
        accounts.reverse();
    };
    list.update(rename_and_move).wait().unwrap();
    assert_eq!(list.load()[1].password.as_deref(), Some("a"));

    let (_store, set) = started::<BTreeSet<Account>>(accounts(&["k", "a"]));
    let change_all_fields = |accounts: &mut BTreeSet<Account>| {
        let password = accounts.pop_first().unwrap().password;
        accounts.insert(Account {
            email: "b".into(),
            role: "guest".into(),
            group_name: "new".into(),
            password,
        });
    };
    set.update(change_all_fields).wait().unwrap();
    assert_eq!(set.load().first().unwrap().password.as_deref(), Some("a"));
}
