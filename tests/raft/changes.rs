//! The responses to membership changes.

use spinney::cluster::{LogIndex, MemberId};
use spinney::internals::raft::{Change, LeaderError, LeaderResponse, Request};
use spinney::internals::replica::{CallerResponse, ReplicaInput};

use crate::replicas::{FIRST, Replicas, contact, three_voters};

fn request_add(replicas: &mut Replicas, member: MemberId, name: &str, expected: Option<LogIndex>) -> u64 {
    let token = replicas.token();
    let request = Request::Change { changes: vec![Change::Add(contact(name))], expected };
    replicas.step(member, ReplicaInput::LeaderRequest { token, request });
    token
}

fn response(
    replicas: &Replicas,
    member: MemberId,
    token: u64,
) -> Option<Result<LeaderResponse, LeaderError>> {
    match replicas.members[&member].responses.get(&token)? {
        CallerResponse::FromLeader(result) => Some(result.clone()),
        other => panic!("{other:?}"),
    }
}

/// Delivers all messages, except those of `absent` members.
fn deliver_without(replicas: &mut Replicas, absent: &[MemberId]) {
    replicas.deliver_except(|envelope| absent.contains(&envelope.to) || absent.contains(&envelope.from));
}

#[test]
fn a_change_whose_entry_is_replaced_does_not_succeed() {
    let (mut replicas, [second, _]) = three_voters();
    replicas.write(FIRST, 1);
    let lost = request_add(&mut replicas, FIRST, "left", None);
    let index = replicas.member(FIRST).replica.raft().membership_index();
    replicas.pass_without_network(100);
    assert_eq!(response(&replicas, FIRST, lost), None);

    // The next leader adds another server at the same index, and so with the same id.
    replicas.step(second, ReplicaInput::Campaign);
    deliver_without(&mut replicas, &[FIRST]);
    let made = request_add(&mut replicas, second, "right", None);
    replicas.pass(100);

    let Some(Ok(LeaderResponse::Change { entry, .. })) = response(&replicas, second, made) else { panic!() };
    assert_eq!(entry.index, index);
    assert_eq!(response(&replicas, FIRST, lost), Some(Err(LeaderError::Unanswered)));
}

#[test]
fn a_change_is_outdated_only_if_its_sender_has_missed_another_one() {
    let (mut replicas, [second, _]) = three_voters();
    let changed_at = replicas.member(FIRST).replica.raft().membership_index();
    replicas.write(FIRST, 3);
    replicas.pass(10);
    replicas.save(second);
    replicas.reopen(second);
    replicas.pass(20);
    let snapshot = replicas.member(second).replica.raft().membership_index();
    assert!(snapshot > changed_at);

    let accepted = request_add(&mut replicas, second, "new", Some(snapshot));
    replicas.pass(10);
    assert!(matches!(response(&replicas, second, accepted), Some(Ok(_))));

    let refused = request_add(&mut replicas, second, "newer", Some(snapshot));
    replicas.pass(10);
    assert_eq!(response(&replicas, second, refused), Some(Err(LeaderError::Outdated)));
}
