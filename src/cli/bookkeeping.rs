//! The hidden keys that the library keeps beside a user's own keys. They are not settings, so `export`, `import` and
//! `run` treat them differently from other names that begin with `_`.

use crate::base::model::key::{BINDING_NAME, FIRST_VALUES_NAME};
use crate::state::tree::v3::ESCAPE;

/// The key in which a periodic job records its last period.
pub(super) const JOB_RECORD_NAME: &str = "_done";

/// Returns whether settings write a key with this `name`, to record how its directory is to be read.
pub(super) fn is_settings_record(name: &str) -> bool {
    name == BINDING_NAME || name == FIRST_VALUES_NAME
}

/// Returns whether listings hide this `name`. The escaped name of a v3 key begins with `_`, too, but v3 clients see it.
pub(super) fn is_hidden(name: &str) -> bool {
    name.starts_with('_') && !name.starts_with(ESCAPE)
}
