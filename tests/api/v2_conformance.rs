//! Replays recorded responses of etcd's v2 keys API against the tree.
//!
//! ```text
//!   v2-*.json ──► case ──► request ──► replay ──► Tree       one command or read for each request
//!                   │                    ├──────► watches    simple matcher over the effects
//!                   └────── expected ◄───┘                   recorded response with placeholders
//! ```
//! There is no HTTP here: `tree_replay/request.rs` parses parameters as an HTTP server does, and the replay
//! moves the clock. [`NOT_THE_TREE`] lists the cases that only concern HTTP.

use std::collections::BTreeSet;

use crate::support::recorded;
use crate::tree_replay::Replay;

/// Cases that are skipped. A colon and a number select a single step, counted from 0.
///
/// Each group has the reason why the tree cannot serve its requests.
const NOT_THE_TREE: &[(&str, &[&str])] = &[
    (
        "the HTTP API checks users and roles",
        &[
            "auth-status",
            "auth-methods",
            "auth-paths",
            "auth-roles-empty",
            "auth-users-empty",
            "auth-enable-needs-root",
            "auth-user-create",
            "auth-user-root-gets-root-role",
            "auth-user-errors",
            "auth-user-update-errors",
            "auth-user-grant-revoke",
            "auth-user-with-roles",
            "auth-role-create",
            "auth-role-empty",
            "auth-role-grant-revoke",
            "auth-role-errors",
            "auth-enable-disable",
            "auth-guest-may-do-all-by-default",
            "auth-guest-restricted",
            "auth-bad-credentials",
            "auth-user-permissions",
            "auth-recursive-needs-prefix-permission",
            "auth-guest-recursive-quirk",
        ],
    ),
    (
        "methods and headers of HTTP",
        &[
            "method-not-allowed-keys",
            "method-options",
            "cors-headers-everywhere",
            "method-not-allowed-machines",
            "method-not-allowed-stats",
            "method-not-allowed-members",
            "method-not-allowed-version-health",
        ],
    ),
    (
        "other endpoints",
        &[
            "version",
            "health",
            "machines",
            "members-list",
            "members-not-found",
            "members-put-delete-unknown",
            "members-put-unknown-id",
            "members-bad-content-type",
            "members-bad-urls",
            "members-bad-json",
            "stats-self",
            "stats-leader",
            "stats-unknown",
        ],
    ),
    (
        "the HTTP API counts requests",
        &[
            "stats-store-counts",
            "stats-store-failures",
            "stats-store-expire",
            "stats-store-bad-requests-uncounted",
        ],
    ),
    ("the parser of Content-Type", &["content-type-malformed"]),
    (
        "the HTTP API routes and redirects URLs",
        &[
            "path-double-slash-redirects",
            "path-dot-segments-redirect",
            "path-escaped-dot-segments-redirect",
            "path-redirect-keeps-escapes",
            "path-three-dots:2",
            "path-bad-escape",
            "path-not-under-keys",
            "path-case-of-prefix",
            "path-escaped-prefix",
            "path-absolute-form-target",
        ],
    ),
    (
        "keys are text without NUL",
        &[
            "path-invalid-utf8",
            "path-control-characters:1",
            "path-control-characters:2",
            "path-control-characters:3",
        ],
    ),
    (
        "a very large TTL means no expiry here; in etcd, the multiplication overflows",
        &["ttl-overflows-to-the-past-means-permanent"],
    ),
];

#[test]
fn on_an_empty_tree() {
    replay_all("empty", |_| Replay::new());
}

/// All cases use one tree, as in the recording, and each case removes its keys. Earlier changes exceed the
/// history.
#[test]
fn on_a_tree_with_earlier_changes() {
    replay_all("with earlier changes", |previous| previous.unwrap_or_else(Replay::with_earlier_changes));
}

/// Replays all cases. `tree` returns the tree for each case, given the one of the previous case.
fn replay_all(title: &str, tree: impl Fn(Option<Replay>) -> Replay) {
    let skipped_names: BTreeSet<&str> = NOT_THE_TREE.iter().flat_map(|(_, names)| *names).copied().collect();
    let mut unknown = skipped_names.clone();
    let (mut cases, mut steps, mut problems) = (0, 0, Vec::new());
    let mut replay = None;
    for case in recorded::cases() {
        let name = case["name"].as_str().unwrap();
        let is_skipped = |step| skipped_names.contains(format!("{name}:{step}").as_str());
        if unknown.remove(name) {
            continue;
        }
        let here: Vec<usize> = (0..case["steps"].as_array().unwrap().len()).collect();
        let (skipped, played): (Vec<usize>, _) = here.into_iter().partition(|&step| is_skipped(step));
        for step in skipped {
            unknown.remove(format!("{name}:{step}").as_str());
        }
        (cases, steps) = (cases + 1, steps + played.len());
        let mut on = tree(replay.take());
        problems.extend(on.case(&case, &played).into_iter().map(|problem| format!("{name}, {problem}")));
        replay = Some(on);
    }
    println!("{title}: {cases} cases, {steps} steps; {} cases or steps skipped", skipped_names.len());
    assert!(unknown.is_empty(), "skipped, but not in the recording: {unknown:?}");
    assert!(problems.is_empty(), "{} steps differ:\n{}", problems.len(), problems.join("\n"));
}
