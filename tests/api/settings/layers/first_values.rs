//! First values beside settings files.

use serde_json::{Value, json};
use spinney::Store;
use spinney::settings::{Live, Origin};

use super::files::Files;
use super::{App, Net};
use crate::any_store;
use crate::support::wait_until;

fn start(store: &Store, file: Value) -> (Live<App>, Files) {
    let files = Files::new(&[file]);
    (files.add_to(store.settings("/app").first_values(App::default())).start().wait().unwrap(), files)
}

#[test]
fn a_process_without_the_file_leaves_the_values_of_the_others_alone() {
    let store = any_store();
    let (daemon, _files) = start(&store, json!({"workers": 9, "net": {"host": "far", "port": 1}}));
    let (tool, _files) = start(&store, json!({}));
    assert_eq!((tool.load().workers, tool.origin("workers")), (2, Origin::FirstValue));

    tool.update(|app| app.banner = None).wait().unwrap();
    tool.update(|app| app.net.port = 81).wait().unwrap();
    wait_until("the edits arrive", || daemon.load().net.port == 81);
    assert_eq!((daemon.load().workers, &daemon.load().net), (9, &Net { host: "far".into(), port: 81 }));
    assert_eq!(tool.load().net, Net { host: "localhost".into(), port: 81 });
    assert_eq!(*start(&store, json!({})).0.load(), *tool.load());
}

#[test]
fn a_first_value_that_hides_a_file_is_a_warning() {
    let store = any_store();
    let (app, files) = start(&store, json!({}));
    let warning = || store.status().warnings.into_iter().find(|warning| warning.contains("first values"));
    app.update(|app| app.banner = Some("edited".into())).wait().unwrap();

    files.write(
        0,
        json!({"workers": 9, "hosts": ["c"], "banner": "x", "net": {"port": " 80"}, "limits": {"paid": 2}}),
    );
    wait_until("the warning begins", || warning().is_some());
    assert!(warning().unwrap().ends_with("delete /app/hosts, /app/workers"), "{:?}", warning());
    assert_eq!((app.load().workers, app.problem()), (2, None));

    store.delete("/app/workers").unwrap();
    store.remove("/app/hosts").recursive().send().unwrap();
    wait_until("the file applies", || app.load().workers == 9 && warning().is_none());
}

#[test]
fn a_first_value_that_hides_an_alias_is_a_warning() {
    let store = any_store();
    let _app = start(&store, json!({"threads": 9}));
    super::assert_contains(store.status().warnings.concat(), "delete /app/workers");
}
