//! Replication statistics in the JSON of `/v2/stats/self` and `/v2/stats/leader`.
//!
//! As in etcd, latencies are in milliseconds and cover the time since the server started. Spinney measures
//! until the log entries are durable on the follower, whereas etcd stops when they are handed to a
//! connection.

use crate::base::model::ids::MemberId;
use crate::store::Store;

/// Statistics of the messages between this member and its peers. Empty for a store without a cluster.
#[derive(Default)]
pub(crate) struct ClusterStats {
    #[cfg(feature = "cluster")]
    traffic: crate::traffic::Traffic,
}

#[cfg(feature = "cluster")]
impl ClusterStats {
    pub(crate) fn of(store: &Store) -> Self {
        store.cluster().map_or_else(Self::default, |cluster| Self { traffic: cluster.traffic() })
    }

    /// Writes the counts and rates of received and sent Raft append messages, as fields of a JSON object. As
    /// in etcd, a rate of 0 is omitted.
    pub(crate) fn write_messages(&self, out: &mut Vec<u8>) {
        let crate::traffic::Traffic { received, sent, .. } = &self.traffic;
        for (messages, name, comma) in [(received, "recv", ""), (sent, "send", ",")] {
            let count = messages.messages;
            out.extend_from_slice(format!("{comma}\"{name}AppendRequestCnt\":{count}").as_bytes());
            let rates =
                [("PkgRate", messages.messages_per_second), ("BandwidthRate", messages.bytes_per_second)];
            for (suffix, rate) in rates.into_iter().filter(|(_, rate)| *rate > 0.0) {
                out.extend_from_slice(format!(",\"{name}{suffix}\":{rate}").as_bytes());
            }
        }
    }

    /// Returns the latency and the message counts of a follower as a JSON object.
    pub(crate) fn follower(&self, member: MemberId) -> String {
        let follower = self.traffic.followers.get(&member).copied().unwrap_or_default();
        let crate::traffic::Latency { current, average, standard_deviation, minimum, maximum, .. } =
            follower.latency;
        let [current, average, deviation, minimum, maximum] =
            [current, average, standard_deviation, minimum, maximum].map(|time| time.as_secs_f64() * 1e3);
        format!(
            "{{\"latency\":{{\"current\":{current},\"average\":{average},\"standardDeviation\":{deviation},\
             \"minimum\":{minimum},\"maximum\":{maximum}}},\"counts\":{{\"fail\":{},\"success\":{}}}}}",
            follower.failed, follower.acknowledged
        )
    }
}

#[cfg(not(feature = "cluster"))]
#[allow(clippy::unused_self, reason = "the same signatures as with the feature `cluster`")]
impl ClusterStats {
    pub(crate) fn of(_: &Store) -> Self {
        Self::default()
    }

    pub(crate) fn write_messages(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"\"recvAppendRequestCnt\":0,\"sendAppendRequestCnt\":0");
    }

    pub(crate) fn follower(&self, _: MemberId) -> String {
        String::from("{}")
    }
}
