//! The commands of the client.

pub(super) mod auth;
pub(super) mod backup;
mod compare;
pub(super) mod completions;
mod confirm;
pub(super) mod diff;
pub(super) mod edit;
pub(super) mod exec_watch;
pub(super) mod export;
pub(super) mod health;
pub(super) mod history;
pub(super) mod import;
pub(super) mod lock;
pub(super) mod member;
pub(super) mod read;
pub(super) mod recover;
pub(super) mod register;
pub(super) mod remove;
pub(super) mod render;
pub(super) mod role;
pub(super) mod run;
pub(super) mod settings;
pub(super) mod snapshot;
pub(super) mod tree;
pub(super) mod user;
pub(super) mod watch;
pub(super) mod write;
