//! Password hashes, a cache of verifications, and fair queues for them.
//!
//! Argon2 needs tens of milliseconds and 19 MiB for each verification, by design. So its result is cached until the
//! record of the user changes. The cache has a keyed hash of the password, not the password.
//!
//! ```text
//!   not cached ─► queue of the source ─► queue of the address ─► queue of the user ─► cached now? ─► Argon2
//! ```
//! A request keeps its turn in each queue while it waits in the next one. So a flood of wrong passwords waits in the
//! queue of its source, and only one of them at a time is ahead of the requests of other sources. Requests with one
//! password pass the queue of their user one by one, so only the first needs Argon2.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier, generate_salt};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::turns::Turns;
use crate::base::model::ids::Index;
use crate::http::transport::connection::Client;
use crate::http::transport::own_thread::run_on_own_thread;

/// Maximum number of passwords that are hashed at the same time.
const HASHING_MAX: usize = 2;

/// Maximum number of correct passwords in the cache, and of wrong ones.
const CACHED_MAX: usize = 10_000;

/// Hashes and verifies passwords.
pub(crate) struct Passwords {
    /// Random key of the fingerprints. It never leaves this process.
    key: [u8; 32],
    cache: Arc<Mutex<Cache>>,
    sources: Turns<Source>,
    addresses: Turns<Option<IpAddr>>,
    users: Turns<String>,
    hashing_permits: Arc<Semaphore>,
}

/// Password of a user, as the registry has it.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(crate) user: &'a str,
    /// Version of the user's record.
    pub(crate) modified: Index,
    pub(crate) hash: &'a str,
}

/// All that tells requests apart before their passwords are verified.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Source {
    address: Option<IpAddr>,
    user: String,
    had_wrong_password: bool,
}

/// Fingerprints of verified passwords. Their comparison takes constant time. Wrong passwords cannot evict correct
/// ones.
#[derive(Default)]
struct Cache {
    /// By user.
    correct: HashMap<String, blake3::Hash>,
    wrong: HashSet<blake3::Hash>,
}

impl Cache {
    fn get(&self, user: &str, fingerprint: blake3::Hash) -> Option<bool> {
        if self.correct.get(user) == Some(&fingerprint) {
            return Some(true);
        }
        self.wrong.contains(&fingerprint).then_some(false)
    }

    /// Adds a result. A full cache is emptied: each active client comes back with one more verification.
    fn insert(&mut self, user: &str, fingerprint: blake3::Hash, is_correct: bool) {
        if is_correct {
            if self.correct.len() >= CACHED_MAX {
                self.correct.clear();
            }
            self.correct.insert(user.to_owned(), fingerprint);
        } else {
            if self.wrong.len() >= CACHED_MAX {
                self.wrong.clear();
            }
            self.wrong.insert(fingerprint);
        }
    }
}

impl Passwords {
    pub(crate) fn new() -> Self {
        let mut key = [0; 32];
        for half in key.chunks_exact_mut(16) {
            half.copy_from_slice(&generate_salt());
        }
        Self {
            key,
            cache: Arc::default(),
            sources: Turns::new(),
            addresses: Turns::new(),
            users: Turns::new(),
            hashing_permits: Arc::new(Semaphore::new(HASHING_MAX)),
        }
    }

    /// Hashes a new password.
    pub(crate) async fn hash(&self, password: String) -> String {
        self.run_blocking(move || {
            let hash: PasswordHash = Argon2::default()
                .hash_password(password.as_bytes())
                .expect("the default parameters and the salt are valid");
            hash.to_string()
        })
        .await
    }

    /// Whether `password` is the stored one.
    pub(crate) async fn verify(&self, client: Option<&Client>, stored: Stored<'_>, password: &[u8]) -> bool {
        let fingerprint = self.fingerprint(stored, password);
        let argon2 = || {
            let (hash, password) = (stored.hash.to_owned(), password.to_vec());
            let user = stored.user.to_owned();
            let cache = Arc::clone(&self.cache);
            self.run_blocking(move || {
                let is_correct = PasswordHash::new(&hash)
                    .is_ok_and(|hash| Argon2::default().verify_password(&password, &hash).is_ok());
                // In a long queue, many clients time out just when it is their turn. This thread outlives the request,
                // so that the client's next attempt finds the result.
                cache.lock().insert(&user, fingerprint, is_correct);
                is_correct
            })
        };
        let is_correct = match self.cached(stored.user, fingerprint) {
            Some(is_correct) => is_correct,
            // The box keeps the rare case out of the future of each request.
            None => Box::pin(self.verify_in_turn(client, stored.user, fingerprint, argon2)).await,
        };
        if !is_correct && let Some(client) = client {
            client.connection.set_wrong_password();
        }
        is_correct
    }

    /// Waits in the queues, then calls `verify` unless the cache has the result by then. `verify` fills the cache.
    async fn verify_in_turn<F: Future<Output = bool>>(
        &self,
        client: Option<&Client>,
        user: &str,
        fingerprint: blake3::Hash,
        verify: impl FnOnce() -> F,
    ) -> bool {
        let address = client.and_then(|client| client.address);
        let had_wrong_password = client.is_some_and(|client| client.connection.had_wrong_password());
        let _source = self.sources.wait(Source { address, user: user.to_owned(), had_wrong_password }).await;
        // The rest of a burst leaves here, and does not wait for other sources again.
        if let Some(is_correct) = self.cached(user, fingerprint) {
            return is_correct;
        }
        let _address = self.addresses.wait(address).await;
        let _user = self.users.wait(user.to_owned()).await;
        if let Some(is_correct) = self.cached(user, fingerprint) {
            return is_correct;
        }
        verify().await
    }

