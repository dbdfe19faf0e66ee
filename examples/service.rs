//! A service with live settings, a registration, a periodic job and a clean shutdown. Copy it to begin your own:
//! `docs/tutorial.md` lists its dependencies, and explains it step by step.
//!
//! A variable decides whether it runs alone, as a member of a cluster, or as a mirror:
//!
//! ```text
//! SPINNEY_STORE='dir:data?serve=127.0.0.1:2379' cargo run --features cli --example service
//! ```

use std::error::Error;
use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::{Store, settings::Live};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::timeout;

#[derive(Debug, Serialize, Deserialize)]
struct App {
    greeting: String,
    workers: u32,
}

fn check(app: &App) -> Result<(), &'static str> {
    if app.workers > 0 { Ok(()) } else { Err("at least one worker is needed") }
}

/// With `Send + Sync`, `?` can pass this error on inside a job or a spawned task.
type BoxError = Box<dyn Error + Send + Sync>;
type Requests = JoinSet<io::Result<()>>;

#[tokio::main]
pub(crate) async fn main() -> Result<(), BoxError> {
    let store = Store::from_env().await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut requests = Requests::new();
    let result = tokio::select! {
        result = serve(&store, &mut requests) => result,
        Ok(()) = tokio::signal::ctrl_c() => Ok(()),
        _ = terminate.recv() => Ok(()),
    };

    // The service now accepts no connections, and its registration is gone. Let the open requests finish.
    let _ = timeout(Duration::from_secs(10), requests.join_all()).await;

    // Shut down after an error, too, so that the other replicas take over at once.
    store.shutdown().await?;
    eprintln!("{} has stopped", store.name());
    result
}

/// Runs the service. A signal cancels this function, even while the settings are still starting.
async fn serve(store: &Store, requests: &mut Requests) -> Result<(), BoxError> {
    let defaults = App { greeting: "Welcome".to_owned(), workers: 4 };
    let app = store.settings("/app").defaults(defaults).check(check).guard().start().await?;

    // This key exists while the replica runs, and tells clients its address.
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let key = format!("/services/{}", store.name());
    let _registration = store.announce(key, listener.local_addr()?.to_string(), Duration::from_secs(5))?;
    eprintln!("{} is up", store.name());

    tokio::select! {
        result = accept(&listener, &app, requests) => result?,
        () = log_settings(&app) => {}
        () = log_problems(&app) => {}
        result = write_reports(store, &app) => result?,
    }
    Ok(())
}

/// Greets each client that sends its name. Put your own server here.
async fn accept(listener: &TcpListener, app: &Live<App>, requests: &mut Requests) -> io::Result<()> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        let app = app.clone();
        requests.spawn(async move {
            let mut name = String::new();
            BufReader::new(&mut stream).take(100).read_line(&mut name).await?;
            let answer = format!("{}, {name}", app.load().greeting);
            stream.write_all(answer.as_bytes()).await
        });
        while requests.try_join_next().is_some() {}
    }
}

async fn log_settings(app: &Live<App>) {
    let mut updates = app.updates();
    while let Some(app) = updates.recv_async().await {
        eprintln!("settings: {app:?}");
    }
}

async fn log_problems(app: &Live<App>) {
    let mut problems = app.problems();
    while let Some(problem) = problems.recv_async().await {
        match problem {
            Some(problem) => eprintln!("problem: {problem}"),
            None => eprintln!("the problem is over"),
        }
    }
}

/// Every replica runs this, but only one of them writes the report of each period.
async fn write_reports(store: &Store, app: &Live<App>) -> Result<(), spinney::Error> {
    let job = store.job("/jobs/report", "every 5s".parse()?)?;
    job.run(async |run| {
        eprintln!("{} runs the job for {}", store.name(), run.period());
        let report = format!("{} from {}", app.load().greeting, store.name());
        run.write_when_done(store.txn().set("/reports/latest", report))?;
        Ok(())
    })
    .await
}
