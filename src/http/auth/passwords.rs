//! Hashes and verifies passwords, without letting one client starve the others.
//!
//! By design, Argon2 takes tens of milliseconds and 19 MiB for each verification. Its result is therefore
//! cached until the user's record changes. The cache stores a keyed hash of the password, its *fingerprint*,
//! and never the password itself.
//!
//! On a cache miss, a request passes through three queues. The first is for its *source*: the combination of
//! IP address, user name, and whether the connection has sent a wrong password before.
//!
//! ```text
//!   not cached ─► queue of the source ─► queue of the address ─► queue of the user ─► cached now? ─► Argon2
//! ```
//!
//! A request stays at the head of each queue while it waits in the next. A flood of wrong passwords therefore
//! piles up in its own source's queue, and only one of them at a time competes with other sources. Requests
//! with the same password pass the user's queue one by one, so only the first runs Argon2.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use argon2::password_hash::generate_salt;
use argon2::password_hash::phc::{Output, ParamsString, PasswordHash, Salt};
use argon2::{Algorithm, Argon2, Block, Params, Version};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::model::ids::Index;
use crate::http::transport::connection::Client;
use crate::http::transport::own_thread::run_on_own_thread;

/// Maximum number of passwords that are hashed at the same time.
const CONCURRENT_HASHES_MAX: usize = 2;

/// The memory that one hash takes.
const HASH_BYTES: usize = Params::DEFAULT_M_COST as usize * Block::SIZE;

/// A hash allocates at least this much, and leaves the rest untouched. Above 32 MiB, glibc always returns a freed
/// allocation to the system. It keeps smaller ones in its heaps, where they added up to a gigabyte for 60 logins.
const ALLOCATED_BYTES_MIN: usize = 33 << 20;

/// Capacity of the cache. The limit applies separately to correct and to wrong passwords.
const CACHED_PASSWORDS_MAX: usize = 10_000;

/// Hashes and verifies passwords.
pub(crate) struct Passwords {
    /// Random key for the fast hashes (fingerprints) under which passwords are cached. It never leaves this
    /// process.
    key: [u8; 32],
    cache: Arc<Mutex<VerificationCache>>,
    sources: KeyedLocks<LoginSource>,
    addresses: KeyedLocks<Option<IpAddr>>,
    users: KeyedLocks<String>,
    hashing_permits: Arc<Semaphore>,
}

/// A user's stored password hash, against which the password in a request is verified.
#[derive(Clone, Copy)]
pub(crate) struct StoredPassword<'a> {
    pub(crate) user: &'a str,
    /// The index at which the user's record last changed. Cached results are valid for one such version.
    pub(crate) modified: Index,
    pub(crate) hash: &'a str,
}

/// What is known about the sender of a request before its password is verified. Requests that agree in all of
/// these fields wait in the same queue.
#[derive(Clone, PartialEq, Eq, Hash)]
struct LoginSource {
    address: Option<IpAddr>,
    user: String,
    had_wrong_password: bool,
}

/// Results of earlier verifications, stored as keyed hashes (fingerprints) that compare in constant time.
/// Correct and wrong passwords are kept apart, so that wrong ones cannot evict correct ones.
#[derive(Default)]
struct VerificationCache {
    /// Maps each user name to the fingerprint of the user's correct password.
    correct: HashMap<String, blake3::Hash>,
    wrong: HashSet<blake3::Hash>,
}

impl VerificationCache {
    /// Returns whether the password with this fingerprint is correct, or `None` if no result is cached.
    fn get(&self, user: &str, fingerprint: blake3::Hash) -> Option<bool> {
        if self.correct.get(user) == Some(&fingerprint) {
            return Some(true);
        }
        if self.wrong.contains(&fingerprint) {
            return Some(false);
        }
        None
    }

    /// Caches the result of a verification. A full cache is simply cleared, which costs each active client
    /// one more verification.
    fn insert(&mut self, user: &str, fingerprint: blake3::Hash, is_correct: bool) {
        if is_correct {
            if self.correct.len() >= CACHED_PASSWORDS_MAX {
                self.correct.clear();
            }
            self.correct.insert(user.to_owned(), fingerprint);
        } else {
            if self.wrong.len() >= CACHED_PASSWORDS_MAX {
                self.wrong.clear();
            }
            self.wrong.insert(fingerprint);
        }
    }
}

