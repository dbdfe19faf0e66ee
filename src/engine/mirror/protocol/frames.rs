//! The messages (frames) that a mirror and a member exchange.
//!
//! Do not reorder variants or fields, because their order defines the wire format.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ConnectionId, ImagePart, Prefixes, SentError, image};
use crate::base::model::edit::{Author, Edit};
use crate::base::model::event::Change;
use crate::base::model::ids::{ClusterId, Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::model::settings_fallback::{FallbackPlan, FallbackRequest, SavedState};
use crate::base::model::settings_problem::Problem;
use crate::base::node::Node;
use crate::state::tree::Command;

/// A message that a mirror sends to a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToMember {
    /// Introduces the mirror. This is the first frame that it sends on a connection.
    Hello(Hello),
    /// A write or a query. The member responds to each request with one [`MemberResponse`].
    Request(Request),
    /// Tells the member which version of some settings the mirror is using. The member does not respond.
    Report(Report),
}

/// A message that a member sends to a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToMirror {
    /// The response to `Hello`, if the member accepts the mirror.
    Welcome(Welcome),
    /// One part of an image. After the last part, the image replaces the mirror's content.
    Image(ImagePart),
    /// New changes to the mirrored keys. A frame without any changes is a heartbeat.
    Changes(Changes),
    /// The result of a request.
    Response(MemberResponse),
    /// The last frame of a connection. It contains an error if the member refuses the mirror. Requests that
    /// are still unanswered have not been applied and never will be, so the mirror can safely send them
    /// again.
    Goodbye(Option<SentError>),
    /// Identifies the store that all following data comes from. The member sends it before `Welcome`. A new
    /// store gets this identity only with its first write, so it sends this frame before its first change
    /// instead.
    Lineage(Lineage),
}

/// The first frame from a mirror, which says who the mirror is and what it needs from the member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Id of this connection.
    pub connection: ConnectionId,
    /// The mirror's name, for use in messages to people. It is at most
    /// [`NAME_BYTES_MAX`](super::NAME_BYTES_MAX) bytes long.
    pub name: String,
    /// Keys to mirror.
    pub prefixes: Prefixes,
    /// The point that the mirror's copy has reached, so that the member can resume from there. If this is
    /// `None`, the member sends an image.
    pub position: Option<Position>,
    /// If an earlier connection broke while writes were unanswered, this asks the member to make the cluster
    /// reject those writes, so that they cannot be applied after newer ones.
    pub fence: Option<Fence>,
    /// How long the member may wait before it responds: for a linearizable read, and for the cluster to
    /// accept `fence`. The member also keeps the connection while its log time lags by no more than this,
    /// which shortens each request. So the value must be at most half of the mirror's `request_timeout`.
    pub timeout_ms: u64,
}

/// The point in a cluster's timeline up to which a mirror has received the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// The mirror has received all changes to its prefixes up to and including this index.
    pub index: Index,
    /// The newest change up to `index` in the member's history, whether or not its key is mirrored.
    ///
    /// A cluster that was wiped can reach the same id and index again with different data. To detect that, a
    /// member resumes from this position only if its history contains this change.
    pub newest: Option<ChangeId>,
}

/// Identifies a change by its index and the time at which it was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeId {
    /// Index of the change.
    pub index: Index,
    /// When the change was made, in log time.
    pub time: Timestamp,
}

impl From<&Change> for ChangeId {
    fn from(change: &Change) -> Self {
        Self { index: change.index(), time: change.time }
    }
}

/// Asks a member to make the cluster reject the unanswered writes of a broken connection. Otherwise such a
/// write could arrive late and undo a newer one.
///
/// The member creates the key [`ConnectionId::fence_key`]. Every write of that connection is conditional on
/// the absence of this key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// The broken connection whose unanswered writes the cluster must reject.
    pub connection: ConnectionId,
    /// The cluster must reject the broken connection's writes until this log time. By then, all their
    /// deadlines have passed.
    pub until: Timestamp,
}

/// The frame with which a member accepts a mirror and describes itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Name of the member.
    pub member: String,
    /// The index of the member's tree. If the mirror has already seen a later index, the member sends it no
    /// data.
    pub index: Index,
    /// True if the member could make a linearizable read, which proves that it has a leader and that `index`
    /// is current.
    pub has_leader: bool,
    /// True if the cluster now rejects the unanswered writes of the mirror's previous connection, as
    /// [`Hello`] requested (see [`Fence`]). The first data that the member sends then includes any of those
    /// writes that were applied.
    pub is_fenced: bool,
    /// Client URLs of all members.
    pub client_urls: Vec<String>,
    /// The length of the largest frame that this member accepts, in bytes.
    pub frame_bytes_max: u32,
    /// The cluster's election timeout in milliseconds, or 0 if the server is a standalone store.
    pub election_timeout_ms: u64,
}

