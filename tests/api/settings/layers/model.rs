//! Compares the precedence of all layers with a naive model, in which each layer is a flat map from path to value.
//!
//! Each batch of seeds runs in a process of its own, which has their environment variables.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::Store;
use spinney::settings::{Live, Origin};

use super::files::Files;
use crate::support::run::Run as _;
use crate::support::{Random, quick_and_long, seeds, this_program, wait_until};

const BATCH_VARIABLE: &str = "SPINNEY_LAYERS_BATCH";
const BATCH_SEEDS: u64 = 50;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct App {
    pool_size: u64,
    burst: Option<u64>,
    net: Net,
    ports: Vec<u64>,
    limits: BTreeMap<String, u64>,
    backend: Option<Backend>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Net {
    port: u64,
    backlog: u64,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Backend {
    Disk { size: Option<u64> },
    Remote { size: Option<u64> },
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Flattened {
    #[serde(flatten)]
    app: App,
}

const NUMBERS: [&str; 6] = ["poolSize", "burst", "net/port", "net/backlog", "limits/free", "limits/paid"];
const KIND: &str = "backend/kind";
const SIZE: &str = "backend/size";

/// The layers by their position, from the lowest priority to the highest.
const DEFAULTS: usize = 0;
const FILES: std::ops::Range<usize> = 1..4;
const BELOW: usize = 4;
const STORE: usize = 5;
const ABOVE: usize = 6;
const OVERRIDES: usize = 7;

type Values = BTreeMap<&'static str, Value>;

fn random_values(layer: usize, random: &mut Random) -> Values {
    let mut values = Values::new();
    if random.one_in(4) {
        return values;
    }
    for path in NUMBERS {
        if random.one_in(4) {
            let is_null = FILES.contains(&layer) && random.one_in(3) && !path.starts_with("limits");
            values.insert(path, if is_null { Value::Null } else { json!(random.below(1000)) });
        }
    }
    if random.one_in(4) {
        values.insert("ports", (0..random.below(4)).map(|_| random.below(1000)).collect());
    }
    if random.one_in(2) {
        values.insert(KIND, json!(if random.one_in(2) { "Disk" } else { "Remote" }));
        if random.one_in(2) {
            values.insert(SIZE, json!(random.below(1000)));
        }
    }
    values
}

fn random_layers(random: &mut Random) -> [Values; 8] {
    std::array::from_fn(|layer| random_values(layer, random))
}

/// The model. Returns the layer that wins at each path.
fn winners(layers: &[Values]) -> BTreeMap<&'static str, usize> {
    let mut winners = BTreeMap::<_, usize>::new();
    for (layer, values) in layers.iter().enumerate() {
        if let (Some(kind), Some(&lower)) = (values.get(KIND), winners.get(KIND))
            && layers[lower][KIND] != *kind
        {
            winners.remove(SIZE);
        }
        for (path, value) in values {
            if !value.is_null() {
                winners.insert(*path, layer);
            } else if *path == "burst" {
                winners.remove(path);
            }
        }
    }
    winners
}

fn nested(values: &Values) -> Value {
    let mut root = json!({});
    for (path, value) in values {
        *path.split('/').fold(&mut root, |place, name| &mut place[name]) = value.clone();
    }
    root
}

fn expected(layers: &[Values]) -> Value {
    let values = winners(layers).into_iter().map(|(path, layer)| (path, layers[layer][path].clone()));
    json!(serde_json::from_value::<App>(nested(&values.collect())).unwrap())
}

/// With an empty `path`, this is the prefix.
fn variable(seed: u64, layer: usize, path: &str) -> String {
    format!("SEED{seed}_{layer}_{}", path.replace('/', "__").to_uppercase())
}

quick_and_long!(the_highest_layer_wins, 6, 80);

fn the_highest_layer_wins(count: u64) {
    let seeds = seeds(0..count);
    if std::env::var_os(BATCH_VARIABLE).is_some() {
        for seed in seeds {
            eprintln!("seed {seed}");
            if seed % 2 == 0 {
                check::<App>(seed, |app| app)
            } else {
                check::<Flattened>(seed, |outer| &mut outer.app)
            }
        }
        return;
    }

    let name = std::thread::current().name().unwrap().to_owned();
    for first in seeds.clone().step_by(BATCH_SEEDS as usize) {
        let count = BATCH_SEEDS.min(seeds.end - first);
        let mut batch = this_program::command();
        batch.args(["--exact", &name, "--include-ignored", "--nocapture"]).env(BATCH_VARIABLE, "1");
        batch.env("SPINNEY_SEED", first.to_string()).env("SPINNEY_SEEDS", count.to_string());
        for seed in first..first + count {
            let layers = random_layers(&mut Random::new(seed));
            for layer in [BELOW, ABOVE] {
                for (path, value) in &layers[layer] {
                    batch.env(variable(seed, layer, path), value.to_string().trim_matches('"'));
                }
            }
        }
        let output = batch.run();
        let has_passed = String::from_utf8_lossy(&output.stdout).contains("test result: ok. 1 passed");
        assert!(has_passed, "{}", String::from_utf8_lossy(&output.stderr));
    }
}

fn check<T: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static>(
    seed: u64,
    app: fn(&mut T) -> &mut App,
) {
    let random = &mut Random::new(seed);
    let mut layers = random_layers(random);
    let store = Store::in_memory();
    let write = |values: &Values| store.txn().write("/app", &nested(values)).commit().unwrap();
    write(&layers[STORE]);

    // The order of the calls matters only among the files.
    let files = Files::new(&Vec::from_iter(layers[FILES].iter().map(nested)));
    let mut settings = store.settings::<T>("/app").environment(&variable(seed, ABOVE, ""));
    for (path, value) in random.shuffled(&Vec::from_iter(&layers[OVERRIDES])) {
        settings = settings.override_value(path, Some(value));
    }
    let settings = files.add_to(settings.environment_defaults(&variable(seed, BELOW, "")));
    let live = settings.defaults(nested(&layers[DEFAULTS])).start().wait().unwrap();
    compare(seed, &live, &layers, &files);

    for _ in 0..3 {
        layers[STORE] = random_values(STORE, random);
        write(&layers[STORE]);
        live.applied(store.index()).wait().unwrap();
        compare(seed, &live, &layers, &files);
    }

    let is_overridden = winners(&layers).get("net/port") > Some(&STORE);
    assert_eq!(live.update(move |value| app(value).net.port = 1000).wait().is_err(), is_overridden);
    if !is_overridden {
        layers[STORE].insert("net/port", json!(1000));
    }
    assert_eq!(json!(*live.load()), expected(&layers), "{layers:#?}");

    // A reload waits for a pause in the writes, so few seeds have one.
    if random.one_in(8) {
        let number = random.below(FILES.len() as u64) as usize;
        let layer = FILES.start + number;
        // The update may have stored serde's default for the other field of `net`.
        layers[STORE].extend(
            store.get_as::<u64>("/app/net/backlog").unwrap().map(|value| ("net/backlog", json!(value))),
        );
        layers[layer] = random_values(layer, random);
        layers[layer].insert("limits/reloaded", json!(1));
        files.write(number, nested(&layers[layer]));
        wait_until("the file is reloaded", || live.origin("limits/reloaded") != Origin::Default);
        compare(seed, &live, &layers, &files);
    }
}

fn compare<T: Serialize + Send + Sync + 'static>(
    seed: u64,
    live: &Live<T>,
    layers: &[Values],
    files: &Files,
) {
    assert_eq!(live.problem(), None, "{layers:#?}");
    assert_eq!(json!(*live.load()), expected(layers), "{layers:#?}");

    let winners = winners(layers);
    for path in NUMBERS.into_iter().chain(["ports", KIND, SIZE]) {
        let origin = live.origin(path);
        let is_right = match winners.get(path).copied() {
            None | Some(DEFAULTS) => origin == Origin::Default,
            Some(STORE) => matches!(origin, Origin::Store(_)),
            Some(OVERRIDES) => origin == Origin::Override,
            Some(layer @ (BELOW | ABOVE)) => origin == Origin::Environment(variable(seed, layer, path)),
            Some(layer) => origin == Origin::File(files.path(layer - FILES.start)),
        };
        assert!(is_right, "{path} does not come from {origin}: {layers:#?}");
    }
}
