//! Variables with single underscores, edits of single items, and empty prefixes.

use serde::Deserialize;
use serde_json::{Value, json};
use spinney::settings::Secret;

use super::assert_contains;
use super::program::{Program, Server, Shop, Sink, queue, three_servers};
use crate::settings::variables::has_variables;

fn read(program: &Program, prefix: &str) -> Shop {
    let settings = program.settings::<Shop>().environment(prefix).environment_defaults("POD_");
    let live = settings.start().wait().unwrap();
    assert_eq!(program.warnings(), "");
    Shop::clone(&live.load())
}

#[test]
fn one_underscore_separates_levels() {
    if !has_variables(&[
        ("SHOP_DB_MAX_SIZE", "9"),
        ("SHOP__DB_HOST", "flat"),
        ("SHOP_DB__HOST", "nested"),
        ("SHOP_SERVICE_PASSWORD", "loses"),
        ("SHOP_SERVICE__PASSWORD", "wins"),
        ("SHOP_REGIONS_EU_WEST_MAX_SIZE", "3"),
    ]) {
        return;
    }
    for prefix in ["SHOP_", "shop"] {
        let shop = read(&Program::new(json!({})), prefix);
        assert_eq!((shop.db.max_size, &*shop.db_host, &*shop.db.host), (9, "flat", "nested"));
        assert_eq!((shop.service.password.as_deref(), shop.regions["eu_west"].max_size), (Some("wins"), 3));
    }
}

#[test]
fn an_index_edits_or_appends_one_item() {
    if !has_variables(&[("SHOP_SERVERS_1_PASSWORD", "x"), ("SHOP_SERVERS__3__HOST", "d")]) {
        return;
    }
    let stored = Program::new(json!({}));
    stored.store.txn().write("/app", &three_servers()).commit().unwrap();
    for program in [Program::new(three_servers()), stored] {
        let servers = read(&program, "SHOP_").servers;
        let items = Vec::from_iter(servers.iter().map(|server| (&*server.host, server.password.as_deref())));
        assert_eq!(items, [("a", Some("hunter")), ("b", Some("x")), ("c", Some("hunter")), ("d", None)]);
    }
}

#[test]
fn the_new_variant_of_an_item_inherits_no_token() {
    if !has_variables(&[("SHOP_SINKS_0_KIND", "Web")]) {
        return;
    }
    let sinks = json!({"sinks": [queue("t"), queue("t")], "workers": 2});
    let stored = Program::new(json!({}));
    stored.store.txn().write("/app", &sinks).commit().unwrap();
    let edited = Program::new(sinks.clone());
    edited.store.set("/app/sinks/1/token", "u").unwrap();
    for program in [Program::new(sinks), stored, edited] {
        let shop = read(&program, "SHOP_");
        assert_eq!((shop.workers, shop.sinks.len(), &shop.sinks[0]), (2, 2, &Sink::Web { token: None }));
    }
}

#[test]
fn the_new_variant_of_an_item_inherits_no_token_from_a_default_variable() {
    if has_variables(&[
        ("SHOP_SINKS_0_KIND", "Web"),
        ("POD_SINKS_0_KIND", "Queue"),
        ("POD_SINKS_0_TOKEN", "t"),
    ]) {
        assert_eq!(read(&Program::new(json!({})), "SHOP_").sinks, [Sink::Web { token: None }]);
    }
}

#[test]
fn an_empty_prefix_reads_only_fields() {
    if !has_variables(&[("DB_MAX_SIZE", "9"), ("DB_OTHER", "x"), ("DB", "x")]) {
        return;
    }
    let program = Program::new(json!({}));
    let live = program.settings::<Shop>().environment("").start().wait().unwrap();
    assert_eq!((live.load().db.max_size, live.unknown().len()), (9, 0));

    let map = program.settings::<std::collections::BTreeMap<String, String>>().environment("");
    assert!(map.start().wait().unwrap().load().is_empty());
}

#[test]
fn the_service_variables_of_kubernetes_are_ignored() {
    if has_variables(&[
        ("SHOP_SERVICE_HOST", "192.0.2.1"),
        ("SHOP_PORT_80_TCP_ADDR", "192.0.2.1"),
        ("OWN_SERVICE_HOST", "by hand"),
        ("OWN_PORT_80_TCP_ADDR", "192.0.2.1"),
    ]) {
        assert_eq!(read(&Program::new(json!({})), "SHOP_").service.host, "");
        assert_eq!(read(&Program::new(json!({})), "OWN_").service.host, "by hand");
    }
}

#[test]
fn a_variable_that_leads_into_a_hidden_shape_is_named() {
    if has_variables(&[("SHOP_SIZE_LIMIT", "1")]) {
        let program = Program::new(json!({"size": 5}));
        let settings = || program.settings::<Shop>().environment("SHOP_");
        assert_contains(settings().start().wait().unwrap_err(), "SHOP_SIZE_LIMIT");
    }
}

#[test]
fn a_neighbor_does_not_take_the_variable_of_a_flattened_field() {
    #[derive(Deserialize)]
    struct App {
        max: Option<Value>,
        db: Secret<Server>,
        #[serde(flatten)]
        limits: Limits,
    }
    #[derive(Deserialize)]
    struct Limits {
        max_rate: u32,
    }
    if has_variables(&[("SHOP_MAX_RATE", "3"), ("DB__HOST", "a")]) {
        let settings =
            Program::new(json!({})).store.settings::<App>("/app").environment("").environment("SHOP_");
        let app = settings.start().wait().unwrap().load();
        assert_eq!((&app.max, app.limits.max_rate, &*app.db.expose().host), (&None, 3, "a"));
    }
}
