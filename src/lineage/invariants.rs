//! Checks each decision against the [invariants](super#invariants), in builds with debug assertions.

use super::decide::{Decision, OwnState};
use super::phase::Phase;
use super::probe::Probe;
use super::stop_reason::StopKind;

pub(super) fn check_decision(own: &OwnState, probes: &[Probe], decision: &Decision) {
    match decision {
        Decision::Bootstrap(_) => {
            debug_assert!(own.is_bootstrapping, "a member with data forms a new cluster")
        }
        Decision::Join(_) => {
            debug_assert!(own.is_bootstrapping || own.is_rejoining, "a member gives up the id that it has");
        }
        Decision::Serve => {
            debug_assert!(!own.is_bootstrapping, "a member that may have lost its disk serves")
        }
        Decision::Wait(_) => {}
        Decision::Stop(reason) if own.is_bootstrapping => {
            debug_assert_eq!(reason.kind(), StopKind::MustRejoin)
        }
        Decision::Stop(reason) => {
            debug_assert!(
                probes.iter().filter_map(Probe::profile).any(|peer| peer.phase != Phase::Empty),
                "a member stops although no peer has data: {reason}"
            );
            let is_serving = own.profile.phase.has_leader() && own.profile.is_listening();
            debug_assert!(
                !is_serving || own.profile.is_unjoined_standalone() || reason.kind() == StopKind::LostData,
                "a member whose cluster has a leader stops: {reason}"
            );
        }
    }
}
