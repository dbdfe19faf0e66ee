//! Runs a script with the previous release and with this version, and finds the first [`Difference`].
//!
//! Older releases only write the data that both then open. The previous release was compared with those in its time.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::json;
use spinney_releases::{Aspect, Deployment, Observation, Script, Step};

use crate::allowed;
use crate::process::{Installation, Release};
use crate::scripts;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Check {
    /// Both versions run the script on an empty store.
    SameProgram,
    /// An earlier release runs the script, and both versions reopen a copy of its data.
    Upgrade,
    /// Like `Upgrade`, but a mirror starts from its cache first.
    UpgradeOffline,
    /// Like `Upgrade`, but 0.7 has opened the data of 0.6 in between.
    UpgradeThrough07,
}

impl Check {
    pub fn all_for(release: Release, deployment: Deployment) -> Vec<Self> {
        let mut checks = match deployment {
            Deployment::Standalone if release == Release::PREVIOUS => vec![Self::SameProgram, Self::Upgrade],
            Deployment::Standalone | Deployment::Cluster => vec![Self::Upgrade],
            Deployment::Mirror => vec![Self::Upgrade, Self::UpgradeOffline],
        };
        if release == Release::V0_6 {
            checks.push(Self::UpgradeThrough07);
        }
        checks
    }
}

pub enum Verdict {
    Equal,
    /// Has the name of an entry in `allowed.rs`.
    Allowed(&'static str),
    Different {
        aspect: Aspect,
        details: String,
    },
}

/// The run of a script with an earlier release, from which all checks start.
pub struct Baseline<'a> {
    script: &'a Script,
    installation: Installation,
    observations: Vec<Observation>,
}

impl<'a> Baseline<'a> {
    pub fn run(release: Release, script: &'a Script) -> Result<Self, String> {
        let installation = Installation::new(script);
        let observations = installation.run(release, script)?;
        Ok(Self { script, installation, observations })
    }

    /// Whether the script has settings that never ran, so that there are no values to compare.
    pub fn has_never_started(&self) -> bool {
        self.script.settings.is_some()
            && self.observations.iter().all(|step| step.get(Aspect::Values).is_null())
    }

    pub fn check(&self, check: Check) -> Result<Verdict, String> {
        let (installation, script) = match check {
            Check::SameProgram => (Installation::new(self.script), self.script.clone()),
            Check::UpgradeOffline => (self.installation.copy(), scripts::reopening_offline(self.script)),
            _ => (self.installation.copy(), scripts::reopening(self.script)),
        };

        if check == Check::UpgradeThrough07 {
            installation
                .run(Release::V0_7, &Script { steps: vec![Step::Open, Step::Start], ..script.clone() })?;
        }

        // Only the data comes from a run with first values. The two versions are compared without them.
        let has_first_values =
            script.settings.as_ref().is_some_and(|settings| settings.first_values.is_some());
        let script = scripts::upgraded(script);
        let expected = match check {
            Check::SameProgram if !has_first_values => &self.observations,
            _ => &installation.copy().run(Release::PREVIOUS, &script)?,
        };
        let actual = installation.run(Release::Current, &script)?;

        let mut verdict = Verdict::Equal;
        for (position, (old, new)) in expected.iter().zip(&actual).enumerate() {
            let steps = &script.steps[..=position];
            for aspect in differing_aspects(old, new) {
                let difference = Difference { steps, aspect, old, new };
                let Some(allowed) = allowed::find(&difference) else {
                    return Ok(Verdict::Different { aspect, details: difference.to_string() });
                };
                verdict = Verdict::Allowed(allowed.name);
                if allowed.ends_comparison {
                    return Ok(verdict);
                }
            }
        }
        Ok(verdict)
    }
}

fn differing_aspects(old: &Observation, new: &Observation) -> BTreeSet<Aspect> {
    let aspects = old.aspects.keys().chain(new.aspects.keys()).copied();
    aspects.filter(|aspect| old.get(*aspect) != new.get(*aspect)).collect()
}

/// An aspect in which this version differs from the previous release, after the last of `steps`.
pub struct Difference<'a> {
    pub steps: &'a [Step],
    pub aspect: Aspect,
    pub old: &'a Observation,
    pub new: &'a Observation,
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  differs after: {}", json!(self.steps))?;
        for (release, observation) in [(Release::PREVIOUS, self.old), (Release::Current, self.new)] {
            for aspect in BTreeSet::from([self.aspect, Aspect::Values, Aspect::Stored]) {
                writeln!(f, "  {release:7} {aspect:?}: {}", observation.get(aspect))?;
            }
            for message in &observation.messages {
                writeln!(f, "  {release:7} says: {message}")?;
            }
        }
        Ok(())
    }
}
