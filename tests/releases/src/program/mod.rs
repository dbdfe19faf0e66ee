//! An application that runs a [`Script`], and prints what it observes. It uses only the public API.
//!
//! Its arguments are the addresses of the three members, of which a mirror's server takes the first.

mod keys;
mod settings;
mod stores;
mod types;

use std::time::Duration;
use std::{fs, io, process, thread};

use serde_json::{Value, json};
use spinney::Error;
use spinney_releases::{Aspect, Observation, Script, Step};

use self::keys::Keys;
use self::settings::RunningSettings;
use self::stores::Stores;

/// Ends a run that hangs, so that most waits in the program need no limit of their own.
const RUN_TIME_MAX: Duration = Duration::from_secs(120);

/// No call tells whether settings are about to store their first values, so the wait for that write needs a limit.
/// These polls take at least three seconds.
const FIRST_VALUES_POLLS_MAX: usize = 600;

pub fn run() {
    thread::spawn(|| {
        thread::sleep(RUN_TIME_MAX);
        eprintln!("the program has not ended within {RUN_TIME_MAX:?}");
        process::exit(1);
    });
    let script: Script = serde_json::from_reader(io::stdin().lock()).unwrap();

    for steps in script.steps.chunk_by(|_, next| !matches!(next, Step::Open | Step::OpenOffline)) {
        let stores = Stores::open(script.deployment, steps[0] == Step::Open);
        // Settings write their records in the background, so indexes are repeatable only without settings.
        let keys = Keys::new(&stores.all()[0], script.settings.is_none());
        let mut application = Application { script: &script, running: Vec::new(), keys, stores };
        for step in steps {
            let result = application.perform(step);
            println!("{}", json!(application.observe(result)));
        }
        application.stop(|_| true);
    }
}

struct Application<'a> {
    script: &'a Script,
    running: Vec<Box<dyn RunningSettings>>,
    keys: Keys,
    stores: Stores,
}

impl Application<'_> {
    fn perform(&mut self, step: &Step) -> Result<Value, Error> {
        match step {
            Step::Write(write) => return self.keys.write(write),
            Step::Transaction(check, writes) => return self.keys.commit(check.as_ref(), writes),
            Step::Revert(count) => return self.keys.revert(*count),
            Step::Open | Step::OpenOffline => {}
            Step::Start => self.start()?,
            Step::Update(path, value) => {
                if let Some(settings) = self.running.first() {
                    settings.update(path.clone(), value.clone())?;
                }
            }
            Step::ReplaceFile(part) => self.replace_file(part),
            Step::Snapshot => self.stores.snapshot()?,
        }
        Ok(Value::Null)
    }

    fn start(&mut self) -> Result<(), Error> {
        self.stop(|_| true);
        if let Some(options) = &self.script.settings {
            for store in self.stores.all() {
                self.running.push(settings::start(store, options)?);
            }
        }
        Ok(())
    }

    /// Stops the settings that `is_chosen` selects, and waits until their guards are gone and their records stored.
    fn stop(&mut self, is_chosen: fn(&dyn RunningSettings) -> bool) {
        let count = self.running.len();
        self.running.retain(|settings| !is_chosen(&**settings));
        while settings::alive_count() > self.running.len() {
            thread::sleep(Duration::from_millis(1));
        }
        if self.running.len() < count && self.stores.is_online() {
            self.stores.finish_queued_writes();
        }
    }

    fn replace_file(&mut self, part: &Value) {
        // An earlier problem would hide the moment at which the file is read, so such settings stop first.
        self.stop(|settings| settings.has_problem());
        if self.script.settings.as_ref().is_none_or(|settings| settings.files.is_empty()) {
            return;
        }

        let old: Value = serde_json::from_slice(&fs::read("files/0.json").unwrap()).unwrap();
        let edition = old["edition"].as_u64().unwrap_or(0) + 1;
        fs::write("new.json", json!({"part": part, "edition": edition}).to_string()).unwrap();
        fs::rename("new.json", "files/0.json").unwrap();
        for settings in &self.running {
            while settings.value()["edition"] != edition && !settings.has_problem() {
                thread::sleep(Duration::from_millis(5));
            }
        }
    }

    fn wait_until_read(&self) {
        self.stores.catch_up();
        let index = self.keys.last_change();
        self.running.iter().for_each(|settings| settings.wait_until_read(index));
    }

    /// Running settings may store their first values in the background if the field record is missing. That write
    /// would race with the observation, and with the next step.
    fn wait_for_first_values(&self) {
        if self.script.settings.as_ref().is_none_or(|settings| settings.first_values.is_none()) {
            return;
        }
        for _ in 0..FIRST_VALUES_POLLS_MAX {
            let is_due = self.keys.lacks_field_record()
                && self.running.iter().any(|settings| settings.is_current(self.keys.last_change()));
            if !is_due {
                break;
            }
            thread::sleep(Duration::from_millis(5));
        }
        self.wait_until_read();
    }

    fn observe(&self, result: Result<Value, Error>) -> Observation {
        let mut observation = Observation::default();
        let result = result.unwrap_or_else(|error| {
            observation.messages.push(error.to_string());
            describe(&error)
        });
        observation.aspects.insert(Aspect::Result, result);

        if self.stores.is_online() {
            self.wait_until_read();
            self.wait_for_first_values();
            observation.aspects.insert(Aspect::History, self.keys.history());
        }
        observation.aspects.insert(Aspect::Stored, self.keys.stored());
        observation.aspects.insert(Aspect::Events, self.keys.take_events());
        self.running.iter().for_each(|settings| settings.observe(&mut observation));
        observation.messages.extend(self.stores.all()[0].status().warnings);
        observation
    }
}

/// Returns the parts of an error on which a program may rely.
fn describe(error: &Error) -> Value {
    let key = match error {
        Error::KeyNotFound { key, .. }
        | Error::CompareFailed { key, .. }
        | Error::NotAFile { key, .. }
        | Error::NotADirectory { key, .. }
        | Error::KeyExists { key, .. }
        | Error::DirectoryNotEmpty { key, .. }
        | Error::Refused { key, .. }
        | Error::Unreadable { key, .. } => Some(key.as_str()),
        _ => None,
    };
    json!({"error": format!("{:?}", error.kind()), "code": error.code(), "key": key})
}
