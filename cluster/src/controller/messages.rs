//! The calls between the controllers of two nodes. The order of all fields and variants is part of the wire format.
//!
//! To give a call or a reply a new field, add it to the message's [`Tagged`] struct, or append such a struct. In a call
//! that release 0.1.5 knows, [`CallPadding`] must precede that struct. A reply needs no padding. A poll needs none
//! either, because its struct belongs at the end of [`Presence::with_extensions`].

use crate::addresses::names::NameTexts;
use crate::catalog::{BootstrapPlan, DirectoryId, Entry, Head, Manifest, Versions};
use crate::codec::{Tagged, decode, decode_extended, encode, encode_extended};
use crate::config::ClusterConfig;
use crate::erased::OrderedMap;
use crate::health::Diagnosis;
use crate::identity::ClusterId;
use crate::local::Excerpts;
use crate::partition::{Attempt, Import};
use crate::previous_release::Padding;
use crate::quarantine::{Mark, Observation};
use crate::range::{Descriptor, KeyRange};
use crate::reconcile::Mismatch;
use crate::recovery::{ReplicaReport, Source};
use crate::scheduler::Overview;
use crate::settings::SharedSettings;
use crate::vitals::{NodeCondition, Pace, Space, Verdicts, Vitals};
use bytes::Bytes;
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// A large ping needs a packet of the full size, even with jumbo frames. It also exceeds half of the transport's
/// smallest window, so it takes the bulk connection unless the link has just delivered much data. A link that drops it
/// therefore does not stall the small messages.
const LARGE_PING_BYTES: usize = 17 << 10;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The reply is a `bool`.
    Confirm(Attempt, Confirmation),
    /// Asks the catalog's leader for the changes after `version`, and shows that the sender is alive. The reply is a
    /// [`PollReply`]. The call is extended by a [`Presence`], and the reply by [`Notes`].
    Poll {
        version: u64,
        cores: u16,
        replicas_missing: usize,
    },
    /// Asks the leader of a group to resolve a mismatch with the sender. The reply is empty.
    Mismatch(GroupId, Mismatch),
    /// Asks a node to fsync its store. The reply is `true`, and the call is dropped if the fsync fails. A node that has
    /// lost log records extends the reply by `true`.
    Sync,
    /// The reply is the receiver's [`Introduction`]. The call and the reply are extended by [`Locations`], and by
    /// tagged [`GreetingFields`].
    Greeting(Box<Introduction>),
    /// Asks a partition's leader to compare its replicas, with a timeout per step. The reply is `None` from any other
    /// node, and otherwise a result with a `Verification`.
    Verify(GroupId, Duration),
    /// Asks a partition's leader to remove a member. The reply is like that of `Verify`, but has no value.
    Discard(GroupId, ReplicaId),
    /// Reads a snapshot that `Query::Export` or `Command::Capture` has opened. The reply is a `Result<Option<Bytes>,
    /// String>`.
    Chunk {
        export: u64,
        number: u64,
        bytes_max: usize,
    },
    /// The reply repeats the call. The reply of release 0.1.5 is empty.
    Ping,
    /// Asks for the groups that a node leads, after this id. `survey/` has the reply.
    Led {
        after: GroupId,
    },
    /// Asks the catalog's leader for the health of the nodes and for its operations. The reply is an
    /// `Option<Briefing>`.
    Brief,
    Integrity(IntegrityCall),
    /// A call for the stream with this id. The reply is an [`ImportReply`].
    Import(u64, ImportCall),
    /// Asks a member to compact a partition's log. The reply is empty.
    Compact(GroupId),
    Recovery(RecoveryCall),
    /// Asks a leader to compare the effects of recent commands. The reply is a tagged [`TrailsReply`]. Version 0.1.5
    /// drops this and all later calls.
    Trails(Tagged<Excerpts>),
    /// Asks a node without a catalog whether it supports checked commands. The reply is a tagged [`RulesReply`].
    Rules(Tagged<RulesCall>),
    Moment(MomentCall),
    /// Reports whether the sender's store is full. The reply is the same about the receiver.
    Fill(Tagged<FillReport>),
}

