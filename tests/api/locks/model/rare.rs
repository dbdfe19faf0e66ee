//! Interleavings that random runs hardly ever reach.

use spinney::Key;
use spinney::internals::ledger::{Input, LeaseId, LeaseKind, Target};
use spinney::locks::Loss;

use super::store::Interference;
use super::{TIME_STEP, TTLS, World, key_of};

fn world_with(kind: LeaseKind) -> (World, LeaseId, Key) {
    let mut world = World::new(0, false);
    world.is_stormy = true;
    let id = world.open_empty(kind, TTLS[0]);
    (world, id, key_of(id, 0))
}

impl World {
    fn put_with_unknown_outcome(&mut self, id: LeaseId, key: &Key) {
        self.start_put(id, Target::Key(key.clone()), "up".to_owned());
        self.store.time_out(true);
        self.respond();
    }

    fn check_lease(&mut self, id: LeaseId) {
        self.store.catch_up_fully();
        self.step(Input::Check(id));
    }
}

#[test]
fn a_put_is_retried_if_a_missing_key_has_come_and_gone() {
    let (mut world, id, key) = world_with(LeaseKind::Registration);
    world.start_put(id, Target::Key(key.clone()), "first".to_owned());
    world.pass_calmly(TTLS[0]);
    world.store.interfere(&key, Interference::Delete, TTLS[0]);
    world.check_lease(id);

    world.start_put(id, Target::Key(key.clone()), "second".to_owned());
    world.store.interfere(&key, Interference::Replace, TTLS[0]);
    world.apply();
    world.store.interfere(&key, Interference::Delete, TTLS[0]);
    world.check_lease(id);

    world.pass_calmly(TIME_STEP);
    assert_eq!(world.store.get(&key).unwrap().value(), b"second");
}

#[test]
fn a_put_does_not_adopt_the_node_of_an_overdue_one_with_the_same_value() {
    let (mut world, id, key) = world_with(LeaseKind::Keys);
    for _ in 0..2 {
        world.put_with_unknown_outcome(id, &key);
        world.pass(TTLS[0] / 2, false);
    }
    for _ in 0..2 {
        world.apply();
        world.check_lease(id);
    }
    assert_eq!(
        world.ledger.status(id, world.clocks).loss,
        Some(Loss::Expired),
        "nobody has replaced the key"
    );
}

#[test]
fn a_put_recognizes_its_node_after_it_has_adopted_the_node_of_a_forgotten_put() {
    for kind in [LeaseKind::Registration, LeaseKind::Keys] {
        let (mut world, id, key) = world_with(kind);
        world.put_with_unknown_outcome(id, &key);
        world.pass(TTLS[0], false);
        world.check_lease(id);
        world.put_with_unknown_outcome(id, &key);
        for _ in 0..2 {
            world.apply();
            world.check_lease(id);
        }
        assert_eq!(world.ledger.status(id, world.clocks).loss, None, "nobody has replaced the key");

        let created = world.store.get(&key).unwrap().created();
        world.pass_calmly(2 * TTLS[0]);
        assert_eq!(world.store.get(&key).unwrap().created(), created);
    }
}

#[test]
fn a_put_that_has_found_its_node_adopts_no_copy_of_another_client() {
    let (mut world, id, key) = world_with(LeaseKind::Registration);
    world.put_with_unknown_outcome(id, &key);
    world.apply();
    world.check_lease(id);

    world.store.interfere(&key, Interference::Copy, TTLS[0]);
    world.check_lease(id);
    assert!(matches!(world.ledger.status(id, world.clocks).loss, Some(Loss::Deleted { .. })));
}

#[test]
fn the_release_of_a_failed_registration_spares_the_next_attempt() {
    let (mut world, failed, key) = world_with(LeaseKind::Registration);
    world.put_with_unknown_outcome(failed, &key);
    world.leases.remove(&failed);
    world.step(Input::Forget(failed));
    world.store.time_out(false);
    world.respond();

    let next = world.open_empty(LeaseKind::Registration, TTLS[0]);
    world.start_put(next, Target::Key(key.clone()), "up".to_owned());
    world.pass_calmly(TIME_STEP);
    assert!(world.store.get(&key).is_some());
}
