//! Steps between `Hello` and `Welcome`: the linearizable read, the fence, and the choice between resuming and an image.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::login::Login;
use super::requests::confirm;
use super::rights;
use crate::base::model::ids::{ClusterId, Index, millis};
use crate::engine::mirror::protocol::{
    FRAME_BYTES_MAX, Fence, Hello, NAME_BYTES_MAX, Position, Stamp, Welcome,
};
use crate::error::Error;
use crate::http::context::ApiContext;
use crate::http::v2::members::Membership;
use crate::state::tree::{Command, Put, PutMode, Value};
use crate::store::Store;

/// Maximum time that a mirror can let a member wait for a leader.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Maximum TTL of a fence. A mirror that asks for more gets none, and waits for its deadlines.
const FENCE_TTL_MAX: Duration = Duration::from_secs(600);

/// Time by which a fence outlasts the requested end. It covers the error of a member's log time.
const FENCE_MARGIN: Duration = Duration::from_secs(5);

/// Space in a frame for the fields of a request besides its keys and values.
const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;

/// First content of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// The changes after this index.
    Resume(Index),
    Image,
    /// None: the mirror would go back, or to a cluster that no leader has confirmed.
    Nothing,
}

/// State of the member, as far as it decides the start of one mirror.
#[derive(Clone, Copy, Debug)]
struct Member {
    cluster: ClusterId,
    index: Index,
    /// Whether a linearizable read has confirmed the index.
    is_confirmed: bool,
    /// Newest change of the history up to the index of the mirror.
    newest: Option<Stamp>,
}

/// Prepares the member for a mirror.
///
/// # Errors
///
/// [`Error::Unauthorized`], or [`Error::InvalidRequest`] for a name that is too long.
pub(super) async fn greet(
    context: &ApiContext,
    login: &mut Login,
    hello: &Hello,
) -> Result<(Welcome, Start), Error> {
    if hello.name.len() > NAME_BYTES_MAX {
        return Err(Error::InvalidRequest { reason: "the name of the mirror is too long" });
    }
    let store = context.store();
    let deadline = Instant::now() + Duration::from_millis(hello.timeout_ms).min(WAIT_MAX);
    let is_confirmed = matches!(timeout_at(deadline, confirm(store)).await, Ok(Ok(())));
    if login.is_stale(store.index()) {
        login.renew(context).await?;
    }
    rights::check_prefixes(login.rights(), &hello.prefixes)?;

    let history = store.newest_until(hello.position.unwrap_or_default().index);
    let newest = history.changes.first().map(|change| Stamp::from(&**change));
    let member = Member { cluster: store.identity().cluster, index: history.last, is_confirmed, newest };
    let start = choose_start(hello.position, member);
    let is_fenced = match hello.fence {
        Some(fence) if is_confirmed && start != Start::Nothing && login.rights().may_write() => {
            timeout_at(deadline, create_fence(store, fence)).await.unwrap_or(false)
        }
        _ => false,
    };
    Ok((welcome(context, member, is_fenced), start))
}

/// Decides how a mirror at `position` gets the state of the member.
///
/// A cluster that was wiped has the same id, and reaches the same indexes again. But its changes have other times.
fn choose_start(position: Option<Position>, member: Member) -> Start {
    let Some(Position { cluster, index, newest }) = position else { return Start::Image };
    if index > member.index || (cluster != member.cluster && !member.is_confirmed) {
        Start::Nothing
    } else if cluster == member.cluster && newest.is_some() && newest == member.newest {
        Start::Resume(index)
    } else {
        Start::Image
    }
}

/// Creates the key of a fence. Returns whether this member has applied it.
async fn create_fence(store: &Store, fence: Fence) -> bool {
    let ttl = fence.until.since(store.now());
    if ttl > FENCE_TTL_MAX {
        return false;
    }
    let (key, value) = (fence.connection.fence_key(), Value::default());
    let ttl_ms = Some(millis(ttl + FENCE_MARGIN));
    let put = Put { key, mode: PutMode::Set, value, ttl_ms, dir: false, refresh: false };
    store.engine().submit::<()>(Command::Put(put)).await.is_ok()
}

fn welcome(context: &ApiContext, member: Member, is_fenced: bool) -> Welcome {
    let (store, members) = (context.store(), Membership::of(context).members);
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

    /// Time of each change of a cluster, from index 1 on. `None` stands for a renewal.
    type Log = Vec<Option<u64>>;

    /// Returns the changes up to `index`, which determine the content.
    fn content(log: &[Option<u64>], index: usize) -> Vec<Stamp> {
        let stamp = |(index, time): (u64, &Option<u64>)| {
            Some(Stamp { index: Index::new(index), time: Timestamp::new((*time)?) })
        };
        (1..).zip(&log[..index.min(log.len())]).filter_map(stamp).collect()
    }

    /// Returns the newest change up to `index` in a history of `length` changes.
    fn newest(log: &[Option<u64>], index: usize, length: usize) -> Option<Stamp> {
        let mut history = content(log, log.len()).into_iter().rev().take(length);
        history.find(|stamp| stamp.index.get() <= index as u64)
    }

    fn log(time: u64) -> impl Strategy<Value = Log> {
        prop::collection::vec(prop::option::of(Just(time)), 0..5)
    }

    proptest! {
        /// The logs of mirror and member have a common start, and may go different ways after it.
        #[test]
        fn a_mirror_resumes_only_with_the_content_of_the_member(
            (common, of_mirror, of_member) in (log(1), log(2), log(3)),
            length in 0_usize..8,
            is_same_cluster: bool,
            is_confirmed: bool,
        ) {
            let (ours, theirs) = ([&common[..], &of_mirror].concat(), [&common[..], &of_member].concat());
            let (at, cluster) = (ours.len(), ClusterId::new(1));
            let position = Position { cluster, index: Index::new(at as u64), newest: newest(&ours, at, length) };
            let member = Member {
                cluster: if is_same_cluster { cluster } else { ClusterId::new(2) },
                index: Index::new(theirs.len() as u64),
                is_confirmed,
                newest: newest(&theirs, at, length),
            };
            let is_same_content = is_same_cluster && content(&ours, at) == content(&theirs, at);
            match choose_start(Some(position), member) {
                Start::Resume(index) => prop_assert!(index == position.index && at <= theirs.len() && is_same_content),
                Start::Image => {
                    prop_assert!(at <= theirs.len() && (is_same_cluster || is_confirmed));
                    prop_assert!(!is_same_content || member.newest.is_none(), "the image is not needed");
                }
                Start::Nothing => prop_assert!(at > theirs.len() || !(is_same_cluster || is_confirmed)),
            }
            prop_assert_eq!(choose_start(None, member), Start::Image);
        }
    }
}
