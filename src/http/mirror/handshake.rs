//! The handshake: what a member does between receiving a mirror's `Hello` and responding with `Welcome`.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::authorization;
use super::login::MirrorLogin;
use crate::base::model::ids::{ClusterId, Index, millis};
use crate::engine::mirror::protocol::{
    ChangeId, FRAME_BYTES_MAX, Fence, Hello, NAME_BYTES_MAX, Position, Welcome,
};
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::v2::members::MembersAndLeader;
use crate::state::tree::{Command, PutCommand, Value};
use crate::store::Store;

/// Upper limit on how long a handshake waits for a leader, whatever timeout the mirror requests.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Maximum TTL of a fence, the key that blocks late writes from a mirror's previous connection. If a mirror
/// requests a longer TTL, no fence is created, and the mirror has to wait until those writes have timed out.
const FENCE_TTL_MAX: Duration = Duration::from_secs(600);

/// A fence key lives this much longer than the mirror requested, because this member's estimate of the
/// cluster's clock may be inaccurate.
const FENCE_MARGIN: Duration = Duration::from_secs(5);

/// Space in a frame for the fields of a request besides its keys and values.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;

/// How a mirror that has just connected is brought up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitialSync {
    /// The mirror keeps its data, and receives the changes after this index.
    Resume(Index),
    /// The mirror receives a full copy of its prefixes.
    Image,
    /// The member sends no data. Either the mirror is ahead of it, or the mirror comes from another cluster
    /// and no leader has confirmed this member's state.
    Nothing,
}

/// The facts about this member that decide whether a mirror can resume or needs a full copy.
#[derive(Clone, Copy, Debug)]
struct MemberProgress {
    cluster: ClusterId,
    index: Index,
    /// Whether a linearizable read has confirmed the index.
    is_confirmed: bool,
    /// Index and time of the newest change in the member's history at or before the mirror's index.
    newest: Option<ChangeId>,
}

/// Handles a mirror's `Hello`. Returns the `Welcome` to send, and how to bring the mirror up to date.
///
/// # Errors
///
/// [`Error::Unauthorized`], or [`Error::InvalidRequest`] for a name that is too long.
pub(super) async fn handle_hello(
    context: &ApiContext,
    login: &mut MirrorLogin,
    hello: &Hello,
) -> Result<(Welcome, InitialSync), Error> {
    if hello.name.len() > NAME_BYTES_MAX {
        return Err(Error::InvalidRequest { reason: "the name of the mirror is too long" });
    }

    // Catch up with the leader first, so that the checks below see current users and data.
    let store = context.store();
    let deadline = Instant::now() + Duration::from_millis(hello.timeout_ms).min(WAIT_MAX);
    let is_confirmed = matches!(timeout_at(deadline, store.catch_up_with_leader()).await, Ok(Ok(())));
    if login.is_stale(store) {
        login.renew(context).await?;
    }
    authorization::check_prefixes(login.permissions(), &hello.prefixes)?;

    let history = store.newest_until(hello.position.unwrap_or_default().index);
    let newest = history.changes.first().map(|change| ChangeId::from(&**change));
    let member =
        MemberProgress { cluster: store.identity().cluster, index: history.last, is_confirmed, newest };
    let start = choose_start(hello.position, member);

    // If the mirror's previous connection broke with writes in flight, the mirror requests a fence to block
    // them.
    let is_fenced = match hello.fence {
        Some(fence)
            if is_confirmed
                && start != InitialSync::Nothing
                && login.permissions().check_writer().is_ok() =>
        {
            timeout_at(deadline, create_fence(store, fence)).await.unwrap_or(false)
        }
        _ => false,
    };
    Ok((welcome(context, member, is_fenced), start))
}

/// Decides how a mirror at `position` gets the state of the member.
///
/// The cluster id and the index are not enough to resume, because a cluster that was wiped keeps its id and
/// reaches the same indexes again. Its changes happen at different times, though, so the time of the newest
/// change must match too.
fn choose_start(position: Option<Position>, member: MemberProgress) -> InitialSync {
    let Some(Position { cluster, index, newest }) = position else { return InitialSync::Image };
    if index > member.index || (cluster != member.cluster && !member.is_confirmed) {
        InitialSync::Nothing
    } else if cluster == member.cluster && newest.is_some() && newest == member.newest {
        InitialSync::Resume(index)
    } else {
        InitialSync::Image
    }
}

