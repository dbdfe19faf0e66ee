//! A web service whose limits change while it runs. A bad edit is refused, and the service keeps running.
//!
//! Without an argument, the example makes some edits itself, and exits. With an address, it serves HTTP
//! requests there:
//!
//! ```text
//!   cargo run --features http --example settings 127.0.0.1:2379
//!   curl http://127.0.0.1:2379/v2/keys/app/limits/free -XPUT -d value=100
//!   curl http://127.0.0.1:2379/greet/free
//! ```

use std::{collections::BTreeMap, error::Error};

use axum::extract::{Path, State};
use axum::{Router, routing::get};
use serde::{Deserialize, Serialize};
use spinney::settings::{Live, Secret};
use spinney::{Store, http::Server};
use tower_service::Service as _;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct App {
    greeting: String,
    #[serde(default)]
    limits: BTreeMap<String, u32>,
    /// The CLI and the web page show a secret only on request.
    token: Option<Secret<String>>,
}

fn check(app: &App) -> Result<(), String> {
    for (client, limit) in &app.limits {
        if *limit == 0 {
            return Err(format!("the limit 0 stops all clients of the kind {client:?}"));
        }
    }
    Ok(())
}

async fn greet(State(app): State<Live<App>>, Path(client): Path<String>) -> String {
    let app = app.load(); // The active settings, for this whole request.
    format!("{}! Your limit is {:?}.\n", app.greeting, app.limits.get(&client))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let store = Store::in_memory(); // Or Store::open(directory).
    let defaults = App { greeting: "Welcome".to_owned(), limits: BTreeMap::new(), token: None };
    let app = store
        .settings::<App>("/app")
        .defaults(defaults)
        .check(check)
        .environment("APP")
        .guard()
        .start()
        .await?;

    if let Some(address) = std::env::args().nth(1) {
        // Serve the application's own route and the store's HTTP API on the same port.
        let service = Router::new().route("/greet/{client}", get(greet)).with_state(app);
        let server = Server::new(store);
        #[cfg(feature = "ui")]
        let server = server.ui(true); // The web page, at /ui/.
        let service = service.merge(server.router());
        let listener = tokio::net::TcpListener::bind(address).await?;
        loop {
            let socket = hyper_util::rt::TokioIo::new(listener.accept().await?.0); // Or `axum::serve`.
            let service = service.clone();
            let handler = hyper::service::service_fn(move |request| service.clone().call(request));
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(socket, handler));
        }
    }

    // Make a good edit, and wait until it is active.
    let change = store.put("/app/limits/free").value(100).await?;
    app.applied(change.index()).await?;
    print!("client    {}", greet(State(app.clone()), Path("free".to_owned())).await);

    // The guard refuses an edit that fails the check.
    let refused = store.put("/app/limits/free").value(0).await.expect_err("0 is not allowed");
    println!("operator  {refused}");

    // The application can also edit its settings as a Rust value.
    app.update(|app| app.greeting = "Good morning".to_owned()).await?;
    print!("client    {}", greet(State(app), Path("free".to_owned())).await);
    Ok(())
}
