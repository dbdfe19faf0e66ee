//! The scripts to compare: generated from a seed, or written out.

use serde_json::{Value, json};
use spinney_current::internals::Random;
use spinney_releases::{Deployment, PartType, Script, Settings, Step, Write, descendants, leaves};

use crate::process::Release;
use crate::samples::{PART_TYPES, sample};

/// Of this many seeds, one runs on a cluster and one on a mirror. Those take seconds, because they wait for
/// elections and timeouts. It is a prime, so that each type gets its turn.
const DEPLOYMENT_PERIOD: u64 = 29;

/// Generates a script that uses only the features of `release`.
pub fn generate(seed: u64, release: Release) -> Script {
    let deployment = match seed % DEPLOYMENT_PERIOD {
        3 => Deployment::Cluster,
        4 => Deployment::Mirror,
        _ => Deployment::Standalone,
    };
    // After a seed for each type comes a seed without settings.
    let part = PART_TYPES.get((seed % (PART_TYPES.len() as u64 + 1)) as usize).copied();
    let mut generator = Generator { random: Random::new(seed), part };

    let mut steps = vec![Step::Open];
    let settings = part.map(|part| generator.settings(part, release));
    if let Some(settings) = &settings {
        let has_values = settings.defaults.is_some()
            || !settings.files.is_empty()
            || settings.environment_defaults.is_some()
            || settings.first_values.is_some();
        if !has_values || generator.random.one_in(6) {
            steps.push(generator.write_whole_value());
        }
        steps.push(Step::Start);
    }
    for _ in 0..generator.random.between(1, if part.is_some() { 10 } else { 40 }) {
        steps.extend(generator.next_steps());
    }
    Script { deployment, settings, steps }
}

struct Generator {
    random: Random,
    part: Option<PartType>,
}

impl Generator {
    fn settings(&mut self, part: PartType, release: Release) -> Settings {
        let is_0_6 = release == Release::V0_6;
        let mut settings = Settings { part, has_guard: !self.random.one_in(3), ..Settings::default() };
        if !is_0_6 && self.random.one_in(3) {
            settings.defaults = Some(self.value());
        }
        if !self.random.one_in(4) {
            settings.files.push(self.layer(settings.defaults.is_some()));
            if !is_0_6 && self.random.one_in(4) {
                settings.files.push(self.layer(true));
            }
        }
        if self.random.one_in(if settings.files.is_empty() { 2 } else { 5 }) {
            settings.environment_defaults = Some(self.layer(!settings.files.is_empty()));
        }
        if self.random.one_in(8) {
            settings.first_values = Some(self.value());
        }
        if self.random.one_in(6) {
            settings.environment = Some(self.layer(true));
        }
        if !is_0_6 && self.random.one_in(8) {
            settings.override_value = Some(self.piece());
        }
        settings
    }

    fn layer(&mut self, may_be_partial: bool) -> Value {
        let mut value = self.value();
        let is_partial = may_be_partial && self.random.one_in(2);
        self.vary(&mut value, is_partial);
        value
    }

    /// Leaves out most `null`s, and some other fields if `is_partial`. Sometimes adds an unknown key.
    fn vary(&mut self, value: &mut Value, is_partial: bool) {
        for item in value.as_array_mut().into_iter().flatten() {
            self.vary(item, false);
        }
        let Some(fields) = value.as_object_mut() else { return };
        fields.retain(|_, field| {
            self.vary(field, is_partial);
            if field.is_null() { self.random.one_in(4) } else { !is_partial || self.random.one_in(2) }
        });
        if self.random.one_in(20) {
            fields.insert("typo".to_owned(), json!("a"));
        }
    }

    fn next_steps(&mut self) -> Vec<Step> {
        let step = match self.random.below(if self.part.is_some() { 24 } else { 12 }) {
            0..=5 => Step::Write(self.write()),
            6 => self.write_whole_value(),
            7 | 8 => {
                let (path, text) = self.leaf();
                let expected = self.random.one_in(2).then_some(text);
                let check = self.random.one_in(2).then_some((path, expected));
                Step::Transaction(check, vec![self.write(), self.write()])
            }
            9 => Step::Revert(1 + self.random.index(2)),
            10 => Step::Snapshot,
            11 => return vec![Step::Open, Step::Start],
            // A refused file is read again in the background, at a moment for which a program cannot wait.
            12 => return vec![Step::ReplaceFile(self.layer(false)), Step::Start],
            13..=17 => Step::Update("/part".to_owned(), self.value()),
            _ => {
                let (path, value) = self.piece();
                Step::Update(path, value)
            }
        };
        vec![step]
    }

    fn write(&mut self) -> Write {
        let (path, text) = self.leaf();
        match self.random.below(20) {
            0 => Write::Set(path, self.random.pick(&["", "bad", " 80 ", "yes", "-1"]).to_string()),
            1 => Write::Set(format!("{}/typo", self.piece().0), text),
            2 => {
                let (path, value) = self.piece();
                Write::Set(path, value.to_string())
            }
            3 => Write::Create(path, text),
            4 => Write::Swap { path, old: text, new: self.leaf().1 },
            5 => Write::MakeDirectory(self.piece().0),
            6 | 7 => Write::Delete(path),
            8 | 9 => Write::DeleteRecursively(self.piece().0),
            10 => Write::SetWithTtl(path, text),
            _ => Write::Set(path, text),
        }
    }

    fn write_whole_value(&mut self) -> Step {
        let writes = leaves("/part", &self.value()).into_iter().map(|(path, text)| Write::Set(path, text));
        Step::Transaction(None, writes.collect())
    }

