//! The Election service, which uses the same queue as the Lock service.

use serde_json::{Value, json};

use super::requests::{by_both, key};
use crate::support::v3_client::{Client, Error, Stream, b64, text};
use crate::support::wait_until;

fn candidate(lease: i64, value: &str) -> Value {
    json!({"name": b64("chair"), "lease": lease, "value": b64(value)})
}

fn observed(stream: &mut Stream) -> String {
    text(&stream.next().unwrap().unwrap()["kv"]["value"])
}

fn unknown(message: &str) -> Result<Value, Error> {
    Err(Error { code: 2, message: message.to_owned() })
}

#[test]
fn an_observer_sees_each_value_of_the_leader_and_then_its_successor() {
    by_both(|_, client| {
        let name = json!({"name": b64("chair")});
        assert_eq!(client.call("election/leader", name.clone()), unknown("election: no leader"));
        let mut observer = client.stream("election/observe");
        observer.send(name.clone());
        observer.close();
        [1, 2].into_iter().for_each(|lease| client.grant(lease));

        let leader = client.call("election/campaign", candidate(1, "anna")).unwrap()["leader"].clone();
        assert_eq!(leader, json!({"name": b64("chair"), "key": b64("chair/1"), "rev": "2", "lease": "1"}));
        assert_eq!(observed(&mut observer), "anna");
        let mut second = client.stream("election/campaign");
        second.send(candidate(2, "ben"));
        second.close();
        wait_until("the second candidate waits", || client.all_keys().len() == 2);

        client.call("election/proclaim", json!({"leader": leader, "value": b64("proclaimed")})).unwrap();
        assert_eq!(client.call("election/campaign", candidate(1, "again")).unwrap()["leader"], leader);
        assert_eq!([observed(&mut observer), observed(&mut observer)], ["proclaimed", "again"]);
        assert_eq!(text(&client.call("election/leader", name).unwrap()["kv"]["value"]), "again");
        assert!(!second.has_responded());

        client.call("election/resign", json!({"leader": leader})).unwrap();
        assert_eq!(text(&second.next().unwrap().unwrap()["leader"]["key"]), "chair/2");
        assert_eq!(observed(&mut observer), "ben");
    });
}

#[test]
fn an_earlier_leader_can_neither_proclaim_nor_resign() {
    by_both(|_, client| {
        client.grant(1);
        let earlier =
            json!({"leader": client.call("election/campaign", candidate(1, "")).unwrap()["leader"]});
        client.call("election/resign", earlier.clone()).unwrap();
        client.call("election/campaign", candidate(1, "")).unwrap();
        assert_eq!(client.call("election/proclaim", earlier.clone()), unknown("election: not leader"));
        client.call("election/resign", earlier).unwrap();
        assert_eq!(client.all_keys(), ["chair/1"]);
        for method in ["election/proclaim", "election/resign"] {
            assert_eq!(client.call(method, json!({})), unknown("\"leader\" field must be provided"));
        }
    });
}

#[test]
fn observers_and_waiting_candidates_keep_no_buffers() {
    // The pool of responses has space for two or three of these values.
    let large = "v".repeat(70_000);
    let (_store, _running, address) = super::serve_with(|limits| limits.buffer_bytes = 600_000);
    let (client, name) = (Client::grpc(address), json!({"name": b64("chair")}));
    client.grant(1);
    let leader = client.call("election/campaign", candidate(1, "")).unwrap()["leader"].clone();
    client.call("election/proclaim", json!({"leader": leader, "value": b64(&large)})).unwrap();
    let mut open = Vec::new();
    for lease in 2..7 {
        client.grant(lease);
        let [mut campaign, mut observer] =
            ["election/campaign", "election/observe"].map(|path| client.stream(path));
        campaign.send(candidate(lease, ""));
        campaign.close();
        wait_until("the candidate has joined", || {
            client.call("kv/range", key(format!("chair/{lease}"))).unwrap()["count"] == "1"
        });
        observer.send(name.clone());
        assert_eq!(observed(&mut observer), large);
        open.push((campaign, observer));
    }
    assert_eq!(client.call("election/observe", json!({"name": b64(&large)})).unwrap_err().code, 3);
}