    fn cached(&self, user: &str, fingerprint: blake3::Hash) -> Option<bool> {
        self.cache.lock().get(user, fingerprint)
    }

    /// Returns a keyed hash of a password, its user, and the version of the record.
    fn fingerprint(&self, stored: Stored<'_>, password: &[u8]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&stored.modified.get().to_le_bytes()).update(&stored.user.len().to_le_bytes());
        hasher.update(stored.user.as_bytes()).update(password).finalize()
    }

    /// Runs `hash` on another thread. The thread has the permit, so a cancelled request does not free it early.
    async fn run_blocking<T: Send + 'static>(&self, hash: impl Fn() -> T + Clone + Send + 'static) -> T {
        let permit = Arc::new(Arc::clone(&self.hashing_permits).acquire_owned().await);
        run_on_own_thread(move || {
            let _permit = &permit;
            hash()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::{JoinSet, yield_now};

    use super::*;

    fn stored(modified: u64, hash: &str) -> Stored<'_> {
        Stored { user: "u", modified: Index::new(modified), hash }
    }

    #[tokio::test]
    async fn a_result_is_cached_until_the_record_changes() {
        let passwords = Passwords::new();
        let (hash, new_hash) =
            (passwords.hash("right".to_owned()).await, passwords.hash("new".to_owned()).await);
        // The second round has a hash that matches nothing, so its results come from the cache.
        for hash in [&*hash, ""] {
            assert!(!passwords.verify(None, stored(1, hash), b"new").await);
            assert!(passwords.verify(None, stored(1, hash), b"right").await);
        }
        assert!(!passwords.verify(None, Stored { user: "v", ..stored(1, "") }, b"right").await);
        assert!(!passwords.verify(None, stored(2, &new_hash), b"right").await);
        assert!(passwords.verify(None, stored(2, &new_hash), b"new").await);
    }

    #[tokio::test]
    async fn a_result_is_cached_although_its_client_has_left() {
        let passwords = Passwords::new();
        let hash = passwords.hash("right".to_owned()).await;
        // Start the verification, and drop it at once.
        tokio::select! {
            biased;
            _ = passwords.verify(None, stored(1, &hash), b"right") => {}
            () = std::future::ready(()) => {}
        }
        drop(passwords.hashing_permits.acquire_many(HASHING_MAX as u32).await);
        assert!(passwords.verify(None, stored(1, ""), b"right").await);
    }

    #[tokio::test]
    async fn an_invalid_hash_matches_no_password() {
        assert!(!Passwords::new().verify(None, stored(1, ""), b"").await);
        assert!(!Passwords::new().verify(None, stored(1, "right"), b"right").await);
    }

    /// Last byte of the address, whether the connection had a wrong password, user and password.
    type Attempt = (u8, bool, String, String);

    /// Lets the attempts arrive together, in order. Returns the passwords that were hashed, in order.
    async fn hashed(attempts: impl IntoIterator<Item = Attempt>) -> Vec<String> {
        let (passwords, hashed) = (Arc::new(Passwords::new()), Arc::new(Mutex::new(Vec::new())));
        let (mut tasks, gate) = (JoinSet::new(), Arc::new(Semaphore::new(0)));
        for (address, had_wrong_password, user, password) in attempts {
            let (passwords, hashed, gate) = (Arc::clone(&passwords), Arc::clone(&hashed), Arc::clone(&gate));
            let client = Client { address: Some([10, 0, 0, address].into()), connection: Arc::default() };
            if had_wrong_password {
                client.connection.set_wrong_password();
            }
            tasks.spawn(async move {
                let fingerprint =
                    passwords.fingerprint(Stored { user: &user, ..stored(1, "") }, password.as_bytes());
                let verify = || async {
                    let _permit = gate.acquire().await;
                    hashed.lock().push(password.clone());
                    passwords.cache.lock().insert(&user, fingerprint, password == "right");
                    password == "right"
                };
                let is_correct = passwords.verify_in_turn(Some(&client), &user, fingerprint, verify).await;
                assert_eq!(is_correct, password == "right");
            });
            yield_now().await;
        }
        gate.add_permits(1);
        tasks.join_all().await;
        hashed.lock().clone()
    }

    #[tokio::test]
    async fn a_burst_with_one_password_is_verified_once() {
        for password in ["right", "outdated"] {
            let burst = (0..100).map(|n| (n % 7, false, "root".to_owned(), password.to_owned()));
            assert_eq!(hashed(burst).await, [password]);
        }
    }

    #[tokio::test]
    async fn a_flood_of_wrong_passwords_does_not_delay_other_sources() {
        for (address, user, flood_had_wrong_password, flood_users) in
            [(2, "u0", false, 1), (1, "anna", false, 1), (1, "u0", true, 1), (2, "u0", false, 100)]
        {
            let flood = (0..100)
                .map(|n| (1, flood_had_wrong_password, format!("u{}", n % flood_users), n.to_string()));
            let hashed = hashed(flood.chain([(address, false, user.to_owned(), "right".to_owned())])).await;
            let position = hashed.iter().position(|password| password == "right").unwrap();
            assert!(position <= 2, "{address} {user}: {position}");
        }
    }
}
