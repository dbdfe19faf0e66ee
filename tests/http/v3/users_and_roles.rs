//! Managing users and roles through etcd's `Auth` service.

use serde_json::{Value, json};

use super::requests::{by_both, etcd_error, key, merged, range};
use crate::support::v3_client::{Client, Error, b64, items};

fn auth(client: &Client, method: &str, request: Value) -> Result<Value, Error> {
    client.call(&format!("auth/{method}"), request)
}

fn grant(client: &Client, role: &str, kind: &str, range: Value) -> Result<Value, Error> {
    auth(client, "role/grant", json!({"name": role, "perm": merged(range, json!({"permType": kind}))}))
}

fn permissions(client: &Client, role: &str) -> Vec<Value> {
    items(&auth(client, "role/get", json!({"role": role})).unwrap()["perm"]).to_vec()
}

/// Returns a client of the user whose password is its name.
fn client_of(client: &Client, name: &str) -> Client {
    client.with("authorization", &format!("Basic {}", b64(format!("{name}:{name}"))))
}

#[test]
fn mistakes_get_the_errors_of_etcd() {
    by_both(|_, client| {
        auth(client, "user/add", json!({"name": "amy", "options": {"no_password": true}})).unwrap();
        auth(client, "role/add", json!({"name": "app"})).unwrap();
        for (method, request, code, text) in [
            ("user/add", json!({}), 3, "user name is empty"),
            ("user/add", json!({"name": "amy"}), 9, "user name already exists"),
            ("user/get", json!({"name": "amy/"}), 9, "user name not found"),
            ("user/delete", json!({}), 9, "user name not found"),
            ("user/changepw", json!({"name": "ben"}), 9, "user name not found"),
            ("user/grant", json!({"user": "ben", "role": "web"}), 9, "user name not found"),
            ("user/grant", json!({"user": "amy", "role": "web"}), 9, "role name not found"),
            ("user/revoke", json!({"name": "amy", "role": "app"}), 9, "role is not granted to the user"),
            ("role/add", json!({}), 3, "role name is empty"),
            ("role/add", json!({"name": "app"}), 9, "role name already exists"),
            ("role/delete", json!({"role": "web"}), 9, "role name not found"),
            ("role/grant", json!({"name": "app"}), 3, "permission not given"),
            ("role/grant", json!({"name": "app", "perm": range("b", "a")}), 3, "invalid auth management"),
            (
                "role/revoke",
                json!({"role": "app", "key": b64("a")}),
                9,
                "permission is not granted to the role",
            ),
            ("enable", json!({}), 9, "root user does not exist"),
        ] {
            assert_eq!(auth(client, method, request), etcd_error(code, text), "{method}");
        }
        for request in
            [json!({"name": "a/b"}), json!({"name": ".."}), json!({"name": "a", "hashedPassword": "x"})]
        {
            assert_eq!(auth(client, "user/add", request).unwrap_err().code, 3);
        }
        assert_eq!(auth(client, "user/list", json!({})).unwrap()["users"], json!(["amy"]));
    });
}

#[test]
fn a_permission_reads_back_as_granted_or_is_refused() {
    by_both(|_, client| {
        auth(client, "role/add", json!({"name": "app"})).unwrap();
        let keys = ["/a", "a", "/", "a*b", "/a?[b]", "é", "/a//b"].map(key);
        let prefixes = [("/", "0"), ("/a/", "/a0"), ("/ap", "/aq"), ("f", "g"), ("a*", "a+"), ("\0", "\0")];
        for granted in keys.into_iter().chain(prefixes.map(|(key, end)| range(key, end))) {
            // The second grant replaces the first.
            for kind in ["READWRITE", "WRITE"] {
                grant(client, "app", kind, granted.clone()).unwrap();
                assert_eq!(permissions(client, "app"), [merged(granted.clone(), json!({"permType": kind}))]);
            }
            auth(client, "role/revoke", merged(granted, json!({"role": "app"}))).unwrap();
        }

        let keys = [&b"/a*"[..], b"*", b"/* except /~", b"/~/a", b"/a/_%value", b"\xff"].map(key);
        let ranges = [("a", "c"), ("a", "\0"), ("/~", "/\x7f"), ("/~/", "/~0"), ("/a/_", "/a/`"), ("", "a")];
        for refused in keys.into_iter().chain(ranges.map(|(key, end)| range(key, end))) {
            assert_eq!(grant(client, "app", "READ", refused.clone()).unwrap_err().code, 3, "{refused}");
        }
        assert!(permissions(client, "app").is_empty());
    });
}

#[test]
fn after_enabling_only_users_have_permissions() {
    by_both(|_, guest| {
        for name in ["root", "amy"] {
            auth(guest, "user/add", json!({"name": name, "password": name})).unwrap();
        }
        auth(guest, "user/add", json!({"name": "_ben", "options": {"no_password": true}})).unwrap();
        assert_eq!(auth(guest, "enable", json!({})), etcd_error(9, "root user does not have root role"));
        // In the v3 API, `guest` is the name of an ordinary role.
        for (user, role) in [("root", "root"), ("amy", "guest"), ("_ben", "guest")] {
            let _ = auth(guest, "role/add", json!({"name": role}));
            auth(guest, "user/grant", json!({"user": user, "role": role})).unwrap();
        }
        grant(guest, "guest", "READWRITE", range("f", "g")).unwrap();
        auth(guest, "enable", json!({})).unwrap();

        let root = client_of(guest, "root");
        let amy = client_of(guest, "amy");
        let denied = etcd_error(7, "permission denied");
        assert_eq!(guest.call("kv/range", key("foo")), etcd_error(3, "user name is empty"));
        assert_eq!(auth(guest, "authenticate", json!({"name": "_ben"})).unwrap_err().code, 3);
        amy.put_key("foo", "1");
        assert_eq!(amy.call("kv/put", key("/foo")), denied);

        // A user may look at itself and its roles, and at nothing else.
        assert_eq!(auth(&amy, "user/get", json!({"name": "amy"})).unwrap()["roles"], json!(["guest"]));
        assert_eq!(permissions(&amy, "guest").len(), 1);
        let about_root = json!({"name": "root", "user": "amy", "role": "root"});
        let verbs = ["add", "get", "list", "delete", "grant", "revoke"];
        let methods = verbs.iter().flat_map(|verb| [format!("user/{verb}"), format!("role/{verb}")]);
        for method in methods.chain(["user/changepw", "enable", "disable"].map(String::from)) {
            assert_eq!(auth(&amy, &method, about_root.clone()), denied, "{method}");
        }
        for method in ["user/delete", "user/revoke", "role/delete"] {
            assert_eq!(auth(&root, method, about_root.clone()), etcd_error(3, "invalid auth management"));
        }

        auth(&root, "role/delete", json!({"role": "guest"})).unwrap();
        assert_eq!(auth(&root, "user/get", json!({"name": "_ben"})).unwrap()["roles"], Value::Null);
        assert_eq!(amy.call("kv/put", key("foo")), denied);
        auth(&root, "user/changepw", json!({"name": "amy", "password": "new"})).unwrap();
        auth(guest, "authenticate", json!({"name": "amy", "password": "new"})).unwrap();

        auth(&root, "disable", json!({})).unwrap();
        auth(guest, "user/delete", json!({"name": "root"})).unwrap();
        assert_eq!(auth(guest, "role/list", json!({})).unwrap()["roles"], json!(["root"]));
    });
}
