//! Opens a store from a *store URL*, such as `dir:data?serve=127.0.0.1:2379`, so that the deployment and not
//! the application decides whether the store runs standalone, as a member or as a mirror.
//!
//! ```text
//!   URL and variables ── url.rs ──► StoreUrl ── rules.rs ──► member.rs, mirror.rs, serve.rs ──► Store
//! ```
//! Parsing and the rules are pure code, so a typo is refused before any file or socket is created. Their
//! errors name an option, but never quote its value, because a misplaced password could be anywhere.
//!
//! `src/base/options/` defines the options, and says how to add one. If an option needs or excludes another
//! option only in a URL, list that in `rules.rs`.

#[cfg(feature = "cluster")]
mod member;
#[cfg(feature = "connect")]
mod mirror;
mod rules;
#[cfg(feature = "http")]
mod serve;
#[cfg(test)]
mod tests;
mod url;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::options::{LISTEN, NAME, StoreMode};
use crate::base::os::calls::host_name;
use crate::base::os::threads::spawn;
use crate::error::Error;
use crate::store::{Builder, Store, Waiter};
use url::StoreUrl;

/// # Open from the environment or a URL
///
/// A service should use [`Store::from_env`], so that its deployment decides where the data lives. To decide that in
/// code, use [`Store::open`] or [`Store::in_memory`].
impl Store {
    /// Opens the store that the environment variable `SPINNEY_STORE` describes, with a URL as for
    /// [`Store::open_url`]. This is the recommended way to open the store of a service, and
    /// [`Store::shutdown`] is its counterpart.
    ///
    /// Each option can also be a variable of its own, such as `SPINNEY_STORE_NAME` for `name`, so that all
    /// replicas can share one URL. `SPINNEY_STORE_PASSWORD` and `SPINNEY_STORE_SECRET` exist only as variables.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidSetting`] if a variable is misspelt or empty, or if `SPINNEY_STORE` is not set. There is
    /// no default, because a replica must not run on an empty store of its own by mistake. Otherwise the
    /// errors of [`Store::open_url`].
    ///
    /// ```
    /// async fn run() -> Result<(), spinney::Error> {
    ///     let store = spinney::Store::from_env().await?;
    ///     println!("{} is up", store.name());
    ///     store.shutdown().await
    /// }
    /// ```
    pub fn from_env() -> Waiter<Self> {
        open_on_thread(StoreUrl::from_variables(&std::env::vars_os().collect()))
    }

    /// Opens the store that `url` describes. Prefer [`Store::from_env`], unless your application has its own
    /// configuration to take the URL from. This call reads no environment variables.
    ///
    /// | URL | opens |
    /// | --- | --- |
    /// | `memory:` | a store in memory |
    /// | `dir:data` | a standalone store, in the directory `data` |
    /// | `member:data?peers=a=HOST:PORT,b=HOST:PORT,c=HOST:PORT&name=a` | one of three members that form a cluster |
    /// | `member:data?join=HOST:PORT&listen=HOST:PORT` | a member that joins a cluster |
    /// | `http://HOST:PORT,http://HOST:PORT?prefixes=/app` | a mirror of those servers |
    ///
    /// Limits have the names of their [`Builder`] methods, as in `dir:data?tree_bytes=8G`. With the option
    /// `serve=HOST:PORT`, a store that is not a mirror serves the HTTP API and the web page until the store
    /// closes. The port is bound at once, but requests are served only once the store is open. On Unix,
    /// `serve=unix:PATH` listens on a Unix socket instead, to which only the same user and root can connect.
    /// The socket may be in the data directory, as in `dir:data?serve=unix:data/api.sock`. In the manual,
    /// `docs/reference/options.md` lists all options.
    ///
    /// Members can start in any order, because a new member waits for its peers, by default for ten minutes.
    /// While it waits, the member prints the reason to stderr.
    ///
    /// Dropping the waiter cancels the attempt in the background, which releases the directory and the ports.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidSetting`] if the URL is invalid, or needs a feature that the application was built
    /// without. Otherwise the errors of [`Builder::open`] or `Connector::connect`.
    ///
    /// ```
    /// use spinney::Store;
    ///
    /// let store = Store::open_url("memory:?name=web-1").wait()?;
    /// assert_eq!(store.name(), "web-1");
    ///
    /// let typo = Store::open_url("memory:?nmae=web-1").wait().unwrap_err();
    /// assert!(typo.to_string().ends_with("did you mean `name`?"));
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn open_url(url: impl AsRef<str>) -> Waiter<Self> {
        open_on_thread(StoreUrl::from_text(url.as_ref()))
    }
}

