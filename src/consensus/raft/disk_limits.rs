//! All thresholds at which a member reacts to its slow disk, named by their effects.

/// How long a disk may take before each reaction, in ticks of 10 ms. The comments give the defaults.
///
/// Most limits follow from [`RaftConfig::stall_ticks`](super::RaftConfig::stall_ticks), and so rise with an
/// `election_timeout` above 1.75 s. The owner of the core applies those for reports, batches and clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskLimits {
    /// With fsyncs of 0.1 s, the disk is reported as slow, and is taken for the cause if the member lags.
    pub(crate) report_slow: u32,
    /// An fsync that has run for 1 s, which is longer than an election takes, is reported as a stall.
    pub(crate) report_stall: u32,
    /// With fsyncs of 0.5 s, writes no longer wait to form batches. A write that waits for its batch and for a new
    /// log segment needs about seven fsyncs, and could time out.
    pub(crate) stop_batching: u32,
    /// With fsyncs of 1.75 s, an election is quicker than a new log segment. So the log counts as full while writes
    /// wait for a segment, and another member takes the lead.
    pub(crate) prefer_election: u32,
    /// The same holds from 0.5 s for a leader whose followers commit without it, because their disks are faster.
    pub(crate) prefer_election_if_outpaced: u32,
    /// With fsyncs of 1.75 s, the disk is named as the reason why a write has timed out.
    pub(crate) blame_for_timeout: u32,
    /// If the log is not durable after 3.5 s, the member is unhealthy and does not campaign. That allows two fsyncs
    /// of 1.5 s each.
    pub(crate) become_unhealthy: u32,
    /// An append that queues behind the fsync in progress gets 4.7 s, which is just before its write times out.
    pub(crate) become_unhealthy_if_queued: u32,
    /// An unhealthy member sheds its clients once it has lagged for 1 s. A shorter lag does not count, because disks
    /// that have stalled together recover moments apart.
    pub(crate) shed_if_unhealthy: u32,
    /// A member with a slow disk sheds its clients once it has lagged for 4.5 s. Catching up can take a segment, a
    /// snapshot and several fsyncs, none of which stalls by itself.
    pub(crate) shed_if_slow: u32,
    /// Shedding ends after 5 s without a sign of a leader, because local reads must work without a quorum. That
    /// leaves time to replace a stalled leader.
    pub(crate) stop_shedding_without_leader: u32,
}

impl DiskLimits {
    pub(crate) const fn new(stall_ticks: u32) -> Self {
        Self {
            report_slow: 10,
            report_stall: 100,
            stop_batching: stall_ticks / 7,
            prefer_election: stall_ticks / 2,
            prefer_election_if_outpaced: stall_ticks / 7,
            blame_for_timeout: stall_ticks / 2,
            become_unhealthy: stall_ticks,
            become_unhealthy_if_queued: stall_ticks.saturating_add(stall_ticks / 3),
            shed_if_unhealthy: 100,
            shed_if_slow: stall_ticks.saturating_add(100),
            stop_shedding_without_leader: stall_ticks.saturating_add(150),
        }
    }
}

impl Default for DiskLimits {
    fn default() -> Self {
        Self::new(super::RaftConfig::default().stall_ticks)
    }
}