impl Passwords {
    /// `buffer_bytes` shows how much memory the server can spare. If two hashes would take more, it runs only one
    /// at a time.
    pub(crate) fn new(buffer_bytes: usize) -> Self {
        let hashes = (buffer_bytes / HASH_BYTES).clamp(1, CONCURRENT_HASHES_MAX);
        let mut key = [0; 32];
        key.as_chunks_mut().0.fill_with(generate_salt);
        Self {
            key,
            cache: Arc::default(),
            sources: KeyedLocks::new(),
            addresses: KeyedLocks::new(),
            users: KeyedLocks::new(),
            hashing_permits: Arc::new(Semaphore::new(hashes)),
        }
    }

    /// Hashes a new password.
    pub(crate) async fn hash(&self, password: String) -> String {
        self.run_blocking(move || {
            new_hash(password.as_bytes()).expect("the defaults are valid, and fit into memory")
        })
        .await
    }

    /// Returns true if `password` matches the stored hash. A wrong password is noted on the client's
    /// connection, so that its later attempts queue separately from well-behaved clients.
    pub(crate) async fn verify(
        &self,
        client: Option<&Client>,
        stored: StoredPassword<'_>,
        password: &[u8],
    ) -> bool {
        let fingerprint = self.fingerprint(stored, password);
        let argon2 = || {
            let hash = stored.hash.to_owned();
            let password = password.to_vec();
            let user = stored.user.to_owned();
            let cache = Arc::clone(&self.cache);
            self.run_blocking(move || {
                // A lack of memory must not be remembered as a wrong password.
                let Some(is_correct) = matches_hash(&password, &hash) else { return false };
                // Cache the result on the hashing thread, which keeps running if the request is cancelled.
                // When the queue is long, many clients time out just as they reach its head, and their
                // retries then find the result.
                cache.lock().insert(&user, fingerprint, is_correct);
                is_correct
            })
        };

        let is_correct = match self.cached(stored.user, fingerprint) {
            Some(is_correct) => is_correct,
            // Cache misses are rare. Boxing this future keeps it from enlarging the future of every request.
            None => Box::pin(self.verify_queued(client, stored.user, fingerprint, argon2)).await,
        };
        if !is_correct && let Some(client) = client {
            client.connection.set_wrong_password();
        }
        is_correct
    }

    /// Waits until this request is at the head of all three queues, and returns whether the password is
    /// correct. `verify` is called only if the result is still not cached by then, and must add it to the
    /// cache.
    async fn verify_queued<F: Future<Output = bool>>(
        &self,
        client: Option<&Client>,
        user: &str,
        fingerprint: blake3::Hash,
        verify: impl FnOnce() -> F,
    ) -> bool {
        let address = client.and_then(|client| client.address);
        let had_wrong_password = client.is_some_and(|client| client.connection.had_wrong_password());
        let _source =
            self.sources.acquire(LoginSource { address, user: user.to_owned(), had_wrong_password }).await;
        // An earlier request from the same source may have verified this password in the meantime. In that
        // case, skip the remaining queues.
        if let Some(is_correct) = self.cached(user, fingerprint) {
            return is_correct;
        }

        let _address = self.addresses.acquire(address).await;
        let _user = self.users.acquire(user.to_owned()).await;
        if let Some(is_correct) = self.cached(user, fingerprint) {
            return is_correct;
        }
        verify().await
    }

    fn cached(&self, user: &str, fingerprint: blake3::Hash) -> Option<bool> {
        self.cache.lock().get(user, fingerprint)
    }

    /// Returns a keyed hash of a password, its user, and the version of the record.
    fn fingerprint(&self, stored: StoredPassword<'_>, password: &[u8]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(&stored.modified.get().to_le_bytes()).update(&stored.user.len().to_le_bytes());
        hasher.update(stored.user.as_bytes()).update(password).finalize()
    }

    /// Waits for a hashing permit, and runs `hash` on another thread. That thread owns the permit, so that
    /// cancelling the request does not release it while the hashing continues.
    async fn run_blocking<T: Send + 'static>(&self, hash: impl Fn() -> T + Clone + Send + 'static) -> T {
        let permit = Arc::new(Arc::clone(&self.hashing_permits).acquire_owned().await);
        run_on_own_thread(move || {
            let _permit = &permit;
            hash()
        })
        .await
    }
}

