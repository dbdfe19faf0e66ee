// The pages of `docs/` as modules, so that `cargo doc` shows them and their examples run as doctests.
#![doc = include_str!("../../docs/README.md")]
#![doc = concat!("<script>\n", include_str!("links.js"), "</script>")]

/// Declares the module of the page at `$path` in `docs/`. Its examples run as doctests if each `$condition` holds.
macro_rules! page {
    ($name:ident, $path:literal $(, $condition:meta)*) => {
        #[cfg_attr(any(not(doctest), all($($condition),*)), doc = include_str!(concat!("../../docs/", $path)))]
        #[doc = concat!("<script data-page='", $path, "'>\n", include_str!("links.js"), "</script>")]
        pub mod $name {}
    };
}

// The tutorial's examples are parts of one application, which `tests/cli` builds and runs.
page!(tutorial, "tutorial.md", any());
page!(design, "design.md");
page!(glossary, "glossary.md");
page!(changelog, "../CHANGELOG.md");
page!(security, "../SECURITY.md");

/// How to use each feature.
pub mod guides {
    page!(library, "guides/library.md", feature = "testing");
    page!(tables, "guides/tables.md");
    page!(settings, "guides/settings.md", feature = "settings-file");
    page!(settings_changes, "guides/settings-changes.md");
    page!(subscriptions, "guides/subscriptions.md", feature = "cluster");
    page!(cluster, "guides/cluster.md", feature = "cluster");
    page!(locks, "guides/locks.md", feature = "http");
    page!(queues, "guides/queues.md");
    page!(mirrors, "guides/mirrors.md", feature = "connect-tls", feature = "http");
    page!(programs, "guides/programs.md");
    page!(coming_from_etcd, "guides/coming-from-etcd.md");
}

/// How to deploy, monitor and repair a store.
pub mod operations {
    page!(deployment, "operations/deployment.md", feature = "cli");
    page!(editing_settings, "operations/editing-settings.md");
    page!(recovery, "operations/recovery.md");
    page!(security, "operations/security.md");
    page!(troubleshooting, "operations/troubleshooting.md");
    page!(upgrading, "operations/upgrading.md");
}

/// Options, commands, routes, guarantees and figures.
pub mod reference {
    page!(cli, "reference/cli.md");
    page!(etcd_differences, "reference/etcd-differences.md");
    page!(guarantees, "reference/guarantees.md");
    page!(http_api, "reference/http-api.md");
    page!(options, "reference/options.md");
    page!(performance, "reference/performance.md");
    page!(templates, "reference/templates.md");
}