/// Sets its flag when it is dropped, which tells the opening thread that nobody waits for the store any more.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// An open store that the caller has not received yet. If the caller drops its waiter instead, the store is
/// shut down in the background. Merely dropping the store would block an async task, and a member that has
/// just joined would not leave.
struct UnclaimedStore(Option<Store>);

impl UnclaimedStore {
    fn claim(mut self) -> Store {
        self.0.take().expect("a store is claimed only once")
    }
}

impl Drop for UnclaimedStore {
    fn drop(&mut self) {
        if let Some(store) = self.0.take() {
            // If no thread can be started, the store is dropped here, which at least closes it.
            let _ = spawn("spinney-stop", move || drop(store.shutdown().wait()));
        }
    }
}

fn open_on_thread(parsed: Result<StoreUrl, Error>) -> Waiter<Store> {
    Waiter::new(async move {
        let mut url = parsed?;
        url.set_default_name(host_name().as_deref(), std::process::id());
        rules::check(&url, rules::is_compiled_in)?;

        let is_cancelled = Arc::new(AtomicBool::new(false));
        let _cancel = CancelOnDrop(Arc::clone(&is_cancelled));
        let opening = Waiter::on_thread("spinney-open", move || {
            let store = open(&url, &is_cancelled)?;
            Ok(UnclaimedStore(Some(store)))
        });
        Ok(opening.await?.claim())
    })
}

/// Opens the store and starts its server. `url` must have passed [`rules::check`].
#[cfg_attr(not(feature = "cluster"), allow(unused_variables, reason = "only a member waits for long"))]
fn open(url: &StoreUrl, is_cancelled: &Arc<AtomicBool>) -> Result<Store, Error> {
    // Bind the server's port first. Otherwise a member could join its cluster, and then fail to start.
    #[cfg(feature = "http")]
    let server = serve::PreparedServer::bind(url)?;

    let store = match url.mode {
        StoreMode::Memory => builder(url).open().map_err(|error| url.respell(error))?,
        StoreMode::Directory => open_directory(url)?,
        #[cfg(feature = "cluster")]
        StoreMode::Member => member::open(url, is_cancelled)?,
        #[cfg(feature = "connect")]
        StoreMode::Mirror => mirror::open(url)?,
        #[cfg(not(all(feature = "cluster", feature = "connect")))]
        _ => unreachable!("the rules refuse a kind of store whose feature is off"),
    };

    #[cfg(feature = "http")]
    if let Some(server) = server {
        server.start(url, &store)?;
    }
    Ok(store)
}

/// Returns a builder with the options of `url` that need no translation, such as the limits.
fn builder(url: &StoreUrl) -> Builder {
    let named = Store::builder().standalone_name(url.text(NAME));
    url.given().fold(named, |builder, (option, value)| builder.with_option(option, &value))
}

fn open_directory(url: &StoreUrl) -> Result<Store, Error> {
    builder(url).dir(&url.target).open().map_err(|error| match error {
        // The builder requires `listen`, which `dir:` does not accept.
        Error::InvalidSetting { setting, .. } if setting == LISTEN.name => url.invalid_url(
            "names a directory that belongs to a cluster: open it with `member:` instead of `dir:`"
                .to_owned(),
        ),
        error => url.respell(error),
    })
}