impl Message {
    /// Decodes a call with its extensions. Only a poll has a presence.
    pub(super) fn decode(call: &[u8]) -> Option<(Message, Option<Presence>)> {
        match decode(call).ok()? {
            poll @ Message::Poll { .. } => Some((poll, Some(Presence::of_poll(call)?))),
            Message::Greeting(mut introduction) => {
                let (_, extension) = decode_extended::<Message, (CallPadding, _)>(call).ok()?;
                introduction.set_extension(extension.map(|(_, extension)| extension));
                Some((Message::Greeting(introduction), None))
            }
            message => Some((message, None)),
        }
    }

    pub(super) fn encode_large_ping() -> Bytes {
        let mut ping = Vec::from(encode(&(Message::Ping, CallPadding::default())));
        ping.resize(LARGE_PING_BYTES, 0);
        ping.into()
    }

    /// Whether the reply may have to wait for a call of the receiver's store.
    pub(super) const fn may_wait_for_store(&self) -> bool {
        !matches!(
            self,
            Message::Poll { .. }
                | Message::Greeting(_)
                | Message::Ping
                | Message::Led { .. }
                | Message::Brief
                | Message::Trails(_)
                | Message::Fill(_)
                | Message::Moment(MomentCall::Pause(_) | MomentCall::Resume(_) | MomentCall::Inspect(_))
                | Message::Integrity(IntegrityCall::List { .. })
        )
    }
}

/// What a node knows about its cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub(super) identity: Option<ClusterId>,
    /// `None` unless the node has bootstrapped or joined a cluster.
    pub(super) head: Option<Head>,
    pub(super) plan: Option<BootstrapPlan>,
    pub(super) intent: Intent,
    /// In a reply, why the node does not join the sender.
    pub(super) objection: Option<String>,
    /// It travels as an extension.
    #[serde(skip)]
    pub(super) locations: Locations,
    /// They travel after the locations.
    #[serde(skip)]
    pub(super) fields: GreetingFields,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct GreetingFields {
    /// A node of release 0.1.5 sends none.
    pub(super) directory: Option<DirectoryId>,
    /// The versions that the node supports.
    pub(super) supported: Versions,
    /// The encoded `Genesis`, if the node is an initial node and has bootstrapped.
    pub(super) genesis: Option<Bytes>,
}

/// The addresses that an introduction's head and plan cannot express.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Locations {
    pub(super) names: NameTexts,
    /// The sender's new address, which the catalog does not have yet.
    pub(super) moved_to: Option<SocketAddr>,
}

impl Introduction {
    pub(super) fn encode_greeting(&self) -> Bytes {
        encode(&(Message::Greeting(Box::new(self.clone())), CallPadding::default(), self.extension()))
    }

    pub(super) fn encode_reply(&self) -> Bytes {
        encode(&(self, self.extension()))
    }

    pub(super) fn decode_reply(reply: &[u8]) -> Option<Introduction> {
        let (mut introduction, extension): (Introduction, _) = decode_extended(reply).ok()?;

        introduction.set_extension(extension);
        Some(introduction)
    }

    fn extension(&self) -> (&Locations, Tagged<&GreetingFields>) {
        (&self.locations, Tagged(&self.fields))
    }

    fn set_extension(&mut self, extension: Option<(Locations, Tagged<GreetingFields>)>) {
        (self.locations, Tagged(self.fields)) = extension.unwrap_or_default();
    }
}

/// What a node wants to do with its plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Intent {
    #[default]
    None,
    /// The node is one of the `initial_nodes`. In the reply of a member, it is the only one, so it would create
    /// another cluster from an empty directory.
    Bootstrap,
    /// The operator has called `create`.
    Create,
}

/// What a node tells the catalog's leader about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Presence {
    pub(super) identity: Option<ClusterId>,
    pub(super) release: String,
    pub(super) supported: Versions,
    pub(super) promised: Versions,
    /// The values with which the node was started.
    pub(super) settings: SharedSettings,
    /// Whether the node has accepted the whole catalog as that of its cluster, and so knows which replicas it lacks.
    pub(super) has_read: bool,
    pub(super) vitals: Vitals,
}

/// The [`CallPadding`] of a call.
pub(crate) type CallPadding = Padding<Presence>;

/// The tagged fields of a poll.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct PollFields {
    pace: Option<Pace>,
    outdated_bytes: u64,
}

impl Default for Presence {
    fn default() -> Presence {
        Presence {
            identity: None,
            release: String::new(),
            supported: Versions::default(),
            promised: Versions::default(),
            settings: ClusterConfig::new([]).shared(),
            has_read: false,
            vitals: Vitals::default(),
        }
    }
}

