//! The handlers of Spinney's own routes below `/spinney/v1/`, and of the routes for monitoring.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`transaction`] | changes several keys atomically |
//! | [`snapshot`] | sends a backup |
//! | [`settings`] | describes the typed settings that applications read from a directory |
//! | [`verdict`] | tells a writer whether those applications have accepted its edit |
//! | [`queues`] | lists queues and their tasks, and cancels and retries tasks |
//! | [`status`] | reports health, version and statistics |
//! | [`probes`] | serves `/livez` and `/readyz` |
//! | [`store_metrics`] | serves `/metrics` |
//!
//! Some other routes below `/spinney/v1/` live next to the code that they share: `history` and `revert` in
//! `v2/keys/history.rs`, `undo` beside it, `leader` in `v2/members.rs`, `mirror` in `mirror/`, and the routes of the web page
//! in `ui/browse/`.
//!
//! A handler is an async function that receives the request and the
//! [`ApiContext`](super::context::ApiContext), which holds the store and all other shared state. It returns
//! a response, and never deals with the socket.
//!
//! # Adding a route
//!
//! 1. Add a variant to [`Route`](super::route::Route) in `src/http/route.rs`. Choose a path below
//!    `/spinney/v1/`, because `/v2/` belongs to etcd. List the path in `ROUTES_WITH_ARGUMENT` if a key
//!    follows it, and in `EXACT_ROUTES` otherwise. If the response contains the store's indexes, also list
//!    the variant in `Route::shows_indexes`. Do not list it in `Route::is_open_to_all_pages`. Update
//!    `tests/surface/routes.txt` as its failing test says.
//! 2. Write the handler in a new file in this folder, and declare its module below. `settings.rs` is a short
//!    example to copy. The handler must check the HTTP method and the user's permissions, because the router
//!    checks neither. Run anything that blocks through `context.threads().run(..)`, because the handler
//!    shares its thread with other connections.
//! 3. Call the handler from a new arm of `dispatch` in [`router`](super::router).
//! 4. Add a test to `tests/http/`. Three existing tests list their requests, and do not notice a missing one.
//!    Add yours to `tests/http/permissions.rs` if it needs a permission, to `tests/http/v3/lagging_permissions.rs`
//!    if it is a write or a linearizable read, and to `tests/cli/resources.rs` if it handles large bodies.
//! 5. Describe the route in `docs/reference/http-api.md`, and add a line to `CHANGELOG.md`.
//!
//! The example only reads this member's data, which may be stale. A write or a linearizable read has to check
//! permissions differently, as `src/http/auth/access.rs` explains. For a response that waits for events, copy
//! `src/http/ui/browse/changes.rs`, and add the path to `is_watch` in `src/http/proxy/mod.rs`.
//!
//! During an upgrade, older members respond to the new path with status 404, so the route's clients have to
//! handle that status.

pub(super) mod probes;
pub(super) mod queues;
pub(super) mod settings;
pub(super) mod snapshot;
pub(super) mod status;
pub(super) mod store_metrics;
pub(super) mod transaction;
pub(super) mod verdict;
