//! `export` and `import` of a table with odd names.

use std::collections::BTreeMap;
use std::time::Duration;

use spinney::{Store, Table};

use crate::own::{good, run};
use crate::servers::{LONG_TIMEOUTS, Server, spinney};

const NAMES: &[&str] = &[
    "", ".", "..", "/", "//", "/api/v1", "a/b", "a%2Fb", "_x", "%", "50%", "a b", " ", "a+b?c#d", "\0", "\n",
    "ä", "0", "~", "null", "<<", "node",
];

type Headers = BTreeMap<String, String>;

fn with_fields(store: &Store, dir: &str) -> Table<Headers> {
    store.table(dir).unwrap()
}

fn with_json(store: &Store, dir: &str) -> Table<Headers> {
    store.table_with(dir, |node| serde_json::from_slice(node.value()), serde_json::to_vec).unwrap()
}

#[test]
fn an_export_and_an_import_keep_each_name_and_value() {
    let server = Server::spinney(&[]);
    let store = Store::connector([&server.url]).request_timeout(Duration::from_secs(60)).connect().unwrap();
    let mut expected = BTreeMap::from([("empty".to_owned(), Headers::new())]);
    for &name in NAMES {
        expected.insert(name.to_owned(), Headers::from([(name.to_owned(), name.to_owned())]));
    }

    for (number, open) in [with_fields, with_json].into_iter().enumerate() {
        let original = open(&store, "/original");
        for (name, headers) in &expected {
            original.insert(name, headers).wait().unwrap();
        }

        for format in ["json", "yaml", "toml"] {
            let copy = &format!("/copy-{number}-{format}");
            let text = good(&server, &["export", "--format", format, "/original"]);
            let mut command = spinney();
            command.args(LONG_TIMEOUTS).args(["--endpoints", &server.url]);
            let (code, _, err) = run(command, &["import", "--yes", "--format", format, copy, "-"], &text);
            assert_eq!(code, 0, "{text}\n{err}");

            store.latest().wait().unwrap();
            let imported = BTreeMap::from_iter(open(&store, copy).iter().unwrap().map(Result::unwrap));
            assert_eq!(imported, expected, "{text}\n{err}");
        }
    }
}