/// Hashes `password` with the default parameters and a new salt. The result is a PHC string.
fn new_hash(password: &[u8]) -> Option<String> {
    let argon2 = Argon2::default();
    let salt = Salt::new(&generate_salt()).ok()?;
    let hash = PasswordHash {
        algorithm: Algorithm::default().ident(),
        version: Some(Version::default().into()),
        params: ParamsString::try_from(argon2.params()).ok()?,
        hash: Some(run_argon2(&argon2, password, &salt)?),
        salt: Some(salt),
    };
    Some(hash.to_string())
}

/// Whether `password` has the PHC string `hash`. Returns `None` if that string is invalid, or memory is lacking.
fn matches_hash(password: &[u8], hash: &str) -> Option<bool> {
    let hash = PasswordHash::new(hash).ok()?;
    let algorithm = Algorithm::try_from(hash.algorithm.as_str()).ok()?;
    let version = hash.version.map_or(Ok(Version::default()), Version::try_from).ok()?;
    let argon2 = Argon2::new(algorithm, version, Params::try_from(&hash).ok()?);
    // Outputs compare in constant time.
    Some(run_argon2(&argon2, password, &hash.salt?)? == hash.hash?)
}

/// Runs Argon2 in memory that returns to the system afterwards.
fn run_argon2(argon2: &Argon2<'_>, password: &[u8], salt: &[u8]) -> Option<Output> {
    let block_count = argon2.params().block_count();
    let mut blocks = Vec::new();
    blocks.try_reserve_exact(block_count.max(ALLOCATED_BYTES_MIN / Block::SIZE)).ok()?;
    blocks.resize(block_count, Block::new());

    let mut output = vec![0; argon2.params().output_len().unwrap_or(Params::DEFAULT_OUTPUT_LEN)];
    argon2.hash_password_into_with_memory(password, salt, &mut output, blocks).ok()?;
    Output::new(&output).ok()
}

/// A set of fair async locks, one for each key. A key's queue exists only while a task holds or awaits its
/// lock.
struct KeyedLocks<K>(Mutex<HashMap<K, LockQueue>>);

struct LockQueue {
    permit: Arc<Semaphore>,
    /// Number of tasks that hold this queue's permit or are waiting for it.
    tasks: usize,
}

/// A task's position in the queue of one key. Dropping the guard passes the lock to the next task.
struct KeyedLockGuard<'a, K: Hash + Eq> {
    locks: &'a KeyedLocks<K>,
    key: K,
    /// `None` while the task waits.
    permit: Option<OwnedSemaphorePermit>,
}

impl<K: Hash + Eq + Clone> KeyedLocks<K> {
    fn new() -> Self {
        Self(Mutex::default())
    }

    /// Acquires the lock for `key`, after all tasks that requested it earlier.
    async fn acquire(&self, key: K) -> KeyedLockGuard<'_, K> {
        let permit = {
            let mut queues = self.0.lock();
            let empty = || LockQueue { permit: Arc::new(Semaphore::new(1)), tasks: 0 };
            let queue = queues.entry(key.clone()).or_insert_with(empty);
            queue.tasks += 1;
            Arc::clone(&queue.permit)
        };

        // Create the guard before waiting, so that its `Drop` also cleans up if the task is cancelled.
        let mut guard = KeyedLockGuard { locks: self, key, permit: None };
        guard.permit = Some(permit.acquire_owned().await.expect("the semaphore is never closed"));
        guard
    }
}

