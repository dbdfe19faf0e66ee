//! Claims that share a contender, as those of a busy store do.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use spinney::{Claim, Error, Queue, Store};

use super::{TIMEOUT, claim, finish};
use crate::support::{directory, wait_until};

/// Runs `test` with two claims that share their contender. The queue has no other task.
fn with_two_claims(test: impl FnOnce(&Store, Queue<u32>, [Claim<u32>; 2])) {
    let dir = directory();
    let store = Store::open(dir.path()).unwrap();
    let queue = store.queue::<u32>("/q").unwrap();

    // A write can complete within the first poll, and its claim is then no longer in flight.
    for _ in 0..100 {
        store.transact(|txn| (0..5).try_for_each(|task| txn.push(&queue, &task))).wait().unwrap();
        let mut calls = [(); 4].map(|()| queue.claim());
        let polls = calls.each_mut().map(|call| Pin::new(call).poll(&mut Context::from_waker(Waker::noop())));
        let mut claims = Vec::from_iter(calls.into_iter().zip(polls).map(|(call, poll)| match poll {
            Poll::Ready(claim) => claim.unwrap(),
            Poll::Pending => call.wait_timeout(TIMEOUT).unwrap().unwrap(),
        }));
        let last = claim(&queue);
        let sibling = claims.extract_if(.., |claim| claim.lock().key() == last.lock().key()).next();
        claims.into_iter().for_each(|claim| finish(&store, &claim).unwrap());
        match sibling {
            Some(sibling) => return test(&store, queue, [sibling, last]),
            None => finish(&store, &last).unwrap(),
        }
    }
    panic!("no claims have shared a contender");
}

#[test]
fn a_task_changes_no_contender_and_the_last_claim_deletes_it() {
    with_two_claims(|store, queue, [first, second]| {
        finish(store, &first).unwrap();
        assert!(!first.lock().is_held() && first.lock().remaining().is_zero() && second.lock().is_held());
        assert!(matches!(finish(store, &first), Err(Error::LeaseLost { .. })));
        drop(first);

        queue.push(&7).wait().unwrap();
        let third = claim(&queue);
        assert!(third.lock().key() == second.lock().key() && third.lock().token() > second.lock().token());
        assert_eq!(queue.counts().unwrap().running, 2);

        drop(queue);
        for claim in [second, third] {
            finish(store, &claim).unwrap();
        }
        wait_until("only the directory of the tickets is left", || store.list("/q").unwrap().len() == 1);
    });
}

#[test]
fn cancelling_a_task_ends_only_its_claim() {
    with_two_claims(|store, queue, [cancelled, other]| {
        let mut lost = cancelled.lost();
        assert!(Pin::new(&mut lost).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let planned_earlier = store.txn().check_held(cancelled.lock()).set("/result", "late");
        assert!(queue.cancel(cancelled.id()).wait().unwrap());

        assert!(lost.wait_timeout(TIMEOUT).unwrap().is_some());
        assert!(matches!(planned_earlier.commit(), Err(Error::CompareFailed { .. })));
        let checked = store.transact(|txn| txn.check_held(cancelled.lock())).wait();
        assert!(matches!(checked, Err(Error::LeaseLost { .. })));
        finish(store, &other).unwrap();
    });
}

#[test]
fn all_claims_are_lost_with_their_contender() {
    with_two_claims(|store, queue, lost| {
        store.delete(lost[0].lock().key()).unwrap();
        for old in &lost {
            let new = claim(&queue);
            assert_eq!((new.id(), new.attempts()), (old.id(), 2));
            assert!(new.lock().token() > old.lock().token());
            assert!(matches!(finish(store, old), Err(Error::LeaseLost { .. })));
            finish(store, &new).unwrap();
        }
    });
}

#[test]
fn a_copy_of_an_ended_claim_does_not_strand_its_task() {
    with_two_claims(|store, queue, [running, released]| {
        let ticket = store.list("/q/order").unwrap().pop().unwrap();
        let id = released.id().to_owned();
        released.release().wait().unwrap();
        store.set(ticket.key(), ticket.value()).unwrap();

        assert_eq!(claim(&queue).id(), id);
        finish(store, &running).unwrap();
    });
}