/// Creates the fence key that blocks late writes from a mirror's previous connection. Returns true once this
/// member has applied the write, and false if the write fails or the requested TTL is too long.
async fn create_fence(store: &Store, fence: Fence) -> bool {
    let ttl = fence.until.since(store.now());
    if ttl > FENCE_TTL_MAX {
        return false;
    }

    let key = fence.connection.fence_key();
    let ttl_ms = Some(millis(ttl + FENCE_MARGIN));
    let put = PutCommand { ttl_ms, ..PutCommand::set(key, Value::default()) };
    store.engine().submit::<()>(Command::Put(put)).await.is_ok()
}

fn welcome(context: &ApiContext, member: MemberProgress, is_fenced: bool) -> Welcome {
    let store = context.store();
    let members = MembersAndLeader::of(context).members;
    let frame_bytes_max =
        (store.engine().config().record_bytes_max() + REQUEST_OVERHEAD_BYTES).min(FRAME_BYTES_MAX);
    Welcome {
        cluster: member.cluster,
        member: context.info().name.clone(),
        index: member.index,
        has_leader: member.is_confirmed,
        is_fenced,
        client_urls: members.into_iter().flat_map(|member| member.client_urls).collect(),
        frame_bytes_max: u32::try_from(frame_bytes_max).expect("the length of a frame has 32 bits"),
        election_timeout_ms: millis(store.election_timeout()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::model::ids::Timestamp;

    /// The time of each change in a cluster, from index 1 on. `None` stands for a TTL renewal, which uses up
    /// an index but does not appear in the history.
    type Log = Vec<Option<u64>>;

    /// Returns the changes up to `index`, which determine the content.
    fn content(log: &[Option<u64>], index: usize) -> Vec<ChangeId> {
        let id = |(index, time): (u64, &Option<u64>)| {
            Some(ChangeId { index: Index::new(index), time: Timestamp::new((*time)?) })
        };
        (1..).zip(&log[..index.min(log.len())]).filter_map(id).collect()
    }

    /// Returns the newest change up to `index` in a history of `length` changes.
    fn newest(log: &[Option<u64>], index: usize, length: usize) -> Option<ChangeId> {
        let mut history = content(log, log.len()).into_iter().rev().take(length);
        history.find(|id| id.index.get() <= index as u64)
    }

    fn log(time: u64) -> impl Strategy<Value = Log> {
        prop::collection::vec(prop::option::of(Just(time)), 0..5)
    }

    proptest! {
        /// The logs of the mirror and the member share a prefix, and may diverge after it.
        #[test]
        fn a_mirror_resumes_only_with_the_content_of_the_member(
            (common, of_mirror, of_member) in (log(1), log(2), log(3)),
            length in 0_usize..8,
            is_same_cluster: bool,
            is_confirmed: bool,
        ) {
            let ours = [&common[..], &of_mirror].concat();
            let theirs = [&common[..], &of_member].concat();
            let at = ours.len();
            let cluster = ClusterId::new(1);
            let position = Position { cluster, index: Index::new(at as u64), newest: newest(&ours, at, length) };
            let member = MemberProgress {
                cluster: if is_same_cluster { cluster } else { ClusterId::new(2) },
                index: Index::new(theirs.len() as u64),
                is_confirmed,
                newest: newest(&theirs, at, length),
            };
            let is_same_content = is_same_cluster && content(&ours, at) == content(&theirs, at);
            match choose_start(Some(position), member) {
                InitialSync::Resume(index) => prop_assert!(index == position.index && at <= theirs.len() && is_same_content),
                InitialSync::Image => {
                    prop_assert!(at <= theirs.len() && (is_same_cluster || is_confirmed));
                    prop_assert!(!is_same_content || member.newest.is_none(), "the image is not needed");
                }
                InitialSync::Nothing => prop_assert!(at > theirs.len() || !(is_same_cluster || is_confirmed)),
            }
            prop_assert_eq!(choose_start(None, member), InitialSync::Image);
        }
    }
}
