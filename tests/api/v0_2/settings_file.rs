//! A file as a layer of settings.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use serde::Serialize;
use spinney::{Origin, SettingsBuilder};

variants!(Origin { File(PathBuf) });

#[rustfmt::skip]
mod settings_builder_items {
    use super::*;

    fn file<T: Send + Sync + 'static, V: Serialize, E: Display>(
        this: SettingsBuilder<T>,
        path: impl AsRef<Path>,
        parse: impl Fn(&str) -> Result<V, E> + Send + Sync + 'static,
    ) -> SettingsBuilder<T> {
        this.file::<V, E>(path, parse)
    }
}
