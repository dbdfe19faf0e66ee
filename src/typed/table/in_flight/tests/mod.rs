//! Tests of the order of inserts and removals.

mod model;

use std::task::{Poll, Waker};

use super::{Shape, WriteOutcome, WritesInFlight};
use crate::base::model::key::Key;

#[test]
fn a_removal_reports_the_entry_of_an_insert_that_it_has_superseded() {
    let key = &Key::from_canonical("/table/entry");
    let mut writes = WritesInFlight::default();
    let insert = writes.start(key, Shape::Directory).number;
    let removal = writes.start(key, Shape::Missing).number;

    writes.complete(key, insert, WriteOutcome::WrongShape(Shape::Missing)).wake();
    assert!(writes.poll(key, insert, Waker::noop()).is_pending());
    writes.complete(key, removal, WriteOutcome::Applied { has_existed: false }).wake();
    assert!(matches!(writes.poll(key, insert, Waker::noop()), Poll::Ready(WriteOutcome::Applied { .. })));
    assert!(matches!(
        writes.poll(key, removal, Waker::noop()),
        Poll::Ready(WriteOutcome::Applied { has_existed: true })
    ));
}

#[test]
fn an_insert_is_superseded_even_if_the_later_result_arrives_first() {
    let key = &Key::from_canonical("/table/entry");
    let mut writes = WritesInFlight::default();
    let insert = writes.start(key, Shape::File).number;
    let removal = writes.start(key, Shape::Missing).number;

    writes.complete(key, removal, WriteOutcome::Applied { has_existed: true }).wake();
    writes.end(key, removal).wake();
    writes.complete(key, insert, WriteOutcome::WrongShape(Shape::Directory)).wake();
    assert!(matches!(writes.poll(key, insert, Waker::noop()), Poll::Ready(WriteOutcome::Applied { .. })));
}
