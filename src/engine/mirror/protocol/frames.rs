//! Frames of both directions. The order of variants and fields is the format.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ConnectionId, Failure, ImagePart, Prefixes, image};
use crate::base::model::edit::{Author, Edit};
use crate::base::model::event::Change;
use crate::base::model::ids::{ClusterId, Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::model::settings_fallback::{FallbackPlan, FallbackQuestion, SavedState};
use crate::base::model::settings_problem::Problem;
use crate::base::node::Node;
use crate::state::tree::Command;

/// Frame from a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToMember {
    /// The first frame.
    Hello(Hello),
    /// A write or a question. Each gets one [`Answer`].
    Request(Request),
    /// The state of settings. It gets no answer.
    Report(Report),
}

/// Frame from a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToMirror {
    /// The response to `Hello`, if the member accepts the mirror.
    Welcome(Welcome),
    /// A part of an image, which replaces the content of the mirror.
    Image(ImagePart),
    /// Changes, or a heartbeat.
    Changes(Changes),
    /// The result of a request.
    Answer(Answer),
    /// The last frame, with the reason if the member refuses the mirror. Requests without an answer have changed
    /// nothing, and never will.
    Goodbye(Option<Failure>),
    /// The lineage of all content that follows. It precedes `Welcome`, or the first change of a new store.
    Lineage(Lineage),
}

/// Introduction of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Id of this connection.
    pub connection: ConnectionId,
    /// Name for messages, of at most [`NAME_BYTES_MAX`](super::NAME_BYTES_MAX).
    pub name: String,
    /// Keys to mirror.
    pub prefixes: Prefixes,
    /// State that the mirror has. Without one, it gets an image.
    pub position: Option<Position>,
    /// Earlier connection that broke with unanswered writes.
    pub fence: Option<Fence>,
    /// Maximum time that the member waits for its linearizable read and for the fence, in milliseconds.
    pub timeout_ms: u64,
}

/// State of a cluster that a mirror has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Index up to which the mirror has all changes of its prefixes.
    pub index: Index,
    /// Newest change up to `index` in the member's history, at any key. A cluster that was wiped can have the same
    /// id and index, so a member resumes only if its history has this change.
    pub newest: Option<Stamp>,
}

/// Identity of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Index of the change.
    pub index: Index,
    /// Log time of the change.
    pub time: Timestamp,
}

impl From<&Change> for Stamp {
    fn from(change: &Change) -> Self {
        Self { index: change.index(), time: change.time }
    }
}

/// Request to create [`ConnectionId::fence_key`], so that a write with an unknown outcome cannot undo a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// Connection that broke.
    pub connection: ConnectionId,
    /// Log time until which the key must exist. It is beyond the deadlines of that connection's writes.
    pub until: Timestamp,
}

/// Introduction of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Name of the member.
    pub member: String,
    /// Index of the member. If the mirror is ahead of it, nothing follows.
    pub index: Index,
    /// Whether a linearizable read has confirmed `index`.
    pub has_leader: bool,
    /// Whether the member has created the fence of [`Hello`]. The first position is after it.
    pub is_fenced: bool,
    /// Client URLs of all members.
    pub client_urls: Vec<String>,
    /// Maximum length of a frame to this member.
    pub frame_bytes_max: u32,
    /// Election timeout in milliseconds; 0 without a cluster.
    pub election_timeout_ms: u64,
}

/// Changes of the prefixes since the last position. Without any, the frame is a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Changes in the order of their indexes, including removals of directories above a prefix.
    #[serde(with = "image::changes")]
    pub changes: Vec<Arc<Change>>,
    /// Position after the changes. Without one, the mirror keeps the changes until a later frame has one, or
    /// an image replaces them. Heartbeats before an image have none either.
    pub position: Option<Position>,
    /// Current log time of the member.
    pub time: Timestamp,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// Version of the protocol between members that all of them know.
    pub version: u16,
}

/// Write or question of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Number for the answer. The numbers of a mirror rise.
    pub number: u64,
    /// Log time after which the request must not be applied.
    pub deadline: Timestamp,
    /// Content of the request.
    pub ask: Ask,
}

/// Content of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Runs the command. The reply is [`Reply::Changes`].
    Write(Command),
    /// Makes a linearizable read. The reply is [`Reply::Done`].
    Latest,
    /// Runs `Store::get_latest`. The reply is [`Reply::Node`].
    Node(Key),
    /// Runs `Store::revert_with_note`. The reply is [`Reply::Changes`].
    Revert(Key, Index, String),
    /// Runs `Live::members` for the settings in this directory. The reply is [`Reply::Members`].
    Members(Key),
    /// Runs `Live::applied` for the settings in this directory. The reply is [`Reply::Done`].
    Applied(Key, Index),
    /// Runs `Store::edits`. The reply is [`Reply::Edits`].
    Edits(Key),
    /// Runs `Store::get_at`. The reply is [`Reply::Node`], or [`Reply::Done`] if there was none.
    NodeAt(Key, Index),
    /// Asks which earlier states of its settings the mirror may start with. The reply is [`Reply::Fallback`].
    Fallback(FallbackQuestion),
    /// Gets the content of a copy or record of the settings in this directory. The reply is [`Reply::Node`], or
    /// [`Reply::Done`] if the directory did not exist in that state.
    SavedState(Key, SavedState),
}

/// Result of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// Number of the request.
    pub number: u64,
    /// Its result.
    pub result: Result<Reply, Failure>,
}

/// Result of a request that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// There is nothing more to say.
    Done,
    /// Changes of a write, in order.
    Changes(#[serde(with = "image::changes")] Vec<Arc<Change>>),
    /// Node with everything below it, except for `/_spinney`.
    Node(#[serde(with = "image::subtree")] Node),
    /// State of settings on the members and their mirrors.
    Members(Vec<MemberState>),
    /// Edits, oldest first.
    Edits(Vec<SentEdit>),
    /// Earlier states of settings.
    Fallback(FallbackPlan),
}

/// A [`Node`] with everything below it, in a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentNode(#[serde(with = "image::subtree")] pub Node);

/// An [`Edit`] in a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentEdit(#[serde(with = "EditFields")] pub Edit);

#[derive(Serialize, Deserialize)]
#[serde(remote = "Edit")]
struct EditFields {
    index: Index,
    previous: Index,
    time: Timestamp,
    author: Option<Author>,
    note: Option<String>,
    #[serde(with = "image::changes")]
    changes: Vec<Arc<Change>>,
}

/// State of the settings of one directory in a mirror. A mirror repeats its reports on each connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Directory of the settings.
    pub directory: Key,
    /// `None` if the mirror no longer follows them.
    pub state: Option<Followed>,
}

/// State of settings that a process follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Followed {
    /// Index of the active value.
    pub index: Index,
    /// Reason why the newest edit is not active.
    pub problem: Option<Problem>,
    /// Whether the process refuses bad edits.
    pub has_guard: bool,
    /// Encoded reports about the keys of the settings. A frame has them only if they are new on its connection.
    pub keys: Vec<u8>,
}

/// State of settings on a member, or on all mirrors of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberState {
    /// Name of the member.
    pub member: String,
    /// Number of the mirrors that the row sums up; 0 for the member itself.
    pub mirrors: u64,
    /// State of the settings.
    pub state: Followed,
    /// Whether the member that answers is connected to this one.
    pub is_reachable: bool,
}
