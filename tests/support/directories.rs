//! Copies and compares data directories, as a snapshot of a disk would.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

/// Returns the name and the content of each file in `directory`. A file that is removed meanwhile is left out.
pub(crate) fn files_in(directory: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let files = fs::read_dir(directory).unwrap().map(Result::unwrap);
    files.filter_map(|file| Some((file.file_name(), fs::read(file.path()).ok()?))).collect()
}

/// Replaces the directory `target` by a copy of `source`.
pub(crate) fn replace_by_copy(target: &Path, source: &Path) {
    let _ = fs::remove_dir_all(target);
    fs::create_dir(target).unwrap();
    for (name, content) in files_in(source) {
        fs::write(target.join(name), content).unwrap();
    }
}