impl Presence {
    /// The presence in a poll, followed by the fields that travel as extensions.
    pub(super) fn with_extensions(&self) -> impl Serialize {
        let fields = PollFields { pace: self.vitals.pace.clone(), outdated_bytes: self.vitals.outdated_bytes };
        (self, &self.vitals.progress, self.vitals.remembered.extension(), Tagged(fields))
    }

    fn of_poll(poll: &[u8]) -> Option<Presence> {
        let (_, mut presence, progress, memory, Tagged(fields)): (Message, Presence, _, _, Tagged<PollFields>) =
            decode(poll).ok()?;

        presence.vitals.progress = progress;
        presence.vitals.pace = fields.pace;
        presence.vitals.outdated_bytes = fields.outdated_bytes;
        presence.vitals.remembered.set_extension(memory);
        Some(presence)
    }
}

/// What the catalog's leader adds to its changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Notes {
    /// It is sent together with the head.
    pub(super) manifest: Option<Arc<Manifest>>,
    /// The versions that the node should promise.
    pub(super) promise: Versions,
    /// The nodes that are alive.
    pub(crate) nodes: OrderedMap<NodeId, NodeNotes>,
    /// The nodes that may not have counted their missing replicas of the newest partitions.
    pub(crate) lagging: BTreeSet<NodeId>,
    /// Why nodes that are not alive cannot take part.
    pub(crate) problems: OrderedMap<NodeId, String>,
    /// `None` while a new leader has not judged all nodes.
    pub(super) verdicts: Option<Verdicts>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeNotes {
    pub(crate) release: String,
    pub(crate) application_version: u64,
    /// See [`SharedSettings::differences`].
    pub(crate) differing_settings: u32,
}

/// A stage of a merge that every member of the target must reach.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Confirmation {
    /// The node has applied the start of the merge, and has the source.
    Prepared,
    /// The node has also applied the freeze, and has fsynced both.
    Frozen,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PollReply {
    Changes(Box<Changes>),
    /// The leader may have been added after the sender has last seen the nodes, so its address is included.
    NotLeader(Option<(NodeId, SocketAddr)>),
}

