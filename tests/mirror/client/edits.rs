//! Edits through a mirror: it is their author, and gets them from its member.

use spinney::{Author, Error, Store};

use super::{Member, text};
use crate::support::{edited, wait_until};

#[test]
fn a_new_mirror_reaches_back_as_far_as_its_member() {
    let member = Member::of("n1", Store::builder().history(1).open().unwrap());
    let empty = member.store.set("/other", 1).unwrap().index();
    let good = member.store.set("/app/db/port", 80).unwrap().index();
    member.store.remove("/app/db").recursive().send().unwrap();
    member.store.set("/app/name", "a").unwrap();
    let mirror = member.connector().mirror("/app").name("web-7").connect().unwrap();

    assert_eq!(edited(&mirror, "/app"), edited(&member.store, "/app"));
    assert_eq!(edited(&mirror, "/app").len(), 3);
    assert_eq!(mirror.get_at("/app/db/port", good).unwrap().unwrap().text(), Some("80"));
    assert_eq!(mirror.get_at("/app", empty).unwrap(), None);
    mirror.txn().set("/app/name", "b").note("rename").commit().unwrap();
    mirror.revert_with_note("/app", good, "back").wait().unwrap();
    assert_eq!(text(&mirror, "/app/db/port").as_deref(), Some("80"));

    let edits = mirror.edits("/app").wait().unwrap();
    assert_eq!(edits, member.store.edits("/app").wait().unwrap());
    let attributions: Vec<_> =
        edits[3..].iter().map(|edit| (edit.author.clone(), edit.note.as_deref())).collect();
    let author = Some(Author::Mirror("web-7".to_owned()));
    assert_eq!(attributions, [(author.clone(), Some("rename")), (author, Some("back"))]);

    // Without its member, a mirror responds from its own history.
    drop(member);
    wait_until("the mirror has noticed", || {
        matches!(mirror.get_at("/app", empty), Err(Error::HistoryGone { .. }))
    });
}
