//! The law of settings: **they give what the user meant, or refuse and change nothing.**
//!
//! A seeded user edits keys, calls `update`, changes the file and restarts the program. [`Intent`] records what each
//! step means, by names instead of positions. The settings have a list with a hidden field, an enum and variables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::Live;
use spinney::{Error, Store};

use super::files::Files;
use crate::support::{Random, quick_and_long, seeds, wait_until};

const STEPS: u32 = 12;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct App {
    revision: u32,
    dbs: Vec<Db>,
    storage: Storage,
    plugin: Value,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Db {
    name: String,
    host: String,
    pool_size: u32,
    #[serde(skip_serializing)]
    password: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Storage {
    S3 { url: String },
    Ftp { url: String },
}

impl Storage {
    fn url(&mut self) -> &mut String {
        let (Self::S3 { url } | Self::Ftp { url }) = self;
        url
    }
}

/// What the user has asked for so far.
#[derive(Clone, Debug)]
struct Intent {
    file: App,
    /// The list that `update` has put in place of the file's list.
    whole_list: Option<Vec<Db>>,
    /// The stored hosts of the file's databases, by name.
    hosts: BTreeMap<String, String>,
    /// The variant whose URL is stored, with that URL.
    storage: Option<Storage>,
    /// What a variable sets for the first database.
    first_pool_size: Option<u32>,
}

impl Intent {
    fn meant(&self) -> App {
        let mut app = self.file.clone();
        for db in &mut app.dbs {
            db.host = self.hosts.get(&db.name).unwrap_or(&db.host).clone();
        }
        app.dbs = self.whole_list.clone().unwrap_or(app.dbs);
        app.dbs[0].pool_size = self.first_pool_size.unwrap_or(app.dbs[0].pool_size);

        let is_same_variant =
            |stored: &&Storage| std::mem::discriminant(*stored) == std::mem::discriminant(&self.file.storage);
        app.storage = self.storage.as_ref().filter(is_same_variant).cloned().unwrap_or(app.storage);
        app
    }

    fn file_text(&self) -> Value {
        let mut text = json!(self.file);
        for (number, db) in self.file.dbs.iter().enumerate().filter(|(_, db)| db.password.is_some()) {
            text["dbs"][number]["password"] = json!(db.password);
        }
        text
    }
}

struct Model {
    random: Random,
    store: Store,
    files: Files,
    live: Option<Live<App>>,
    intent: Intent,
    step: u32,
}

quick_and_long!(settings_give_what_was_meant_or_refuse, 16, 400);

fn settings_give_what_was_meant_or_refuse(count: u64) {
    let (mut steps, mut accepted) = (0, 0);
    for seed in seeds(0..count) {
        let mut model = Model::new(seed);
        for step in 1..=STEPS {
            model.step = step;
            let before = model.intent.clone();
            let is_accepted = model.take_step();
            if !is_accepted {
                model.intent = before;
            }
            let context = format!("seed {seed}, step {step}: {:#?}", model.intent);
            assert_eq!(*model.live().load(), model.intent.meant(), "{context}");
            assert_eq!(model.live().problem(), None, "{context}");
            (steps, accepted) = (steps + 1, accepted + u32::from(is_accepted));
        }
    }
    // Refusing everything would satisfy the law, too.
    assert!(count == 1 || 3 * accepted > 2 * steps, "{accepted} of {steps} steps were accepted");
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let has_passwords = random.one_in(3);
        let db = |number| Db {
            name: format!("db{number}"),
            host: format!("host{}", number / 2),
            pool_size: 5,
            password: has_passwords.then(|| format!("hunter{number}")),
        };
        let file = App {
            revision: 0,
            dbs: (0..1 + random.below(4)).map(db).collect(),
            storage: Storage::S3 { url: "first".into() },
            plugin: json!({"verify": false, "code": "007"}),
        };
        let first_pool_size = random.one_in(4).then_some(99);
        let intent =
            Intent { file, whole_list: None, hosts: BTreeMap::new(), storage: None, first_pool_size };

        let files = Files::new(&[intent.file_text()]);
        let mut model = Self { random, store: Store::in_memory(), files, live: None, intent, step: 0 };
        model.restart().unwrap();
        model
    }

    fn live(&self) -> &Live<App> {
        self.live.as_ref().unwrap()
    }

    fn restart(&mut self) -> Result<(), Error> {
        self.live = None;
        let name = *self.random.pick(&["APP_DBS_0_POOL_SIZE", "APP_DBS__0__POOLSIZE"]);
        let variables = self.intent.first_pool_size.map(|size| (name, size.to_string()));
        let settings =
            self.files.add_to(self.store.settings("/app")).environment("APP_").variables(variables);
        self.live = Some(settings.start().wait()?);
        Ok(())
    }

    /// Returns whether the step was accepted. A refused step is undone.
    fn take_step(&mut self) -> bool {
        match self.random.below(9) {
            0 | 1 => self.set_field("host"),
            2 => self.set_field("password"),
            3 | 4 => self.update_list(),
            5 => self.update_url(),
            6 | 7 => self.change_file(),
            _ => self.reset(),
        }
    }

    fn set_field(&mut self, field: &str) -> bool {
        let number = self.random.index(self.live().load().dbs.len());
        let value = format!("{field} of step {}", self.step);
        match (&mut self.intent.whole_list, field) {
            (Some(dbs), "host") => dbs[number].host.clone_from(&value),
            (Some(dbs), _) => dbs[number].password = Some(value.clone()),
            (None, "host") => {
                self.intent.hosts.insert(self.intent.file.dbs[number].name.clone(), value.clone());
            }
            (None, _) => return self.restart().is_ok(),
        }
        let index = self.store.set(format!("/app/dbs/{number}/{field}"), value).unwrap().index();
        // A single field is the ordinary case, so it is never refused.
        self.live().applied(index).wait().unwrap();
        true
    }

    fn update_list(&mut self) -> bool {
        let before = self.live().load().dbs.clone();
        let mut dbs = before.clone();
        for _ in 0..=self.random.below(2) {
            self.edit_list(&mut dbs);
        }
        if dbs != before {
            self.intent.whole_list = Some(dbs.clone());
        }
        self.update(move |app| app.dbs.clone_from(&dbs))
    }

    fn update_url(&mut self) -> bool {
        let mut storage = self.live().load().storage.clone();
        *storage.url() = format!("url of step {}", self.step);
        self.intent.storage = Some(storage.clone());
        self.update(move |app| app.storage = storage.clone())
    }

    fn update(&self, edit: impl Fn(&mut App) + Send + 'static) -> bool {
        let stored = self.store.get("/app").ok();
        match self.live().update(edit).wait() {
            Ok(_) => true,
            Err(Error::Refused { .. }) => {
                assert_eq!(self.store.get("/app").ok(), stored, "a refused update has changed the store");
                false
            }
            Err(error) => panic!("{error}"),
        }
    }

    fn edit_list(&mut self, dbs: &mut Vec<Db>) {
        let (one, other) = (self.random.index(dbs.len()), self.random.index(dbs.len()));
        let name = format!("new{}", self.random.below(1 << 32));
        match self.random.below(5) {
            0 => dbs.insert(one, Db { name, password: None, ..dbs[other].clone() }),
            1 if dbs.len() > 1 => drop(dbs.remove(one)),
            2 => dbs.swap(one, other),
            3 => dbs[one].name = name,
            _ => dbs[one].pool_size += 1,
        }
    }

    fn change_file(&mut self) -> bool {
        let (active, former_text) = (App::clone(&self.live().load()), self.intent.file_text());
        let mut file = App { revision: self.step, ..self.intent.file.clone() };
        match self.random.below(4) {
            0 => file.storage = Storage::Ftp { url: format!("file of step {}", self.step) },
            _ => self.edit_list(&mut file.dbs),
        }
        self.intent.file = file;
        let text = self.intent.file_text().to_string();
        let length = if self.random.one_in(6) { self.random.index(text.len()) } else { text.len() };

        // A reload waits for a pause in the writes, so most changes come with a restart.
        let is_reloaded = self.random.one_in(6);
        if !is_reloaded {
            self.live = None;
        }
        self.files.write(0, &text[..length]);
        if is_reloaded {
            let is_applied = || self.live().load().revision == self.step;
            wait_until("the file is judged", || is_applied() || self.live().problem().is_some());
            if is_applied() {
                return true;
            }
            assert_eq!(*self.live().load(), active);
        } else if self.restart().is_ok() && self.live().problem().is_none() {
            return true;
        }

        self.files.write(0, former_text);
        self.restart().unwrap();
        false
    }

    fn reset(&mut self) -> bool {
        let dir = if self.random.one_in(2) {
            self.intent.storage = None;
            "/app/storage"
        } else {
            (self.intent.whole_list, self.intent.hosts) = (None, BTreeMap::new());
            "/app/dbs"
        };
        let _ = self.store.remove(dir).recursive().send();
        self.live().applied(self.store.index()).wait().unwrap();
        true
    }
}
