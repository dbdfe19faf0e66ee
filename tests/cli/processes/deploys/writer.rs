//! [`Writer`]: a person who edits `/app` with the `spinney` command, and reads its verdicts.

use std::net::SocketAddr;

use crate::own::{Outcome, run};
use crate::processes::cluster::url;
use crate::servers::{LONG_TIMEOUTS, spinney};

/// The reason with which all versions of the service refuse the writer's typo, a letter O in place of a zero.
pub(super) const TYPO_REASON: &str = r#"/app/workers: "2O" is not a whole number"#;

pub(super) struct Writer {
    /// Client address of the member that receives the edits.
    pub(super) address: SocketAddr,
}

impl Writer {
    pub(super) fn run(&self, words: &[&str]) -> Outcome {
        let mut command = spinney();
        command.args(LONG_TIMEOUTS).args(["--no-sync", "--endpoints", &url(self.address)]);
        let outcome = run(command, words, "");
        println!("spinney {}: {outcome:?}", words.join(" "));
        outcome
    }

    /// Makes an edit that must be stored even if replicas refuse it, and returns the command's warnings.
    #[track_caller]
    pub(super) fn edit(&self, words: &[&str]) -> String {
        let (code, _, warnings) = self.run(&[&["--no-verify"], words].concat());
        assert_eq!(code, 0, "{words:?}: {warnings}");
        warnings
    }

    /// Makes an edit that all replicas must apply, so that the command prints no warning.
    #[track_caller]
    pub(super) fn edit_without_warning(&self, words: &[&str]) {
        assert_eq!(self.edit(words), "", "{words:?}");
    }

    /// Makes an edit whose warning must contain all of `expected`.
    #[track_caller]
    pub(super) fn edit_with_warning(&self, words: &[&str], expected: &[&str]) {
        assert_contains(&self.edit(words), expected);
    }

    /// Makes an edit that must fail with a guard's error, which contains all of `expected`.
    #[track_caller]
    pub(super) fn edit_with_error(&self, words: &[&str], expected: &[&str]) {
        let (code, output, error) = self.run(words);
        assert_eq!((code, output.as_str()), (4, ""), "{words:?}: {error}");
        assert_contains(&error, &["209: Invalid field"]);
        assert_contains(&error, expected);
    }

    pub(super) fn get(&self, key: &str) -> String {
        let (code, value, error) = self.run(&["get", "--quorum", key]);
        assert_eq!(code, 0, "{error}");
        value.trim_end().to_owned()
    }
}

#[track_caller]
pub(super) fn assert_contains(text: &str, expected: &[&str]) {
    for part in expected {
        assert!(text.contains(part), "expected {part:?} in {text:?}");
    }
}
