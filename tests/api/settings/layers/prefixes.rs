//! The prefixes of environment variables.

use spinney::settings::Origin;

use super::{Net, assert_contains, with_defaults};
use crate::any_store;
use crate::settings::variables::has_variables;

#[test]
fn a_prefix_may_be_lowercase_or_include_its_separator() {
    if !has_variables(&[
        ("ONE_NET__PORT", "1"),
        ("TWO__NET__PORT", "2"),
        ("OLD___NET__PORT", "3"),
        ("low__net__port", "4"),
        // Windows ignores case, so this would overwrite the variable above.
        #[cfg(not(windows))]
        ("LOW__NET__PORT", "5"),
    ]) {
        return;
    }
    let store = any_store();
    for (prefix, port) in
        [("ONE_", 1), ("one_", 1), ("ONE", 1), ("two", 2), ("TWO_", 2), ("TWO__", 2), ("OLD_", 3), ("low", 4)]
    {
        for settings in
            [with_defaults(&store).environment(prefix), with_defaults(&store).environment_defaults(prefix)]
        {
            assert_eq!(settings.start().wait().unwrap().load().net.port, port, "{prefix}");
        }
    }
}

#[test]
fn a_second_prefix_is_merged() {
    if !has_variables(&[("SHOP_THREADS", "5"), ("SHOP_BANNER", "a"), ("SHOP_TEST_BANNER", "b")]) {
        return;
    }
    let store = any_store();
    let app = with_defaults(&store).environment("SHOP_").environment("SHOP_TEST_").start().wait().unwrap();
    assert_eq!((app.load().workers, app.load().banner.as_deref()), (5, Some("b")));
    assert_eq!(app.origin("banner"), Origin::Environment("SHOP_TEST_BANNER".into()));
    assert!(app.unknown().is_empty());

    let app =
        with_defaults(&store).environment("SHOP_").environment_defaults("SHOP_TEST_").start().wait().unwrap();
    assert_eq!((app.load().banner.as_deref(), app.unknown()), (Some("a"), Vec::new()));
}

#[test]
fn the_guard_checks_a_value_that_a_variable_hides() {
    if !has_variables(&[("HIDE_WORKERS", "9"), ("ONLY_HOST", "db"), ("ONLY_PORT", "1")]) {
        return;
    }
    let store = any_store();
    let settings = with_defaults(&store).environment("HIDE_").guard();
    let app = settings
        .check(|app| if app.workers > 0 { Ok(()) } else { Err("no workers") })
        .start()
        .wait()
        .unwrap();
    assert_contains(store.set("/app/workers", 0).unwrap_err(), "no workers");
    assert_contains(store.set("/app/workers", "x").unwrap_err(), "not a whole number");
    store.set("/app/workers", 3).unwrap();
    store.delete("/app/workers").unwrap();
    assert_eq!(app.load().workers, 9);

    // Required values can move from variables to the store one by one, in any order.
    for (dir, keys) in [("/first", ["host", "port"]), ("/second", ["port", "host"])] {
        let _net = store.settings::<Net>(dir).environment("ONLY_").guard().start().wait().unwrap();
        assert_contains(store.set(format!("{dir}/port"), "x").unwrap_err(), "not a whole number");
        for key in keys {
            store.set(format!("{dir}/{key}"), 2).unwrap();
        }
    }
}
