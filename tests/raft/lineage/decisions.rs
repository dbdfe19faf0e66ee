//! `decide` for each meeting of two members: all relations, phases and options, and whichever of them sends
//! the request.

use spinney::backup::RESTORE_INDEX_JUMP;
use spinney::cluster::{ClusterId, MemberId};
use spinney::internals::BootId;
use spinney::internals::entry::LogPosition;
use spinney::internals::lineage::{
    ConflictSighting, DataSummary, Decision, JoinConfig, KnownMember, Lineage, OwnState, Phase, Probe,
    ProbeSource, Profile, RunningTime, SplitBrain, StopKind, Target, WaitReason, decide,
};
use spinney::internals::raft::BootstrapResponse;
use spinney::{Index, Timestamp};

use super::mark;

/// The cluster that the option `peers` describes.
const CONFIGURED: ClusterId = ClusterId::new(7);

/// Data, and its true origin.
#[derive(Clone, Debug)]
struct Data {
    /// Data of different families has no common timeline.
    family: char,
    /// Within a family, the order of the restores.
    generation: u64,
    summary: DataSummary,
}

fn all_data() -> Vec<Data> {
    let created = |family, cluster, lineage, leader_time| {
        let second_term = mark(2, 5, leader_time);
        let mut summary = DataSummary {
            cluster,
            lineage,
            index: Index::new(9),
            term: second_term.id.term,
            applied: second_term.id,
            ..DataSummary::default()
        };
        summary.terms.push(mark(1, 1, 1));
        summary.terms.push(second_term);
        Data { family, generation: 0, summary }
    };
    let restored = |parent: &Data, generation: u64| {
        let cluster = ClusterId::new((100 - generation).into());
        let lineage = parent.summary.lineage.descendant(cluster, Timestamp::new(100 + generation));
        Data { generation, ..created(parent.family, cluster, lineage, 10) }
    };
    let stamped = |incarnation_id| {
        Lineage::with_incarnation(CONFIGURED, incarnation_id, Timestamp::new(incarnation_id))
    };
    let alone = |family, id| created(family, ClusterId::new(id), Lineage::of_cluster(ClusterId::new(id)), 10);

    let original = created('a', CONFIGURED, stamped(1), 10);
    let diverged = created('a', CONFIGURED, stamped(1), 11);
    let child = restored(&original, 1);
    let second_child = restored(&original, 2);
    let grandchild = restored(&child, 3);
    let after_wipe = created('b', CONFIGURED, stamped(2), 10);
    let restored_foreign = restored(&after_wipe, 4);
    vec![
        original,
        diverged,
        child,
        second_child,
        grandchild,
        after_wipe,
        restored_foreign,
        alone('c', 20),
        alone('d', 21),
    ]
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Options {
    /// The options name no other member.
    None,
    /// The option `peers` names the members of its cluster.
    Peers,
    /// The member is alone, although it has the option `peers`.
    UnusedPeers,
    /// The member is alone, although it has the option `join`.
    UnusedJoin,
}

#[derive(Debug)]
struct Member {
    data: Data,
    state: OwnState,
}

impl Member {
    fn new(id: u64, data: &Data, phase: Phase, options: Options) -> Self {
        let member = MemberId::new(id);
        let mut profile = Profile {
            member,
            boot: BootId::new(id),
            addresses: vec![format!("m{id}")],
            is_outside_options: matches!(options, Options::UnusedPeers | Options::UnusedJoin),
            phase,
            running_time: RunningTime(1_000),
            data: data.summary.clone(),
            members: [(member, KnownMember::default())].into(),
            ..Profile::default()
        };
        if matches!(options, Options::Peers | Options::UnusedPeers) {
            profile.configured = Some((CONFIGURED, member));
        }
        if phase == Phase::Empty {
            // A term says nothing about data.
            profile.data =
                DataSummary { cluster: data.summary.cluster, term: 99.into(), ..DataSummary::default() };
            profile.bootstrap = Some(BootstrapResponse::Position(LogPosition::default()));
        }
        // The other member has claimed to serve long ago already.
        let first_sightings =
            [1, 2].map(|id| ConflictSighting { boot: BootId::new(id), at: RunningTime(0) }).to_vec();
        Self {
            data: data.clone(),
            state: OwnState {
                profile,
                first_sightings,
                restored_index: Index::new(RESTORE_INDEX_JUMP),
                ..OwnState::default()
            },
        }
    }

    fn phase(&self) -> Phase {
        self.state.profile.phase
    }

    fn reply(&self, source: &ProbeSource) -> [Probe; 1] {
        [Probe { source: source.clone(), ..Probe::incoming(self.state.profile.clone()) }]
    }

    /// Returns why this member stops for `other`, if `other` keeps up its claim.
    fn stop_for(&self, other: &Self, source: &ProbeSource) -> Option<StopKind> {
        match decide(&self.state, &JoinConfig::default(), &other.reply(source)) {
            Decision::Stop(reason) => Some(reason.kind()),
            _ => None,
        }
    }

    fn supersedes(&self, other: &Self) -> bool {
        self.data.family == other.data.family && self.data.generation > other.data.generation
    }

    /// Whether the option `peers` of this member leads clients to `other`.
    fn describes(&self, other: &Self) -> bool {
        self.state.profile.configured.is_some()
            && (other.state.profile.configured.is_some() || matches!(other.data.family, 'a' | 'b'))
    }
}

fn all_members(id: u64, phases: &[Phase]) -> Vec<Member> {
    let mut members = Vec::new();
    for data in all_data() {
        let mut all_options = vec![Options::None, Options::Peers];
        if data.summary.cluster != CONFIGURED {
            all_options.extend([Options::UnusedPeers, Options::UnusedJoin]);
        }
        for options in all_options {
            members.extend(phases.iter().map(|phase| Member::new(id, &data, *phase, options)));
        }
    }
    members
}

const RUNNING: &[Phase] = &[Phase::Starting, Phase::Leaderless, Phase::Electing, Phase::Serving];

/// Checks each pair of members in these phases, with each way in which the first can have heard of the second.
fn for_all_meetings(own: &[Phase], theirs: &[Phase], holds: impl Fn(&Member, &Member, &ProbeSource) -> bool) {
    let configured =
        Target { is_configured: true, initial_member: Some(MemberId::new(2)), ..Target::at("m2") };
    let sources =
        [ProbeSource::Incoming, ProbeSource::Outgoing(Target::at("m2")), ProbeSource::Outgoing(configured)];
    let others = all_members(2, theirs);
    for one in &all_members(1, own) {
        for other in &others {
            for source in &sources {
                assert!(holds(one, other, source), "{one:?}\nmeets {other:?}\nby {source:?}");
            }
        }
    }
}

#[test]
fn an_empty_member_stops_no_member_with_data() {
    for_all_meetings(RUNNING, &[Phase::Empty], |one, empty, source| one.stop_for(empty, source).is_none());
}

#[test]
fn a_cluster_without_keys_gives_way_to_its_member_that_has_run_alone() {
    for_all_meetings(&[Phase::Empty], RUNNING, |empty, other, source| {
        let has_run_alone = other.state.profile.is_outside_options && other.data.generation == 0;
        let is_its_member = empty.data.summary.cluster == CONFIGURED && other.describes(empty);
        !has_run_alone || !is_its_member || empty.stop_for(other, source) == Some(StopKind::OtherCluster)
    });
}

#[test]
fn of_two_relatives_only_a_superseded_one_without_a_leader_stops() {
    for_all_meetings(RUNNING, &[RUNNING, &[Phase::Stopped]].concat(), |one, other, source| {
        let stop = one.stop_for(other, source);
        if one.supersedes(other) || one.data.summary == other.data.summary {
            return stop.is_none();
        }
        (stop == Some(StopKind::Superseded))
            == (other.supersedes(one)
                && other.phase() != Phase::Stopped
                && matches!(one.phase(), Phase::Starting | Phase::Leaderless))
    });
}

#[test]
fn two_members_never_stop_for_each_other() {
    for_all_meetings(RUNNING, RUNNING, |one, other, source| {
        one.stop_for(other, source).is_none() || other.stop_for(one, &ProbeSource::Incoming).is_none()
    });
}

#[test]
fn both_sides_of_a_split_brain_report_each_other() {
    for_all_meetings(&[Phase::Serving], &[Phase::Serving], |one, other, source| {
        let has_same_id = one.data.summary.cluster == other.data.summary.cluster;
        let is_one_store = has_same_id
            || one.data.family == other.data.family
            || one.describes(other)
            || other.describes(one);
        // Only members of one cluster greet each other. In any other meeting, one of the two has sent a
        // request.
        let reverse_source = match source {
            ProbeSource::Incoming if !has_same_id => ProbeSource::Outgoing(Target::at("m1")),
            _ => ProbeSource::Incoming,
        };
        let do_both_serve =
            one.stop_for(other, source).is_none() && other.stop_for(one, &reverse_source).is_none();
        let reports = |own: &Member, peer: &Member, source| {
            SplitBrain::find(&own.state.profile, &peer.reply(source)[0]).is_some()
        };
        let is_split = is_one_store && one.data.summary != other.data.summary;
        !do_both_serve || [reports(one, other, source), reports(other, one, &reverse_source)] == [is_split; 2]
    });
}

#[test]
fn a_member_continues_if_it_has_a_leader_or_has_heard_of_one() {
    for_all_meetings(RUNNING, &[RUNNING, &[Phase::Stopped]].concat(), |one, other, source| {
        let is_leader_reported = matches!(one.phase(), Phase::Starting | Phase::Leaderless);
        let one =
            Member { data: one.data.clone(), state: OwnState { is_leader_reported, ..one.state.clone() } };
        let has_run_alone = one.state.profile.is_outside_options && one.data.generation == 0;
        has_run_alone || one.stop_for(other, source).is_none()
    });
}

/// Other clusters number their members alike, and a stray copy without a leader must not keep a member out.
#[test]
fn a_member_whose_cluster_has_a_leader_yields_to_a_diverged_copy_only_if_that_copy_serves() {
    let data = all_data();
    let mut starting = Member::new(1, &data[0], Phase::Starting, Options::Peers);
    starting.state.profile.addresses.clear();
    starting.state.is_leader_reported = true;
    for other in all_members(1, &[RUNNING, &[Phase::Stopped]].concat()) {
        let is_same_log = other.data.summary == data[0].summary;
        let is_diverged_log = other.data.summary == data[1].summary;
        let must_yield = is_same_log && other.phase() != Phase::Stopped
            || is_diverged_log && matches!(other.phase(), Phase::Serving | Phase::Electing);
        let stop = starting.stop_for(&other, &ProbeSource::Outgoing(Target::at("m1")));
        assert_eq!(stop, must_yield.then_some(StopKind::RunsElsewhere), "{other:?}");

        // A copy with the same log is merely older, so it must not replace its original.
        let probes = other.reply(&ProbeSource::Outgoing(Target::at("m1")));
        if let Decision::Stop(reason) = decide(&starting.state, &JoinConfig::default(), &probes) {
            assert_eq!(reason.to_string().contains("stop the other process"), is_diverged_log, "{reason}");
        }
    }
}

#[test]
fn diverged_members_without_a_leader_wait_and_name_each_other() {
    let data = all_data();
    let [one, other] = [0, 1].map(|n| Member::new(n as u64 + 1, &data[n], Phase::Leaderless, Options::Peers));
    let decision = decide(&one.state, &JoinConfig::default(), &other.reply(&ProbeSource::Incoming));
    let Decision::Wait(reason) = decision else { panic!("{decision:?}") };
    assert!(reason.to_string().contains("has different data"), "{reason}");
}

#[test]
fn a_member_does_not_stop_on_the_word_of_a_peer() {
    let data = all_data();
    let mut peer = Member::new(2, &data[0], Phase::Stopped, Options::Peers);
    peer.state.profile.successor = Some(data[2].summary.lineage.clone());
    for &phase in RUNNING {
        assert_eq!(
            Member::new(1, &data[0], phase, Options::Peers).stop_for(&peer, &ProbeSource::Incoming),
            None
        );
    }
}

#[test]
fn only_the_first_start_of_a_restore_is_refused_beside_a_former_leader() {
    for_all_meetings(&[Phase::Starting], RUNNING, |one, other, source| {
        let is_refused = |is_unused_restore| {
            let state = OwnState { is_unused_restore, ..one.state.clone() };
            let one = Member { data: one.data.clone(), state };
            one.stop_for(other, source).is_some()
        };
        let has_leader = matches!(other.phase(), Phase::Serving | Phase::Electing);
        !one.supersedes(other) || (is_refused(true) == has_leader && !is_refused(false))
    });
}

#[test]
fn a_running_member_waits_until_a_running_rival_repeats_its_claim() {
    for_all_meetings(&[Phase::Leaderless, Phase::Serving], &[Phase::Serving], |one, other, source| {
        let state = OwnState { first_sightings: Vec::new(), ..one.state.clone() };
        let at_first = decide(&state, &JoinConfig::default(), &other.reply(source));
        !matches!(one.stop_for(other, source), Some(StopKind::Forked | StopKind::Superseded))
            || matches!(at_first, Decision::Wait(WaitReason::UnconfirmedConflict { .. }))
    });
}

#[test]
fn a_forgotten_member_joins_only_a_serving_member_with_its_data() {
    for_all_meetings(&[Phase::Leaderless], RUNNING, |one, other, source| {
        let state = OwnState { is_rejoining: true, ..one.state.clone() };
        let joins = matches!(decide(&state, &JoinConfig::default(), &other.reply(source)), Decision::Join(_));
        joins == (other.phase() == Phase::Serving && one.data.summary == other.data.summary)
    });
}

#[test]
fn an_empty_member_begins_no_cluster_beside_a_restored_one() {
    let mut empty = Member::new(1, &all_data()[0], Phase::Empty, Options::Peers).state;
    empty.is_bootstrapping = true;
    empty.profile.addresses.clear();
    for restored in all_members(2, RUNNING).iter().filter(|member| member.data.generation > 0) {
        for waits_for_peers in [false, true] {
            let config = JoinConfig { waits_for_peers, ..JoinConfig::default() };
            let is_right =
                match decide(&empty, &config, &restored.reply(&ProbeSource::Outgoing(Target::at("m2")))) {
                    Decision::Stop(reason) => !waits_for_peers && reason.kind() == StopKind::MustRejoin,
                    Decision::Join(addresses) => {
                        waits_for_peers && restored.phase() == Phase::Serving && addresses == ["m2"]
                    }
                    Decision::Wait(_) => waits_for_peers && restored.phase() != Phase::Serving,
                    Decision::Bootstrap(_) | Decision::Serve => false,
                };
            assert!(is_right, "{restored:?} with {config:?}");
        }
    }
}

#[test]
fn an_empty_member_does_not_choose_between_two_clusters() {
    let data = all_data();
    let mut empty = Member::new(1, &data[0], Phase::Empty, Options::Peers).state;
    empty.is_bootstrapping = true;
    empty.profile.addresses.clear();
    let replies = [2, 3].map(|n| {
        Member::new(n as u64, &data[n], Phase::Serving, Options::Peers).reply(&ProbeSource::Incoming)
    });

    let config = JoinConfig { waits_for_peers: true, ..JoinConfig::default() };
    assert!(matches!(decide(&empty, &config, &replies[0]), Decision::Join(_)));
    assert!(matches!(decide(&empty, &config, &replies.concat()), Decision::Wait(_)));
}
