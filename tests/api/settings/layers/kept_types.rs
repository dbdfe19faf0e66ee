//! Values keep their types with several layers, and with values that the type refuses.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use spinney::Error;
use spinney::settings::Live;

use super::program::{Choice, Login, Program, Shop, Sink, queue};
use crate::settings::variables::has_variables;

fn start(program: &Program) -> Live<Shop> {
    program.settings().environment("TYPED_").guard().start().wait().unwrap()
}

#[test]
fn defaults_and_overrides_keep_their_types() {
    let choices = [("a".to_owned(), Choice::Enabled(false)), ("b".to_owned(), Choice::Name("7".into()))];
    let plugin = json!({"ratio": 1.0, "code": "80", "none": [], "map": {"0": 1}});
    let mut shop = Shop { plugin, choices: choices.into(), ..Shop::default() };
    let program = Program::new(json!({}));
    let settings = program.settings::<Shop>().defaults(&shop).override_value("plugin/open", Some(false));
    shop.plugin["open"] = false.into();
    assert_eq!(*settings.start().wait().unwrap().load(), shop);
}

#[test]
fn text_takes_the_type_that_it_replaces_or_looks_like() {
    if !has_variables(&[("TYPED_PLUGIN__PINCODE", "2"), ("TYPED_PLUGIN__MAXRATE", "2")]) {
        return;
    }
    let program = Program::new(json!({"plugin": {"open": true, "on": true, "pinCode": "1", "maxRate": 0.5}}));
    let live = start(&program);
    for (name, value) in [("open", "false"), ("on", "no"), ("new", "80"), ("agent", "007"), ("list", "[1]")] {
        program.set(&live, &format!("plugin/{name}"), value).unwrap();
    }
    let expected = json!({"open": false, "on": "no", "pinCode": "2", "maxRate": 2.0, "new": 80, "agent": "007", "list": [1]});
    assert_eq!(live.load().plugin, expected);
}

#[test]
fn an_update_stores_only_what_reads_back() {
    let program = Program::new(json!({"plugin": {"open": false}}));
    let live = start(&program);
    live.update(|shop| shop.plugin = json!({"open": true, "ports": [80, 443]})).wait().unwrap();
    let refused = live.update(|shop| shop.plugin["code"] = "80".into()).wait();
    assert!(matches!(refused, Err(Error::Refused { .. })), "{refused:?}");
    assert_eq!(live.load().plugin, json!({"open": true, "ports": [80, 443]}));
}

#[test]
fn refused_values_are_converted_and_their_neighbors_keep_their_types() {
    let sink = json!({"kind": "Queue", "token": 12, "timeout": "3s", "extra": [12, false]});
    let program = Program::new(json!({"sinks": vec![sink; 10], "workers": "4", "db": null, "size": "7"}));
    let shop = Shop::clone(&start(&program).load());
    let sink =
        Sink::Queue { token: Some("12".into()), timeout: Duration::from_secs(3), extra: json!([12, false]) };
    assert_eq!((shop.sinks, shop.workers, shop.size), (vec![sink; 10], 4, Some(Choice::Name("7".into()))));
}

#[test]
fn a_token_does_not_reach_another_variant_behind_a_refused_value() {
    for token in [json!("t"), json!(12)] {
        let program = Program::new(json!({"sinks": [queue(1), queue(token), queue(3)]}));
        let live = start(&program);
        program.set(&live, "sinks/1/kind", "Web").unwrap();
        assert_eq!((live.load().sinks.len(), &live.load().sinks[1]), (3, &Sink::Web { token: None }));
    }
}

#[test]
fn a_stored_password_is_not_guessed_to_be_a_number() {
    let program = Program::new(json!({"login": {"user": "u"}}));
    let live = start(&program);
    program.set(&live, "login/password", "123").unwrap();
    assert_eq!(live.load().login, Some(Login::Password { user: "u".into(), password: "123".into() }));

    let unquoted = json!({"login": {"user": "u", "password": 123}});
    assert_eq!(*start(&Program::new(unquoted.clone())).load(), Shop::deserialize(unquoted).unwrap());
}

#[test]
fn a_refused_type_does_not_switch_a_flattened_option_off() {
    #[derive(Deserialize)]
    struct App {
        #[serde(flatten)]
        tls: Option<Tls>,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Tls {
        password: String,
        #[serde(default)]
        port: u16,
    }
    for (file, port) in [
        (json!({"password": 123}), 0),
        (json!({"password": "123", "port": "443"}), 443),
        (json!({"password": "123", "port": null}), 0),
    ] {
        let live = Program::new(file).settings::<App>().start().wait().unwrap();
        assert_eq!(live.load().tls, Some(Tls { password: "123".into(), port }));
    }
}
