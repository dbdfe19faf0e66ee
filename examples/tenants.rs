//! A small web service with related records: tenants with a unique address, a quota of API keys, logins that expire,
//! paging, and a stream of events. It checks no passwords, so it listens only on this machine.
//!
//! ```text
//! SPINNEY_STORE=dir:data cargo run --features stream --example tenants
//!
//! curl -X PUT localhost:3000/tenants/acme -H 'content-type: application/json' -d '{"email": "ada@example.com", "quota": 2}'
//! curl -X PUT localhost:3000/tenants/acme/keys/ci
//! curl 'localhost:3000/tenants?after=a'
//! token=$(curl -X POST localhost:3000/logins -d ada@example.com)
//! curl -X POST localhost:3000/logins/$token/visits
//! curl localhost:3000/events
//! ```
//!
//! For three peers, start it three times, with the names `a`, `b` and `c`, and each with a port of its own:
//!
//! ```text
//! peers=a=127.0.0.1:7001,b=127.0.0.1:7002,c=127.0.0.1:7003
//! PORT=3001 SPINNEY_STORE="member:data-a?name=a&peers=$peers" cargo run --features stream --example tenants
//! ```
//!
//! `LOGIN_SECONDS` sets how long a login lasts.

use std::ops::Bound;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::error::ErrorKind;
use spinney::{Entry, Store, Table};
use tokio::net::TcpListener;

const PAGE_ENTRIES: usize = 50;

/// How long open requests may take after a signal. A stream of events would otherwise never end.
const DRAIN_TIME: Duration = Duration::from_secs(2);

#[derive(PartialEq, Serialize, Deserialize)]
struct Tenant {
    email: String,
    /// The most API keys that the tenant may have.
    quota: usize,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Login {
    tenant: String,
    email: String,
    visits: u64,
}

#[derive(Clone)]
struct App {
    store: Store,
    tenants: Table<Tenant>,
    /// The tenant of each address, which makes the addresses unique.
    emails: Table<String>,
    /// Each entry is the directory of one tenant's API keys.
    key_owners: Table<()>,
    logins: Table<Login>,
}

impl App {
    fn open(store: &Store, login_time: Duration) -> Result<Self, spinney::Error> {
        Ok(Self {
            store: store.clone(),
            tenants: json_table(store, "/tenants")?,
            emails: json_table(store, "/emails")?,
            key_owners: store.table("/keys")?,
            logins: json_table(store, "/logins")?.with_ttl(login_time),
        })
    }

    fn keys_of(&self, tenant: &str) -> Result<Table<()>, spinney::Error> {
        json_table(&self.store, &self.key_owners.key(tenant)?)
    }
}

fn json_table<T: Serialize + DeserializeOwned + 'static>(
    store: &Store,
    dir: &str,
) -> Result<Table<T>, spinney::Error> {
    store.table_with(dir, |node| serde_json::from_slice(node.value()), serde_json::to_vec)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let port: u16 = std::env::var("PORT").map_or(Ok(3000), |port| port.parse())?;
    let login_seconds = std::env::var("LOGIN_SECONDS").map_or(Ok(900), |seconds| seconds.parse())?;
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let store = Store::from_env().await?;

    let router = Router::new()
        .route("/tenants", get(list_tenants))
        .route("/tenants/{name}", put(add_tenant).delete(remove_tenant))
        .route("/tenants/{name}/keys", get(list_keys))
        .route("/tenants/{name}/keys/{key}", put(add_key))
        .route("/logins", post(log_in))
        .route("/logins/{token}/visits", post(visit))
        .route("/events", get(events))
        .with_state(App::open(&store, Duration::from_secs(login_seconds))?);

    eprintln!("{} listens on {}", store.name(), listener.local_addr()?);
    let drained = async {
        stop_signal().await;
        tokio::time::sleep(DRAIN_TIME).await;
    };
    tokio::select! {
        result = axum::serve(listener, router).with_graceful_shutdown(stop_signal()) => result?,
        () = drained => {}
    }
    Ok(store.shutdown().await?)
}

async fn stop_signal() {
    #[cfg(unix)]
    if let Ok(mut terminate) = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate()) {
        return tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        };
    }
    let _ = tokio::signal::ctrl_c().await;
}

async fn add_tenant(
    State(app): State<App>,
    Path(name): Path<String>,
    Json(tenant): Json<Tenant>,
) -> Result<StatusCode, AppError> {
    let add = app.store.transact(|txn| {
        match txn.get(&app.tenants, &name)? {
            // A client can repeat a request whose outcome was unknown.
            Some(existing) if existing == tenant => return Ok(StatusCode::OK),
            Some(_) => return Err(AppError::Conflict("the name is taken")),
            None => {}
        }
        if txn.get(&app.emails, &tenant.email)?.is_some() {
            return Err(AppError::Conflict("the address is taken"));
        }
        txn.insert(&app.emails, &tenant.email, &name)?;
        txn.insert(&app.tenants, &name, &tenant)?;
        Ok(StatusCode::CREATED)
    });
    add.await
}

