//! Loads one TOML file with defaults and a variable, beside figment and config-rs.
//!
//! ```text
//!   cargo run --release -- settings      half a minute
//! ```
//!
//! All times are also given as multiples of figment's whole load, which is what an edit costs there. Spinney parses
//! the file with the same version of `toml` as figment. Its start includes opening a store and watching the file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use figment::Figment;
use figment::providers::{Env, Format as _, Serialized, Toml};
use serde::{Deserialize, Serialize};
use spinney::Store;

use crate::Result;
use crate::shared::turns::in_warm_turns;

/// Argument that selects this benchmark.
pub const NAME: &str = "settings";

const ROUNDS: usize = 101;
const WORKERS: u32 = 9;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct App {
    workers: u32,
    routes: BTreeMap<String, Route>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Route {
    host: String,
    port: u16,
    tls: bool,
}

pub fn compare() -> Result<()> {
    // SAFETY: There is no other thread yet.
    unsafe { std::env::set_var("APP_WORKERS", WORKERS.to_string()) };
    let directory = tempfile::tempdir()?;
    let path = &directory.path().join("app.toml");

    for count in [200, 2_000] {
        let route = |port| (format!("r{port}"), Route { host: format!("h{port}.example"), port, tls: true });
        let in_file = App { workers: 2, routes: (0..count).map(route).collect() };
        std::fs::write(path, toml::to_string(&in_file)?)?;
        let expected = &App { workers: WORKERS, ..in_file };

        let [[figment, ..], [config, ..], spinney] = in_warm_turns(
            ROUNDS,
            [
                Box::new(|| time_peer(load_with_figment, path, expected)),
                Box::new(|| time_peer(load_with_config, path, expected)),
                Box::new(|| time_spinney(path, expected)),
            ],
        )?;

        println!("\n{count} routes");
        for (name, times) in [
            ("figment, load", &figment),
            ("config-rs, load", &config),
            ("spinney, start", &spinney[0]),
            ("spinney, a stored edit", &spinney[1]),
            ("spinney, update", &spinney[2]),
        ] {
            let millis = times.median() * 1e3;
            let ratio = times.with(&figment, |time, figment| time / figment).median();
            println!("  {name:<24} {millis:>8.2} ms  {ratio:>5.2} x figment  spread {:.2}", times.spread());
        }
    }
    Ok(())
}

fn load_with_figment(path: &Path) -> Result<App> {
    let defaults = Figment::from(Serialized::defaults(App::default()));
    Ok(defaults.merge(Toml::file(path)).merge(Env::prefixed("APP_")).extract()?)
}

fn load_with_config(path: &Path) -> Result<App> {
    let sources = config::Config::builder()
        .add_source(config::Config::try_from(&App::default())?)
        .add_source(config::File::from(path))
        .add_source(config::Environment::with_prefix("APP"));
    Ok(sources.build()?.try_deserialize()?)
}

/// Returns the seconds of a load. The peers have no edits.
fn time_peer(load: fn(&Path) -> Result<App>, path: &Path, expected: &App) -> Result<[f64; 3]> {
    let began = Instant::now();
    let app = load(path)?;
    let seconds = began.elapsed().as_secs_f64();
    assert!(app == *expected);
    Ok([seconds, f64::NAN, f64::NAN])
}

/// Returns the seconds of a start, of a stored edit until it is active, and of an update of one field.
fn time_spinney(path: &Path, expected: &App) -> Result<[f64; 3]> {
    let began = Instant::now();
    let store = Store::in_memory();
    let settings = store.settings::<App>("/app").defaults(App::default());

    let live = settings.file(path, str::parse::<toml::Table>).environment("APP_").start().wait()?;
    let start = began.elapsed();
    assert!(*live.load() == *expected);

    let began = Instant::now();
    store.set("/app/routes/r1/port", 5000)?;
    assert!(live.updates().into_iter().any(|app| app.routes["r1"].port == 5000));
    let edit = began.elapsed();

    let began = Instant::now();
    live.update(|app| app.routes.get_mut("r2").expect("the file has this route").port = 6000).wait()?;
    let update = began.elapsed();

    // Background work must not run into the next contestant's turn.
    store.shutdown().wait()?;
    Ok([start, edit, update].map(|time| time.as_secs_f64()))
}