impl<K: Hash + Eq> Drop for KeyedLockGuard<'_, K> {
    fn drop(&mut self) {
        drop(self.permit.take());
        let mut queues = self.locks.0.lock();
        let queue = queues.get_mut(&self.key).expect("a queue exists while a task is in it");
        queue.tasks -= 1;
        if queue.tasks == 0 {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use tokio::task::{JoinSet, yield_now};

    use super::*;

    fn stored(modified: u64, hash: &str) -> StoredPassword<'_> {
        StoredPassword { user: "u", modified: Index::new(modified), hash }
    }

    #[tokio::test]
    async fn a_result_is_cached_until_the_record_changes() {
        let passwords = Passwords::new(usize::MAX);
        let hash = passwords.hash("right".to_owned()).await;
        let new_hash = passwords.hash("new".to_owned()).await;
        // The second round has a hash that matches nothing, so its results come from the cache.
        for hash in [&*hash, ""] {
            assert!(!passwords.verify(None, stored(1, hash), b"new").await);
            assert!(passwords.verify(None, stored(1, hash), b"right").await);
        }
        assert!(!passwords.verify(None, StoredPassword { user: "v", ..stored(1, "") }, b"right").await);
        assert!(!passwords.verify(None, stored(2, &new_hash), b"right").await);
        assert!(passwords.verify(None, stored(2, &new_hash), b"new").await);
    }

    #[tokio::test]
    async fn a_result_is_cached_although_its_client_has_left() {
        let passwords = Passwords::new(usize::MAX);
        let hash = passwords.hash("right".to_owned()).await;
        // Start the verification, and drop it at once.
        tokio::select! {
            biased;
            _ = passwords.verify(None, stored(1, &hash), b"right") => {}
            () = std::future::ready(()) => {}
        }
        drop(passwords.hashing_permits.acquire_many(CONCURRENT_HASHES_MAX as u32).await);
        assert!(passwords.verify(None, stored(1, ""), b"right").await);
    }

    #[test]
    fn hashes_are_those_of_the_crate() {
        use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};

        let ours = new_hash(b"right").unwrap();
        Argon2::default().verify_password(b"right", ours.as_str()).unwrap();

        let other = Argon2::new(Algorithm::Argon2i, Version::V0x10, Params::new(64, 1, 2, Some(20)).unwrap());
        for argon2 in [Argon2::default(), other] {
            let theirs: PasswordHash = argon2.hash_password(b"right").unwrap();
            let results = [b"right", b"wrong"].map(|password| matches_hash(password, &theirs.to_string()));
            assert_eq!(results, [Some(true), Some(false)]);
        }
    }

    #[tokio::test]
    async fn an_invalid_hash_matches_no_password() {
        assert!(!Passwords::new(usize::MAX).verify(None, stored(1, ""), b"").await);
        assert!(!Passwords::new(usize::MAX).verify(None, stored(1, "right"), b"right").await);
    }

    /// A login attempt: the last byte of the IP address, whether the connection has sent a wrong password
    /// before, the user name, and the password.
    type Attempt = (u8, bool, String, String);

    /// Queues all `attempts` in order before any is verified. Returns the passwords that missed the cache, in
    /// the order in which they were verified.
    async fn hashed(attempts: impl IntoIterator<Item = Attempt>) -> Vec<String> {
        let passwords = Arc::new(Passwords::new(usize::MAX));
        let hashed = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        let gate = Arc::new(Semaphore::new(0));
        for (address, had_wrong_password, user, password) in attempts {
            let passwords = Arc::clone(&passwords);
            let hashed = Arc::clone(&hashed);
            let gate = Arc::clone(&gate);
            let client = Client { address: Some([10, 0, 0, address].into()), connection: Arc::default() };
            if had_wrong_password {
                client.connection.set_wrong_password();
            }
            tasks.spawn(async move {
                let fingerprint = passwords
                    .fingerprint(StoredPassword { user: &user, ..stored(1, "") }, password.as_bytes());
                let verify = || async {
                    let _permit = gate.acquire().await;
                    hashed.lock().push(password.clone());
                    passwords.cache.lock().insert(&user, fingerprint, password == "right");
                    password == "right"
                };
                let is_correct = passwords.verify_queued(Some(&client), &user, fingerprint, verify).await;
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

    #[test]
    fn a_keyed_lock_is_fair_and_frees_its_queue() {
        let locks = KeyedLocks::new();
        let context = &mut Context::from_waker(Waker::noop());
        let [mut first, mut cancelled, mut last, mut other] =
            [1, 1, 1, 2].map(|key| Box::pin(locks.acquire(key)));
        let Poll::Ready(guard) = first.as_mut().poll(context) else { panic!("the queue is empty") };
        assert!(cancelled.as_mut().poll(context).is_pending() && last.as_mut().poll(context).is_pending());
        assert!(other.as_mut().poll(context).is_ready());
        drop(guard);
        assert!(last.as_mut().poll(context).is_pending());
        drop(cancelled);
        assert!(last.as_mut().poll(context).is_ready());
        assert!(locks.0.lock().is_empty());
    }
}