async fn remove_tenant(State(app): State<App>, Path(name): Path<String>) -> Result<StatusCode, AppError> {
    let remove = app.store.transact(|txn| {
        let tenant = txn.update(&app.tenants, &name, Option::take)?.ok_or(AppError::NotFound)?;
        txn.remove(&app.emails, &tenant.email)?;
        txn.remove(&app.key_owners, &name)?;
        Ok(StatusCode::NO_CONTENT)
    });
    remove.await
}

#[derive(Deserialize)]
struct Page {
    /// The last name of the previous page.
    after: Option<String>,
}

/// Reads local memory, so it also works without a quorum.
async fn list_tenants(
    State(app): State<App>,
    Query(page): Query<Page>,
) -> Result<Json<Vec<(String, Tenant)>>, AppError> {
    let start = page.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let entries = app.tenants.range((start, Bound::Unbounded))?.take(PAGE_ENTRIES);
    Ok(Json(entries.collect::<Result<_, _>>()?))
}

async fn add_key(
    State(app): State<App>,
    Path((name, key)): Path<(String, String)>,
) -> Result<StatusCode, AppError> {
    let keys = app.keys_of(&name)?;
    let add = app.store.transact(|txn| {
        let tenant = txn.get(&app.tenants, &name)?.ok_or(AppError::NotFound)?;
        if txn.get(&keys, &key)?.is_some() {
            return Ok(StatusCode::OK);
        }
        if txn.range(&keys, ..)?.count() >= tenant.quota {
            return Err(AppError::Conflict("the quota is used up"));
        }
        txn.insert(&keys, &key, &())?;
        Ok(StatusCode::CREATED)
    });
    add.await
}

/// A transaction that only reads sees the writes of all peers.
async fn list_keys(State(app): State<App>, Path(name): Path<String>) -> Result<Json<Vec<String>>, AppError> {
    let keys = app.keys_of(&name)?;
    let list = app.store.transact(|txn| {
        txn.get(&app.tenants, &name)?.ok_or(AppError::NotFound)?;
        txn.range(&keys, ..)?.map(|entry| Ok::<_, AppError>(entry?.0)).collect()
    });
    list.await.map(Json)
}

/// Returns the token of a new login.
async fn log_in(State(app): State<App>, email: String) -> Result<String, AppError> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).expect("the system has random numbers");
    let token = format!("{:032x}", u128::from_le_bytes(random));

    let add = app.store.transact(|txn| {
        let tenant = txn.get(&app.emails, &email)?.ok_or(AppError::NotFound)?;
        txn.insert(&app.logins, &token, &Login { tenant, email: email.clone(), visits: 0 })?;
        Ok::<_, AppError>(())
    });
    add.await?;
    Ok(token)
}

/// Counts a visit, which does not extend the login.
async fn visit(State(app): State<App>, Path(token): Path<String>) -> Result<Json<u64>, AppError> {
    let count = app.store.transact(|txn| {
        let login = txn.get(&app.logins, &token)?.ok_or(AppError::NotFound)?;
        // The tenant may have been removed since the login.
        if txn.get(&app.emails, &login.email)?.as_ref() != Some(&login.tenant) {
            return Err(AppError::NotFound);
        }
        let visits = login.visits + 1;
        txn.update(&app.logins, &token, |entry| *entry = Some(Login { visits, ..login }))?;
        Ok(Json(visits))
    });
    count.await
}

/// Sends all tenants, and then each that changes. A removed tenant is `null`.
async fn events(State(app): State<App>) -> Result<impl IntoResponse, AppError> {
    let to_event = |entry: Entry<Tenant>| match entry.value {
        Ok(tenant) => Event::default().event("tenant").json_data((entry.name, tenant)),
        Err(error) => Event::default().event("unreadable").json_data((entry.name, error.to_string())),
    };
    let entries = app.tenants.watch()?.flat_map(stream::iter);
    Ok(Sse::new(entries.map(to_event)).keep_alive(KeepAlive::default()))
}

enum AppError {
    NotFound,
    Conflict(&'static str),
    Store(spinney::Error),
}

/// With this, `?` works on the calls of a transaction.
impl From<spinney::Error> for AppError {
    fn from(error: spinney::Error) -> Self {
        Self::Store(error)
    }
}

impl IntoResponse for AppError {
    fn into_response(self) -> Response {
        match self {
            Self::NotFound => StatusCode::NOT_FOUND.into_response(),
            Self::Conflict(reason) => (StatusCode::CONFLICT, reason).into_response(),
            Self::Store(error) => {
                let status = match error {
                    spinney::Error::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
                    _ if error.kind() == ErrorKind::Unavailable || error.may_have_applied() => {
                        StatusCode::SERVICE_UNAVAILABLE
                    }
                    _ => StatusCode::INTERNAL_SERVER_ERROR,
                };
                (status, error.to_string()).into_response()
            }
        }
    }
}
