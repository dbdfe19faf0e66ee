//! Starts settings of any [`PartType`], and hides their type from the rest of the program.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::{Live, Origin, SettingsBuilder};
use spinney::{Error, Index, Store};
use spinney_releases::{Aspect, DIR, Observation, PartType, Settings, leaves};

use super::types::{self, App};

/// All settings hold a clone until the library has dropped them, which a background thread can delay.
static ALIVE: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

pub fn alive_count() -> usize {
    Arc::strong_count(&ALIVE) - 1
}

pub trait RunningSettings {
    fn value(&self) -> Value;
    fn has_problem(&self) -> bool;
    /// Whether the edit at `index` is active.
    fn is_current(&self, index: Index) -> bool;
    fn update(&self, path: String, value: Value) -> Result<Index, Error>;
    /// Waits until the edit at `index` is active or refused.
    fn wait_until_read(&self, index: Index);
    fn observe(&self, observation: &mut Observation);
}

trait Part: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<T: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> Part for T {}

/// Lets the program compile against 0.6. In later releases, the builder's own methods take precedence.
#[allow(dead_code, reason = "only 0.6 lacks the methods")]
trait AddedIn07: Sized {
    fn defaults(self, _: Value) -> Self {
        unreachable!("a script for 0.6 has no defaults")
    }

    fn override_value(self, _: &str, _: Option<&Value>) -> Self {
        unreachable!("a script for 0.6 has no overrides")
    }
}
impl<T> AddedIn07 for SettingsBuilder<T> {}

/// Options of 0.10 whose effect has since become the only behaviour.
#[allow(dead_code, reason = "releases that have the methods use their own")]
trait RemovedIn011: Sized {
    fn keep_types(self) -> Self {
        self
    }

    fn match_variables(self) -> Self {
        self
    }
}

impl<T> RemovedIn011 for SettingsBuilder<T> {}

/// Lets the program compile against this version.
#[allow(dead_code, reason = "releases that have the method use their own")]
trait RemovedIn012<T>: Sized {
    fn first_values(self, _: T) -> Self {
        unreachable!("an upgraded script has no first values")
    }
}

impl<T> RemovedIn012<T> for SettingsBuilder<T> {}

pub fn start(store: &Store, settings: &Settings) -> Result<Box<dyn RunningSettings>, Error> {
    let start = match settings.part {
        PartType::Plain => start_as::<types::Plain>,
        PartType::FieldAliases => start_as::<types::FieldAliases>,
        PartType::External => start_as::<types::External>,
        PartType::Internal => start_as::<types::Internal>,
        PartType::Adjacent => start_as::<types::Adjacent>,
        PartType::Untagged => start_as::<types::Untagged>,
        PartType::FlattenedEnum => start_as::<types::FlattenedEnum>,
        PartType::FlattenedMap => start_as::<types::FlattenedMap>,
        PartType::SecretEnum => start_as::<types::SecretEnum>,
        PartType::VariantAliases => start_as::<types::VariantAliases>,
        PartType::VariantList => start_as::<Vec<types::Internal>>,
        PartType::VariantMap => start_as::<BTreeMap<String, types::Internal>>,
        PartType::FreeForm => start_as::<Value>,
        PartType::Set => start_as::<types::Set>,
    };
    start(store, settings)
}

fn start_as<T: Part>(store: &Store, settings: &Settings) -> Result<Box<dyn RunningSettings>, Error> {
    let token = Arc::clone(&ALIVE);
    let mut builder = store.settings::<App<T>>(DIR).check(move |_| {
        let _ = &token;
        Ok::<_, String>(())
    });
    if settings.has_guard {
        builder = builder.guard();
    }
    if let Some(part) = &settings.defaults {
        builder = builder.defaults(json!({"part": part}));
    }
    for number in 0..settings.files.len() {
        builder = builder.file(format!("files/{number}.json"), str::parse::<Value>);
    }
    if settings.environment_defaults.is_some() {
        builder = builder.environment_defaults("BELOW");
    }
    if let Some(part) = &settings.first_values {
        builder = builder.first_values(App::deserialize(&json!({"part": part})).unwrap());
    }
    if settings.environment.is_some() {
        builder = builder.environment("ABOVE");
    }
    if let Some((path, value)) = &settings.override_value {
        builder = builder.override_value(&path[1..], Some(value));
    }
    Ok(Box::new(builder.keep_types().match_variables().start().wait()?))
}

impl<T: Part> RunningSettings for Live<App<T>> {
    fn value(&self) -> Value {
        types::inspect(&*self.load())
    }

    fn has_problem(&self) -> bool {
        self.problem().is_some()
    }

    fn is_current(&self, index: Index) -> bool {
        self.load().index() >= index
    }

    fn update(&self, path: String, value: Value) -> Result<Index, Error> {
        let edit = move |app: &mut App<T>| {
            let mut json = types::inspect(app);
            if let Some(old) = json.pointer_mut(&path) {
                *old = value.clone();
            }
            if let Ok(edited) = App::deserialize(&json) {
                *app = edited;
            }
        };
        Live::update(self, edit).wait()
    }

    fn wait_until_read(&self, index: Index) {
        // `Live::applied` would return at the first member that refuses the edit.
        while self.problem().map_or_else(|| self.load().index(), |problem| problem.index) < index {
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn observe(&self, observation: &mut Observation) {
        let value = self.value();
        let problem = self.problem();
        for (aspect, item) in [
            (Aspect::Origins, origins(&value, &|path| self.origin(path))),
            (Aspect::Values, value),
            (Aspect::Problems, json!(problem.as_ref().map(|problem| &problem.key))),
            (Aspect::UnknownKeys, json!(self.unknown())),
        ] {
            observation.aspects.entry(aspect).or_insert(json!([])).as_array_mut().unwrap().push(item);
        }
        observation.messages.extend(problem.map(|problem| problem.reason));
    }
}

/// Returns a map from each path in `value` to its origin, without indexes and temporary directories.
fn origins(value: &Value, origin_of: &dyn Fn(&str) -> Origin) -> Value {
    let describe = |path: &str| match origin_of(&path[1..]) {
        Origin::Store(_) => "Store".to_owned(),
        Origin::File(file) => file.file_name().unwrap().display().to_string(),
        Origin::Environment(variable) => variable,
        origin => format!("{origin:?}"),
    };
    leaves("", value).iter().map(|(path, _)| (path, describe(path))).collect()
}
