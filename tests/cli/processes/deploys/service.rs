//! The service that the tests deploy: a program that follows `/app` with one of several types.
//!
//! `.ci/run` also compiles this file as a program of the previous release. It must therefore use only the
//! API of that release, and nothing from the other test files.
//!
//! The service opens its store, and responds to each line of its input with a [`Response`]. The first line starts the
//! settings, so a test can fill a new cluster before that. The service shuts down cleanly when its input ends.

use std::error::Error;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::Store;
use spinney::http::Server;
use spinney::settings::{Applied, SettingsBuilder};

/// Environment variable that contains the [`Options`] as JSON.
pub(crate) const OPTIONS_VARIABLE: &str = "SPINNEY_TEST_SERVICE";

/// Text before each response, which tells it apart from the output of the test harness.
pub(crate) const RESPONSE_PREFIX: &str = "reply: ";

/// A version of the service. Each reads the settings as the struct of the same name.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Schema {
    Original,
    OptionalRetries,
    RequiredRetries,
    RenamedTimeout,
    EitherTimeout,
    DurationTimeout,
    NoTimeout,
    OptionalTls,
}

#[derive(Serialize, Deserialize)]
struct Original {
    database: String,
    timeout: u64,
    workers: u32,
}

#[derive(Serialize, Deserialize)]
struct OptionalRetries {
    database: String,
    #[serde(default)]
    retries: u32,
    timeout: u64,
    workers: u32,
}

#[derive(Serialize, Deserialize)]
struct RequiredRetries {
    database: String,
    retries: u32,
    timeout: u64,
    workers: u32,
}

#[derive(Serialize, Deserialize)]
struct RenamedTimeout {
    database: String,
    timeout_seconds: u64,
    workers: u32,
}

#[derive(Serialize, Deserialize)]
struct EitherTimeout {
    database: String,
    timeout: Timeout,
    workers: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Timeout {
    Seconds(u64),
    WithUnit(String),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct DurationTimeout {
    database: String,
    timeout: Duration,
    workers: u32,
}

#[derive(Serialize, Deserialize)]
struct NoTimeout {
    database: String,
    workers: u32,
}

#[derive(Serialize, Deserialize)]
struct OptionalTls {
    #[serde(flatten)]
    earlier: OptionalRetries,
    #[serde(default)]
    tls: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Options {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) schema: Schema,
    pub(crate) has_guard: bool,
    pub(crate) first_values: Option<serde_json::Value>,
    pub(crate) request_timeout: Duration,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Role {
    /// A member of the cluster of `peers`, which are names with addresses. It serves the HTTP API at `clients`.
    Member { data: PathBuf, listen: String, peers: Vec<(String, String)>, clients: SocketAddr },
    /// A mirror of the server at `url`.
    Mirror { url: String, cache: Option<PathBuf> },
}

/// The state of a replica, or the error with which its settings have failed to start.
pub(crate) type Response = Result<ReplicaState, String>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    /// The active settings.
    pub(crate) values: serde_json::Value,
    /// The key that keeps this replica from applying the current content.
    pub(crate) refused_key: Option<String>,
    /// The reports of all replicas, as this one sees them. Empty if it cannot reach its server.
    pub(crate) reports: Vec<Applied>,
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let options: Options = serde_json::from_str(&std::env::var(OPTIONS_VARIABLE)?)?;
    let store = open(&options)?;
    let mut _server = None;
    if let Role::Member { clients, .. } = options.role {
        _server = Some(Server::new(store.clone()).listen(TcpListener::bind(clients)?).start()?);
    }

    match options.schema {
        Schema::Original => follow::<Original>(&store, &options),
        Schema::OptionalRetries => follow::<OptionalRetries>(&store, &options),
        Schema::RequiredRetries => follow::<RequiredRetries>(&store, &options),
        Schema::RenamedTimeout => follow::<RenamedTimeout>(&store, &options),
        Schema::EitherTimeout => follow::<EitherTimeout>(&store, &options),
        Schema::DurationTimeout => follow::<DurationTimeout>(&store, &options),
        Schema::NoTimeout => follow::<NoTimeout>(&store, &options),
        Schema::OptionalTls => follow::<OptionalTls>(&store, &options),
    }
}

fn open(options: &Options) -> Result<Store, spinney::Error> {
    match options.role.clone() {
        Role::Member { data, listen, peers, .. } => Store::builder()
            .dir(data)
            .member(&options.name)
            .listen(listen)
            .peers(peers)
            .request_timeout(options.request_timeout)
            .open(),
        Role::Mirror { url, cache } => {
            let mut connector = Store::connector([url]).name(&options.name).mirror("/app");
            if let Some(cache) = cache {
                connector = connector.cache(cache);
            }
            connector.request_timeout(options.request_timeout).connect()
        }
    }
}

/// Lets the service compile against this version. With 0.11, the builder's own method takes precedence.
#[allow(dead_code, reason = "0.11 has the method")]
trait RemovedIn012<T>: Sized {
    fn first_values(self, _: T) -> Self {
        unreachable!("only replicas of 0.11 get first values")
    }
}

impl<T> RemovedIn012<T> for SettingsBuilder<T> {}

/// Starts the settings at the first line of the input, and prints their state for each line.
fn follow<T>(store: &Store, options: &Options) -> Result<(), Box<dyn Error>>
where
    T: Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let mut requests = std::io::stdin().lines().map_while(Result::ok).peekable();
    if requests.peek().is_none() {
        return Ok(());
    }

    let mut builder = store.settings::<T>("/app");
    if options.has_guard {
        builder = builder.guard();
    }
    if let Some(values) = &options.first_values {
        builder = builder.first_values(T::deserialize(values)?);
    }
    let settings = match builder.start().wait() {
        Ok(settings) => settings,
        Err(error) => return print_response(&Err(error.to_string())),
    };

    for _ in requests {
        print_response(&Ok(ReplicaState {
            values: serde_json::to_value(&*settings.load())?,
            refused_key: settings.problem().map(|problem| problem.key.to_string()),
            reports: settings.members().unwrap_or_default(),
        }))?;
    }
    Ok(())
}

fn print_response(response: &Response) -> Result<(), Box<dyn Error>> {
    println!("{RESPONSE_PREFIX}{}", serde_json::to_string(response)?);
    Ok(())
}
