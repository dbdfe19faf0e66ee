//! The service Election. It has the queue of the service Lock.

use serde_json::{Value, json};

use super::client::{Error, Stream, b64, text};
use super::requests::by_both;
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
        assert!(!second.has_answered());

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