/// The changes to the mirrored keys since the last position that the member sent. If there are none, the
/// frame serves as a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Changes in the order of their indexes, including removals of directories above a prefix.
    #[serde(with = "image::changes")]
    pub changes: Vec<Arc<Change>>,
    /// The position that the mirror reaches by applying the changes.
    ///
    /// If this is `None`, the mirror must buffer the changes until a later frame contains a position, or
    /// until an image replaces them. It is also `None` in heartbeats while the mirror waits for an image.
    pub position: Option<Position>,
    /// The current log time. The mirror uses it to compute the deadlines of its requests.
    pub time: Timestamp,
    /// Whether the member knows a leader.
    pub has_leader: bool,
    /// The newest version of the member-to-member protocol whose commands the member accepts.
    pub version: u16,
}

/// A write or a query that a mirror sends to its member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The member echoes this number in its [`MemberResponse`]. A mirror numbers its requests in increasing
    /// order.
    pub number: u64,
    /// The log time after which the request must not be applied.
    pub deadline: Timestamp,
    /// The operation to run.
    pub call: MirrorCall,
}

/// An operation that a mirror asks its member to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorCall {
    /// Runs the command. The output is [`CallOutput::Changes`].
    Write(Command),
    /// Makes a linearizable read. The output is [`CallOutput::Done`].
    Latest,
    /// Reads the node at this key linearizably, like `Store::get_latest`. The output is [`CallOutput::Node`].
    Node(Key),
    /// Restores the directory to its content at this index, and records the string as a note on that edit.
    /// The output is [`CallOutput::Changes`].
    Revert(Key, Index, String),
    /// Queries which version of the settings in this directory each member and its mirrors use, like
    /// `Live::members`. The output is [`CallOutput::Members`].
    Members(Key),
    /// Waits until all processes that use the settings in this directory have applied the change with this
    /// index, like `Live::applied`. The output is [`CallOutput::Done`].
    Applied(Key, Index),
    /// Lists the past edits at and below this key, like `Store::edits`. The output is [`CallOutput::Edits`].
    Edits(Key),
    /// Reads the node as it was at this earlier index, like `Store::get_at`. The output is
    /// [`CallOutput::Node`], or [`CallOutput::Done`] if the key did not exist at that index.
    NodeAt(Key, Index),
    /// Queries which earlier versions of its settings the mirror may start with, if it cannot use the current
    /// version. The output is [`CallOutput::Fallback`].
    Fallback(FallbackRequest),
    /// Fetches an earlier, saved version of the settings in this directory. The output is [`CallOutput::Node`], or
    /// [`CallOutput::Done`] if the directory did not exist in that version.
    SavedState(Key, SavedState),
}

/// A member's response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberResponse {
    /// Number of the request.
    pub number: u64,
    /// The result of the request.
    pub result: Result<CallOutput, SentError>,
}

/// Result of a request that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallOutput {
    /// The request succeeded and returns no data.
    Done,
    /// Changes of a write, in order.
    Changes(#[serde(with = "image::changes")] Vec<Arc<Change>>),
    /// A node with everything below it, except for the store's internal directory `/_spinney`.
    Node(#[serde(with = "image::subtree")] Node),
    /// Which version of some settings each member and its mirrors are using.
    Members(Vec<MemberSettingsState>),
    /// The past edits of the requested key or directory, oldest first.
    Edits(Vec<SentEdit>),
    /// The earlier versions of its settings that the mirror may start with.
    Fallback(FallbackPlan),
}

/// Wraps a [`Node`] so that it is serialized together with everything below it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentNode(#[serde(with = "image::subtree")] pub Node);

/// Wraps an [`Edit`] so that it can be serialized in a frame.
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

/// Tells a member which version of the settings in one directory a mirror is using. A mirror sends all its
/// reports again after it reconnects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Directory of the settings.
    pub directory: Key,
    /// The state of the settings in the mirror, or `None` if the mirror has stopped using them.
    pub state: Option<ReportedSettings>,
}

/// Describes which version of some live settings a process is using, and whether it has rejected a newer one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedSettings {
    /// The index of the version of the settings that the process is using.
    pub index: Index,
    /// If the process has rejected the newest edit of the settings, this is the reason.
    pub problem: Option<Problem>,
    /// True if the process validates writes to the settings, and refuses invalid ones before they are stored.
    pub has_guard: bool,
    /// Encoded reports that list which keys the settings type reads, ignores and treats as secret. A mirror
    /// leaves this empty if it has already sent the same reports on this connection.
    pub keys: Vec<u8>,
}

/// One row in the overview of who uses which version of some settings. It describes either a member, or all
/// mirrors of that member together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSettingsState {
    /// Name of the member.
    pub member: String,
    /// The number of mirrors that this row summarizes, or 0 if the row describes the member itself.
    pub mirrors: u64,
    /// Which version of the settings this member or its mirrors use, and why they reject a newer one, if they
    /// do.
    pub state: ReportedSettings,
    /// True if the member that served the request is connected to the member that this row describes.
    pub is_reachable: bool,
}
