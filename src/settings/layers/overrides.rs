//! Turns a value of [`SettingsBuilder::override_value`](crate::settings::SettingsBuilder::override_value) into a layer.

use super::settings_type::SettingsType;
use super::stack::LayerValues;
use crate::base::model::key::{self, Key};
use crate::base::model::spelling::nearest;
use crate::error::Error;
use crate::typed::convert::content::{self, Content};
use crate::typed::convert::names;
use crate::typed::convert::ser::WriteError;
use crate::typed::convert::shape::ShapeKind;

/// The arguments of one call of `override_value`.
pub(crate) struct Override {
    pub(crate) path: String,
    pub(crate) value: Option<Result<Content, WriteError>>,
}

impl Override {
    /// Returns the layer with this `number`, or `None` if there is no value. The path is checked in either
    /// case, so that a typo shows before somebody needs the flag.
    pub(crate) fn into_layer(
        self,
        number: usize,
        dir: &Key,
        settings_type: SettingsType,
    ) -> Result<Option<LayerValues>, Error> {
        let invalid = |reason: String| Error::InvalidSetting {
            setting: "override_value",
            reason: format!("{}: {reason}", self.path),
        };
        let key = content::below(dir, &self.path).map_err(|error| invalid(error.to_string()))?;

        let mut path = String::new();
        for name in key::parts(key::below(&key, dir).unwrap_or_default()) {
            let name = names::decode(name);
            check_name(settings_type.shape(&path).kind, &name).map_err(invalid)?;
            path = format!("{path}/{}", names::encode(&name));
        }

        let value = self.value.transpose().map_err(|error| invalid(error.to_string()))?;
        Ok(value.map(|value| LayerValues::override_value(number, path, value)))
    }
}

/// Fails if a type of the kind `parent` has no part with this `name` that can be overridden.
fn check_name(parent: ShapeKind, name: &str) -> Result<(), String> {
    match parent {
        ShapeKind::Struct(known) | ShapeKind::Enum(known) if !known.contains(&name) => {
            let advice = match nearest(name, known) {
                _ if name.contains('.') => "separate the levels of a path with `/`".to_owned(),
                Some(nearest) => format!("did you mean `{nearest}`?"),
                None => format!("use one of: {}", known.join(", ")),
            };
            Err(format!("the settings have no field `{name}`; {advice}"))
        }
        ShapeKind::List => Err("the path leads into a list; override the whole list".to_owned()),
        ShapeKind::Value => Err(format!("a single value has no field `{name}`; shorten the path")),
        _ => Ok(()),
    }
}
