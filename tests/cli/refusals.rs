//! Commands that etcdctl runs with a wrong result are refused, and change nothing.

use crate::own::{good, on};
use crate::servers::Server;

#[test]
fn what_would_be_dropped_or_misread_is_refused() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/a", "1"]);
    good(&server, &["user", "add", "ann:first"]);
    server.request("PUT", "/v2/keys/binary", "value=%FF");

    for (words, reason) in [
        ("set /a hello world", "unexpected argument: world"),
        ("rm /a /binary", "unexpected argument: /binary"),
        ("set --ttl -1 /a 2", "out of range"),
        ("get /binary", "is not UTF-8"),
        ("user add ann:second", "already exists"),
    ] {
        let (code, _, err) = on(&server, &Vec::from_iter(words.split(' ')));
        assert!(code == 1 && err.contains(reason), "{words}: {err}");
    }
    assert_eq!(good(&server, &["get", "/a"]), "1\n");
}