    fn value(&mut self) -> Value {
        sample(&mut self.random, self.part.unwrap_or(PartType::FreeForm))
    }

    /// Returns the path and the content of any piece of a valid value.
    fn piece(&mut self) -> (String, Value) {
        let value = self.value();
        let (path, piece) = self.random.pick(&descendants("/part", &value)).clone();
        (path, piece.clone())
    }

    /// Returns the path and the text of a key of a valid value.
    fn leaf(&mut self) -> (String, String) {
        let leaves = leaves("/part", &self.value());
        if leaves.is_empty() { self.leaf() } else { self.random.pick(&leaves).clone() }
    }
}

/// Returns scripts in which an edit switches the variant of a lower layer. 0.6 and 0.7 store
/// the same keys for different values here, and few seeds do so on a cluster or a mirror.
pub fn variant_switches() -> Vec<(String, Script)> {
    let http = json!({"kind": "Http", "allow": "staff"});
    let switches = [
        (
            "a required field",
            PartType::Internal,
            json!({"kind": "Tcp", "host": "db"}),
            json!({"kind": "Tls", "host": "db"}),
        ),
        ("an optional field", PartType::Internal, http.clone(), json!({"kind": "Grpc", "allow": "staff"})),
        ("a dropped field", PartType::Internal, http, json!({"kind": "Grpc"})),
        (
            "a secret",
            PartType::SecretEnum,
            json!({"kind": "Basic", "token": "old", "allow": "staff"}),
            json!({"kind": "Bearer", "token": "new", "allow": "staff"}),
        ),
    ];

    let mut scripts = Vec::new();
    for (name, part, file, updated) in switches {
        for deployment in [Deployment::Standalone, Deployment::Cluster, Deployment::Mirror] {
            let settings = Some(Settings { part, files: vec![file.clone()], ..Settings::default() });
            let steps = vec![Step::Open, Step::Start, Step::Update("/part".to_owned(), updated.clone())];
            scripts.push((format!("the switch with {name}"), Script { deployment, settings, steps }));
        }
    }

    let environment_defaults =
        Some(json!([{"kind": "Http", "allow": "staff"}, {"kind": "Tls", "host": "db"}]));
    let settings =
        Some(Settings { part: PartType::VariantList, environment_defaults, ..Settings::default() });
    let update = Step::Update("/part/0".to_owned(), json!({"kind": "Tls", "host": "web"}));
    let script =
        Script { deployment: Deployment::Standalone, settings, steps: vec![Step::Open, Step::Start, update] };
    scripts.push(("the switch in a list from variables".to_owned(), script));

    // 0.6 refuses `Off`, which inherits `with`. For later versions, `Off` is the last good value.
    let files = vec![json!({"kind": "Tcp", "with": {"host": "db", "port": 80, "tls": true}})];
    let settings = Some(Settings { part: PartType::Adjacent, files, ..Settings::default() });
    let set_tag = |text: &str| Step::Write(Write::Set("/part/kind".to_owned(), text.to_owned()));
    let steps = vec![Step::Open, Step::Start, set_tag("Off"), set_tag("bad")];
    let script = Script { deployment: Deployment::Standalone, settings, steps };
    scripts.push(("the switch before a bad edit".to_owned(), script));
    scripts
}

/// Returns the script that follows `script` after an upgrade. It starts several times, because each run
/// replaces the settings records that the next start reads.
pub fn reopening(script: &Script) -> Script {
    let mut steps = vec![
        Step::Open,
        Step::Start,
        Step::Open,
        Step::Start,
        Step::Write(Write::Set("/unrelated".to_owned(), "1".to_owned())),
        Step::Update("/unrelated".to_owned(), json!(2)),
        Step::Open,
        Step::Start,
    ];
    if script.deployment == Deployment::Mirror {
        steps.extend([Step::OpenOffline, Step::Start]);
    }
    Script { steps, ..script.clone() }
}

/// Like [`reopening`], for a mirror that is upgraded while its server is down.
pub fn reopening_offline(script: &Script) -> Script {
    Script { steps: vec![Step::OpenOffline, Step::Start, Step::Open, Step::Start], ..script.clone() }
}

/// Applies the upgrade steps of the changelog: first values become the defaults.
pub fn upgraded(mut script: Script) -> Script {
    if let Some(settings) = &mut script.settings
        && let Some(values) = settings.first_values.take()
    {
        settings.defaults = Some(values);
    }
    script
}

/// Removes each step and each layer without which `script` still `fails`.
pub fn shrink(mut script: Script, fails: &dyn Fn(&Script) -> bool) -> Script {
    let step_count = script.steps.len();
    let mut attempt = |simplify: &dyn Fn(&mut Script)| {
        let mut simpler = script.clone();
        simplify(&mut simpler);
        if json!(simpler) != json!(script) && fails(&simpler) {
            script = simpler;
        }
    };

    // The first step opens the store.
    for position in (1..step_count).rev() {
        attempt(&|script| _ = script.steps.remove(position));
    }
    let removals: [fn(&mut Settings); 7] = [
        |settings| settings.has_guard = false,
        |settings| settings.override_value = None,
        |settings| settings.environment = None,
        |settings| settings.first_values = None,
        |settings| settings.environment_defaults = None,
        |settings| _ = settings.files.pop(),
        |settings| settings.defaults = None,
    ];
    for remove in removals {
        attempt(&|script| script.settings.iter_mut().for_each(remove));
    }
    script
}
