#[derive(serde::Serialize, serde::Deserialize)]
struct App { workers: u32 }

fn main() -> Result<(), spinney::Error> {
    let store = spinney::Store::from_env().wait()?;         // reads SPINNEY_STORE; in async code: .await?
    let app = store.settings::<App>("/app")
        .defaults(App { workers: 4 })
        .optional_file("app.toml", str::parse::<toml::Table>)
        .environment("APP_")
        .check(|app| if app.workers > 0 { Ok(()) } else { Err("at least one worker is needed") })
        .guard()                                            // refuses bad writes
        .start().wait()?;
    for app in app.updates() {                              // or app.load() for each request
        println!("{} workers", app.workers);
    }
    Ok(())
}