impl PollReply {
    pub(super) fn encode(&self, notes: Option<&Notes>) -> Bytes {
        let Some(notes) = notes else { return encode(self) };
        encode_extended(&(self, notes), notes.verdicts.as_ref().map(|verdicts| verdicts.memory.extension()))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<(PollReply, Option<Notes>)> {
        let Ok(((reply, mut notes), memory)) = decode_extended::<(PollReply, Notes), _>(bytes) else {
            return decode_extended(bytes).ok();
        };

        if let Some((verdicts, memory)) = notes.verdicts.as_mut().zip(memory) {
            verdicts.memory.set_extension(memory);
        }
        Some((reply, Some(notes)))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Changes {
    /// `None` if nothing has changed.
    pub(super) head: Option<Head>,
    pub(super) entries: Vec<Entry>,
    /// The version up to which `entries` is complete. If it is below the head's version, more changes follow.
    pub(super) version: u64,
    /// The nodes that have polled recently.
    pub(super) alive: Vec<NodeId>,
    /// The number of missing replicas, for each of these nodes that has any.
    pub(super) replicas_missing: OrderedMap<NodeId, usize>,
}

/// What the catalog's leader adds to the status.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Briefing {
    pub(crate) diagnoses: OrderedMap<NodeId, Diagnosis>,
    pub(crate) is_outage: bool,
    pub(crate) overview: Overview,
}

impl Briefing {
    /// The conditions of busy nodes travel as an extension.
    pub(super) fn encode(mut briefing: Option<Briefing>) -> Bytes {
        let diagnoses = briefing.iter_mut().flat_map(|briefing| briefing.diagnoses.iter_mut());
        let busy = diagnoses.filter(|(_, diagnosis)| diagnosis.condition.is_busy());
        let conditions: Vec<_> = busy.map(|(node, own)| (*node, std::mem::take(&mut own.condition))).collect();

        encode(&(briefing, conditions))
    }

    pub(super) fn decode(reply: &[u8]) -> Option<Briefing> {
        let (briefing, conditions) = decode_extended::<Option<Briefing>, Vec<(NodeId, NodeCondition)>>(reply).ok()?;
        let mut briefing = briefing?;

        for (node, condition) in conditions.unwrap_or_default() {
            briefing.diagnoses.get_mut(&node)?.condition = condition;
        }
        Some(briefing)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum IntegrityCall {
    /// The reply is an `Option<Condition>`, which is `None` if the node has no data of the partition.
    Inspect(GroupId),
    /// Notifies a partition's leader of a replica that needs its attention. The reply is empty.
    Report(GroupId, Condition),
    /// Continues to hash a capture. The reply is an `Option<Digest>`, which is `None` until the hash is complete.
    Hash { capture: u64, is_probe: bool },
    /// Closes a capture. The reply is empty.
    Close(u64),
    /// Asks for the quarantined replicas that a node knows of. The reply is a page of them, and tagged [`ListFields`].
    List { after: Option<(GroupId, NodeId)>, bytes_max: usize },
    /// Asks a leader that can commit nothing to end the quarantine of the voter on a node. The reply is whether it has.
    Unblock(Descriptor, NodeId),
    /// Ends the receiver's quarantine of a range. The reply is empty.
    EndQuarantine(KeyRange),
    /// Keeps a capture open. The reply is empty.
    Keep(u64),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ListFields {
    /// What the node has observed about its own replicas. Only the first page has them.
    pub(super) observations: Vec<(GroupId, Observation)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct TrailsReply {
    /// For each excerpt, the index before which the leader has compared it.
    pub(super) ends: Vec<LogIndex>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RulesCall {
    pub(super) range: KeyRange,
    /// The range's partition, if all of its members have replied. The receiver then stores the decision.
    pub(super) decided: Option<GroupId>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RulesReply {
    /// Whether the node has stored that all commands in the range are checked.
    pub(super) is_checked: bool,
    pub(super) has_partitions: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FillReport {
    pub(super) is_full: bool,
}

/// A call of a backup from one moment. Unless a variant names its reply, the reply is empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MomentCall {
    /// Pauses the receiver's commands for the backup with this nonce. The pause expires on the receiver's clock.
    Pause(u64),
    Resume(u64),
    /// Keeps these captures open. The reply is a tagged [`StoreReport`].
    Keep(Vec<u64>),
    Close(Vec<u64>),
    /// The reply is the `Option<Mark>` of a capture's snapshot, which is `None` unless that snapshot is open.
    Inspect(u64),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StoreReport {
    pub(crate) has_cheap_snapshots: bool,
    pub(crate) space: Option<Space>,
}

/// A step in sending the snapshot of an import to a member. Every call is harmless to repeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ImportCall {
    Open(ImportTarget),
    /// The chunks may arrive in any order.
    Write {
        number: u64,
        chunk: Bytes,
    },
    /// Asks for the installation.
    Finish {
        chunks: u64,
    },
    Keep,
    Close,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ImportTarget {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) import: Import,
    /// The round of the sender's claim.
    pub(crate) round: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ImportReply {
    /// The member is ready for the next step.
    Accepted,
    /// The store is working, so the sender should repeat the call.
    Pending,
    /// The replica has installed and fsynced the data.
    Installed,
    /// The replica has not begun the import.
    Absent,
    Failed(String),
}

/// A step of a recovery in a running cluster. Each reply is a `Result` whose error is a `String`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RecoveryCall {
    /// Bans the lost nodes, and ends all earlier rounds. The reply has the new round's token.
    Begin { lost: BTreeSet<NodeId> },
    /// The reply has a [`ReplicaPage`]. A dry run has no token.
    List { token: Option<u64>, lost: BTreeSet<NodeId>, after: GroupId },
    /// Creates partitions of which the receiver is the only voter. The reply has no value.
    Replace { token: u64, source: Option<Source>, successors: Vec<Descriptor> },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReplicaPage {
    /// In the order of their groups.
    pub(super) replicas: Vec<ReplicaReport>,
    pub(super) is_last: bool,
}

/// What a replica reports about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Condition {
    pub(super) replica: ReplicaId,
    pub(crate) mark: Mark,
    /// The position of the store.
    pub(super) applied: LogIndex,
    pub(super) is_running: bool,
    /// Whether the node hands over its leaders.
    pub(super) is_draining: bool,
    /// The number of this replica's snapshots that have resulted in a faulty learner during the current move.
    pub(super) failed_copies: u32,
}

/// The size at which a list is continued in another message.
pub(super) fn message_bytes(entry_bytes_max: usize) -> usize {
    (entry_bytes_max / 4).min(MESSAGE_BYTES_MAX)
}

/// Takes items until they fill a message.
pub(super) fn take_message<T: Serialize>(bytes_max: usize, mut next: impl FnMut() -> Option<T>) -> Vec<T> {
    let mut items = Vec::new();
    let mut bytes = 0;

    while bytes < bytes_max
        && let Some(item) = next()
    {
        bytes += encode(&item).len();
        items.push(item);
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vitals::SpaceAccount;

    #[test]
    fn a_padded_call_gains_a_field_beside_the_previous_release() {
        let field_of = |call: &[u8]| decode::<(Message, CallPadding, Tagged<u64>)>(call).unwrap().2.0;
        let grown = encode(&(Message::Ping, CallPadding::default(), Tagged(7_u64)));

        assert_eq!(field_of(&grown), 7);
        assert_eq!(field_of(&encode(&Message::Ping)), 0);
        // Release 0.1.5 decodes every call in this way.
        assert!(decode_extended::<Message, Presence>(&grown).is_ok());
        assert!(decode_extended::<Message, Presence>(&Message::encode_large_ping()).is_ok());
    }

    #[test]
    fn the_previous_release_and_this_one_read_each_others_greetings() {
        let locations = Locations { moved_to: Some(([127, 0, 0, 1], 1).into()), ..Locations::default() };
        let fields = GreetingFields { directory: Some([7; 16]), ..GreetingFields::default() };
        let new = Introduction { locations: locations.clone(), fields, ..Introduction::default() };

        let (_, extension) = decode_extended::<Message, (Presence, Locations)>(&new.encode_greeting()).unwrap();
        assert_eq!(extension.unwrap().1, locations);
        assert_eq!(decode_extended::<Introduction, Locations>(&new.encode_reply()).unwrap().1, Some(locations.clone()));

        for old in [None, Some(&locations)] {
            let reply = Introduction::decode_reply(&encode_extended(&new, old)).unwrap();
            assert_eq!((reply.locations.moved_to.is_some(), reply.fields.directory), (old.is_some(), None));

            let greeting = Message::Greeting(Box::default());
            assert!(Message::decode(&encode_extended(&greeting, old.map(|old| (Presence::default(), old)))).is_some());
        }
    }

    #[test]
    fn a_poll_of_the_previous_release_has_no_pace() {
        let pace = Pace { command_time: Some(Duration::from_millis(7)), ..Pace::default() };
        let sent = Presence { vitals: Vitals { pace: Some(pace), ..Vitals::default() }, ..Presence::default() };
        let poll = Message::Poll { version: 0, cores: 1, replicas_missing: 0 };

        let current = encode(&(&poll, sent.with_extensions()));
        let released = encode(&(&poll, &sent, &sent.vitals.progress, sent.vitals.remembered.extension()));
        let pace_in = |poll: &Bytes| Message::decode(poll).unwrap().1.unwrap().vitals.pace;

        assert!(current.starts_with(&released) && pace_in(&released).is_none());
        assert_eq!(pace_in(&current).unwrap().command_time, Some(Duration::from_millis(7)));
    }

    #[test]
    fn the_extension_of_the_memory_travels_to_a_node_and_back() {
        let accounts = vec![(NodeId(2), SpaceAccount { unfreed: 7, ..SpaceAccount::default() }, Duration::ZERO)];
        let mut verdicts = Verdicts::default();
        verdicts.memory.handover.accounts = accounts.clone();
        verdicts.memory.unstarted = vec![NodeId(3)];
        verdicts.memory.handover.filling.insert(NodeId(3));
        let notes = Notes { verdicts: Some(verdicts), ..Notes::default() };

        let reply = PollReply::NotLeader(None).encode(Some(&notes));
        let released = encode(&(PollReply::NotLeader(None), &notes));
        assert!(reply.starts_with(&released) && PollReply::decode(&released).unwrap().1.is_some());

        let remembered = PollReply::decode(&reply).unwrap().1.unwrap().verdicts.unwrap().memory;
        let sent = Presence { vitals: Vitals { remembered, ..Vitals::default() }, ..Presence::default() };
        let poll = encode(&(Message::Poll { version: 0, cores: 1, replicas_missing: 0 }, sent.with_extensions()));

        let received = Message::decode(&poll).unwrap().1.unwrap();
        assert_eq!(received.vitals.remembered.handover.accounts, accounts);
        assert_eq!(received.vitals.remembered.unstarted, [NodeId(3)]);
        assert_eq!(received.vitals.remembered.handover.filling, BTreeSet::from([NodeId(3)]));
    }
}
