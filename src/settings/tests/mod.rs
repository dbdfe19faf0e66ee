//! Tests that need the private parts of settings.

mod formats;
mod key_reports;
#[cfg(all(feature = "connect", feature = "settings-file"))]
mod model;
