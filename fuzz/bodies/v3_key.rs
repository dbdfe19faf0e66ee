//! Maps keys of the v3 API to paths, and back. No two keys share a path, and none lies in the reserved directory.

use spinney::Key;
use spinney::internals::tree::v3::{key_of, path_of};

pub(crate) fn run(bytes: &[u8]) {
    if let Ok(path) = path_of(bytes) {
        assert_eq!(Key::parse(&path).as_ref(), Ok(&path), "a path is canonical");
        assert_ne!(path.parts().next(), Some("_spinney"));
        assert_eq!(key_of(&path).as_deref(), Some(bytes));
        assert_eq!(key_of(&path.join("_%value").unwrap()).as_deref(), Some(bytes));
    }
    if let Ok(Ok(path)) = str::from_utf8(bytes).map(Key::parse)
        && let Some(Ok(again)) = key_of(&path).map(|key| path_of(&key))
    {
        assert_eq!(again.as_str(), path.strip_suffix("/_%value").unwrap_or(&path));
    }
}
