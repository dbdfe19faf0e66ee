//! Runs golden scripts: text files in which each command is followed by its expected output.
//!
//! Each `scripts` folder lies beside the runner that implements its commands. `UPDATE_GOLDENFILES=1 cargo test scripts`
//! rewrites the expected output, so that you can review the diff. `SPINNEY_SCRIPT=NAME` runs only the scripts whose
//! names start with `NAME`.

use std::path::Path;

use goldenscript::ArgumentConsumer;

pub(crate) type Outcome<T = String> = Result<T, Box<dyn std::error::Error>>;

/// Plays every script of `folder`, a path below `tests`, each with a runner of its own.
pub(crate) fn run_scripts<R: goldenscript::Runner>(folder: &str, runner: impl Fn() -> R) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(folder);
    let mut scripts: Vec<_> = folder.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    let wanted = std::env::var("SPINNEY_SCRIPT").unwrap_or_default();
    scripts.retain(|script| script.file_name().unwrap().to_string_lossy().starts_with(&wanted));
    scripts.sort();
    assert!(!scripts.is_empty(), "{} holds no scripts", folder.display());
    for script in scripts {
        println!("{}", script.display());
        goldenscript::run(&mut runner(), &script).unwrap();
    }
}

pub(crate) fn number(args: &mut ArgumentConsumer<'_>, what: &str) -> Outcome<u64> {
    Ok(args.next_pos().ok_or_else(|| format!("the {what} is missing"))?.parse()?)
}

pub(crate) fn key(args: &mut ArgumentConsumer<'_>, name: &str) -> Outcome<Option<u64>> {
    Ok(args.take_key(name).map(str::parse).transpose()?)
}
