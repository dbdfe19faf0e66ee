//! The calls that a mirror cannot answer from its own copy, and therefore sends to its member.
//!
//! Each method sends one kind of [`Ask`] and unpacks the [`Reply`], so that callers need to know neither.
//! `src/engine/mirror/mod.rs` lists the steps for adding a call.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use super::{LONG_WAIT, MirrorEngine, ReplyTarget};
use crate::base::model::edit::Edit;
use crate::base::model::event::Change;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_fallback::{FallbackPlan, FallbackQuestion, SavedState};
use crate::base::node::Node;
use crate::engine::mirror::protocol::{Ask, MemberState, Reply};
use crate::engine::result::responder::Responder;
use crate::error::Error;

impl MirrorEngine {
    /// Asks for the current node at `key`. The request is queued at once, before the future is polled.
    pub(crate) fn node(&self, key: Key) -> impl Future<Output = Result<Node, Error>> + Send + use<> {
        let reply = self.ask(Ask::Node(key));
        async move {
            match reply.await? {
                Reply::Node(node) => Ok(node),
                _ => wrong_reply(),
            }
        }
    }

    /// Asks for the node at `key` as it was after the change `index`. Returns `None` if it did not exist then.
    pub(crate) async fn node_at(&self, key: Key, index: Index) -> Result<Option<Node>, Error> {
        self.ask(Ask::NodeAt(key, index)).await.map(optional_node)
    }

    /// Asks for the edits at and below `key`, oldest first.
    pub(crate) async fn edits(&self, key: Key) -> Result<Vec<Edit>, Error> {
        match self.ask(Ask::Edits(key)).await? {
            Reply::Edits(edits) => Ok(edits.into_iter().map(|sent| sent.0).collect()),
            _ => wrong_reply(),
        }
    }

    /// Asks the member to revert `dir` to the content that it had at `index`. Returns the resulting changes.
    pub(crate) async fn revert(
        &self,
        dir: Key,
        index: Index,
        note: String,
    ) -> Result<Vec<Arc<Change>>, Error> {
        match self.ask(Ask::Revert(dir, index, note)).await? {
            Reply::Changes(changes) => Ok(changes),
            _ => wrong_reply(),
        }
    }

    /// Asks which version of the settings in `dir` each member and its mirrors are using.
    pub(crate) async fn member_states(&self, dir: Key) -> Result<Vec<MemberState>, Error> {
        match self.ask(Ask::Members(dir)).await? {
            Reply::Members(states) => Ok(states),
            _ => wrong_reply(),
        }
    }

    /// Waits until all reachable replicas of the settings in `dir` have applied the change `index`.
    pub(crate) async fn wait_until_applied(&self, dir: Key, index: Index) -> Result<(), Error> {
        self.ask(Ask::Applied(dir, index)).await?;
        Ok(())
    }

    /// Asks which earlier versions of its settings this mirror may start with, if the current one is invalid.
    pub(crate) async fn fallback_plan(&self, question: FallbackQuestion) -> Result<FallbackPlan, Error> {
        match self.ask(Ask::Fallback(question)).await? {
            Reply::Fallback(plan) => Ok(plan),
            _ => wrong_reply(),
        }
    }

    /// Asks for a saved earlier version of the settings in `dir`. Returns `None` if the directory did not
    /// exist in that version.
    pub(crate) async fn saved_state(&self, dir: Key, saved: SavedState) -> Result<Option<Node>, Error> {
        self.ask(Ask::SavedState(dir, saved)).await.map(optional_node)
    }

    /// Queues a request for the member, and returns a future of its reply.
    fn ask(&self, ask: Ask) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let extra = if matches!(ask, Ask::Applied(..)) { LONG_WAIT } else { Duration::ZERO };
        let (responder, result) = Responder::new();
        let queued = if self.process.is_current() {
            self.push(ask, Some(self.request_deadline() + extra), ReplyTarget::Ask(responder))
        } else {
            Err(Error::Forked)
        };

        async move {
            queued?;
            poll_fn(|context| result.poll(context)).await
        }
    }
}

/// Unpacks the reply to a request for a node that may not exist.
fn optional_node(reply: Reply) -> Option<Node> {
    match reply {
        Reply::Node(node) => Some(node),
        Reply::Done => None,
        _ => wrong_reply(),
    }
}

/// Panics on a reply that does not fit its request. A faulty member cannot cause this, because
/// [`requests`](super::requests) rejects such a reply before it reaches the caller.
#[track_caller]
fn wrong_reply() -> ! {
    unreachable!("the session checks that each reply fits its request")
}
