//! Keeps the permissions of a mirror's connection up to date while users and roles change.

use std::task::{Context, Poll};

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Request};

use crate::base::model::key::Key;
use crate::error::Error;
use crate::http::auth::{AUTH_DIRECTORY, EffectivePermissions, Requester, describe_sender};
use crate::http::context::ApiContext;
use crate::http::transport::connection::{CertificateUser, Client, X_SPINNEY_USER};
use crate::state::watch::{Watch, WatchRequest};
use crate::store::Store;

pub(super) const WRONG_CREDENTIALS: &str = "the user does not exist, or the password is wrong";

/// Credentials and permissions of a mirror.
pub(super) struct MirrorLogin {
    /// A copy of the mirror's HTTP request, reduced to the credentials. It is kept so that the password can
    /// be verified again if the user is modified, or if authentication is enabled later.
    credentials: Box<Parts>,
    permissions: EffectivePermissions,
    /// A watch on the users and roles. It starts before `permissions` is read, so that no change is missed.
    changes: Watch,
    /// Whether the watch on users and roles has delivered an event or ended since `permissions` was read.
    has_changed: bool,
}

impl MirrorLogin {
    /// Returns `None` if the credentials of the request are wrong.
    pub(super) async fn new(context: &ApiContext, request: &Parts) -> Option<Self> {
        let changes = watch_users(context.store());
        let requester = Requester::new(context, request);
        let mut permissions = requester.local_permissions().await;

        // The user may just have been created through another member. Without a leader, there is no way to
        // find out, and the mirror should not have to wait for its refusal.
        let has_leader = context.store().works_with_leader();
        if permissions.check_credentials().is_err() && has_leader {
            permissions = requester.latest_permissions().await.ok()?;
        }
        permissions.check_credentials().ok()?;
        Some(Self { credentials: Box::new(credentials(request)), permissions, changes, has_changed: false })
    }

    pub(super) fn permissions(&self) -> &EffectivePermissions {
        &self.permissions
    }

    /// Describes the user and the address of the mirror, for the log.
    pub(super) fn describe(&self, context: &ApiContext) -> String {
        describe_sender(context, &self.credentials)
    }

    /// Returns `Ready` once a user or role has changed, or the store is closed. Stays ready until `renew`.
    pub(super) fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.has_changed = self.has_changed || self.changes.poll_recv(context).is_ready();
        if self.has_changed { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Returns true if users or roles have changed since the permissions were read, or if the store is
    /// closed.
    pub(super) fn is_stale(&self, store: &Store) -> bool {
        self.has_changed || !self.permissions.is_current(store) || self.is_store_closed()
    }

    /// Whether the store is closed.
    pub(super) fn is_store_closed(&self) -> bool {
        self.changes.position().is_none()
    }

    /// Reloads the user's permissions, and verifies the credentials again if the password has changed.
    ///
    /// # Errors
    ///
    /// [`Error::Unauthorized`] if the credentials are wrong now.
    pub(super) async fn renew(&mut self, context: &ApiContext) -> Result<(), Error> {
        // Replace the watch, because the old watch may still have to deliver changes that the new permissions
        // include.
        self.changes = watch_users(context.store());
        self.has_changed = false;
        Requester::new(context, &self.credentials).renew(&mut self.permissions).await;
        self.permissions
            .check_credentials()
            .map_err(|_| Error::Unauthorized { reason: WRONG_CREDENTIALS.to_owned() })
    }
}

fn watch_users(store: &Store) -> Watch {
    let request = WatchRequest::new(Key::from_canonical(AUTH_DIRECTORY));
    store.begin_watch(WatchRequest { recursive: true, hidden: true, capacity: 1, is_signal: true, ..request })
}

/// Copies the credentials out of a request. Header values are copied byte by byte, because a clone would keep
/// the buffer of the whole request head alive.
fn credentials(request: &Parts) -> Parts {
    let (mut copy, ()) = Request::new(()).into_parts();
    for name in [AUTHORIZATION, X_SPINNEY_USER] {
        if let Some(value) = request.headers.get(&name) {
            let value = HeaderValue::from_bytes(value.as_bytes()).expect("the bytes are those of a header");
            copy.headers.insert(name, value);
        }
    }
    if let Some(user) = request.extensions.get::<CertificateUser>() {
        copy.extensions.insert(user.clone());
    }
    if let Some(client) = request.extensions.get::<Client>() {
        copy.extensions.insert(client.clone());
    }
    copy
}
