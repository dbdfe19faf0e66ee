//! Locks, elections, leases and registrations.

use std::error::Error as StdError;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use serde::Serialize;
use spinney::{
    Change, Election, Error, Index, IntoValue, Key, Leader, Leaders, Lease, Lock, LockBuilder, Loss,
    RecvTimeoutError, Registration, Waiter,
};

use super::{Shared, SharedAndUnwindSafe};

#[rustfmt::skip]
mod election_items {
    use super::*;

    implements!(Election: Shared + Clone);
    fn ttl(this: Election, ttl: Duration) -> Election { this.ttl(ttl) }
    fn campaign(this: &Election, value: impl IntoValue) -> Waiter<Lock> { this.campaign(value) }
    fn leader(this: &Election) -> Option<Leader> { this.leader() }
    fn leaders(this: &Election) -> Result<Leaders, Error> { this.leaders() }
}

implements!(Leader: SharedAndUnwindSafe + Clone + Eq + Serialize);
fields!(Leader { value: String, token: Index });

#[rustfmt::skip]
mod leaders_items {
    use super::*;

    implements!(Leaders: Shared);
    fn recv(this: &mut Leaders) -> Option<Option<Leader>> { this.recv() }
    fn recv_timeout(this: &mut Leaders, timeout: Duration) -> Result<Option<Leader>, RecvTimeoutError> {
        this.recv_timeout(timeout)
    }
    fn poll_recv(this: &mut Leaders, context: &mut Context<'_>) -> Poll<Option<Option<Leader>>> {
        this.poll_recv(context)
    }
}

#[rustfmt::skip]
mod lease_items {
    use super::*;

    implements!(Lease: Shared + Clone);
    fn put(this: &Lease, key: impl AsRef<str>, value: impl IntoValue) -> Waiter<Arc<Change>> { this.put(key, value) }
    fn remaining(this: &Lease) -> Duration { this.remaining() }
    fn lost(this: &Lease) -> Waiter<Loss> { this.lost() }
    fn revoke(this: Lease) -> Waiter<()> { this.revoke() }
}

#[rustfmt::skip]
mod lock_items {
    use super::*;

    implements!(Lock: Shared);
    fn token(this: &Lock) -> Index { this.token() }
    fn key(this: &Lock) -> &Key { this.key() }
    fn is_held(this: &Lock) -> bool { this.is_held() }
    fn remaining(this: &Lock) -> Duration { this.remaining() }
    fn lost(this: &Lock) -> Waiter<Loss> { this.lost() }
    fn release(this: Lock) -> Waiter<()> { this.release() }
}

#[rustfmt::skip]
mod lock_builder_items {
    use super::*;

    implements!(LockBuilder: Shared + Clone);
    fn ttl(this: LockBuilder, ttl: Duration) -> LockBuilder { this.ttl(ttl) }
    fn value(this: LockBuilder, holder: impl IntoValue) -> LockBuilder { this.value(holder) }
    fn shared(this: LockBuilder) -> LockBuilder { this.shared() }
    fn acquire(this: LockBuilder) -> Waiter<Lock> { this.acquire() }
    fn try_acquire(this: LockBuilder) -> Waiter<Option<Lock>> { this.try_acquire() }
}

implements!(Loss: SharedAndUnwindSafe + Clone + Eq + StdError);
variants!(Loss { Expired, Deleted { key: Key, index: Index }, Closed, Released });

#[rustfmt::skip]
mod registration_items {
    use super::*;

    implements!(Registration: Shared);
    fn key(this: &Registration) -> &Key { this.key() }
    fn set(this: &Registration, value: impl IntoValue) -> Waiter<()> { this.set(value) }
    fn lost(this: &Registration) -> Waiter<Loss> { this.lost() }
}
