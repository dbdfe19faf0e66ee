//! Decision of a member that gets a question from an outsider: a member of another cluster that has it as a peer.
//!
//! The outsider stops, unless this member has stopped. So each reaction leaves at most one of the two serving, and the
//! decision is only which one. A member that has served gives way in one case: its cluster is lost, and the outsider's
//! data was restored or recovered afterwards. A missing leader alone does not show that, since an upgrade causes it, too.

/// State of the member that is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// It takes no part in its cluster any more.
    Stopped,
    /// It is an initial member without data.
    Empty,
    /// It has data, and waits for the first responses of its own peers.
    Starting,
    /// It has had no leader for longer than an election takes.
    Leaderless,
    Serving,
}

/// Knowledge of the asked member about itself and the outsider.
#[derive(Clone, Copy, Debug)]
pub(super) struct Standing {
    pub(super) phase: Phase,
    /// Whether the outsider's setting `peers` describes this member's cluster, or equals this member's setting.
    pub(super) has_same_peers: bool,
    /// Whether the outsider's data was restored or recovered after the last change of this member's data.
    pub(super) is_superseded: bool,
}

/// Reaction of the member that is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reaction {
    /// It changes nothing, and replies whether it has stopped.
    Stay,
    /// It changes nothing, and replies that it is not the member that the outsider means.
    Deny,
    /// It begins no cluster. Its probe may have found the outsider unreachable a moment ago.
    Rejoin,
    /// It stops, so that the outsider can serve.
    Stop,
}

impl Standing {
    pub(super) fn reaction(self) -> Reaction {
        match self.phase {
            Phase::Stopped => Reaction::Stay,
            // With any config: a leftover may have joined its cluster, and the outsider may have only `join`.
            Phase::Leaderless if self.is_superseded => Reaction::Stop,
            _ if !self.has_same_peers => Reaction::Deny,
            Phase::Empty => Reaction::Rejoin,
            Phase::Starting => Reaction::Stop,
            Phase::Leaderless | Phase::Serving => Reaction::Stay,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Reaction::{Deny, Rejoin, Stay, Stop};
    use super::*;

    #[test]
    fn each_standing_has_its_reaction() {
        // The columns, as `has_same_peers` and `is_superseded`.
        let outsiders = [(true, false), (true, true), (false, false), (false, true)];
        for (phase, expected) in [
            (Phase::Stopped, [Stay, Stay, Stay, Stay]),
            (Phase::Empty, [Rejoin, Rejoin, Deny, Deny]),
            (Phase::Starting, [Stop, Stop, Deny, Deny]),
            (Phase::Leaderless, [Stay, Stop, Deny, Stop]),
            (Phase::Serving, [Stay, Stay, Deny, Deny]),
        ] {
            let reactions = outsiders.map(|(has_same_peers, is_superseded)| {
                Standing { phase, has_same_peers, is_superseded }.reaction()
            });
            assert_eq!(reactions, expected, "{phase:?}");
        }
    }
}
