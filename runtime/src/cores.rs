//! The mailboxes of a node's cores, and which core hosts which group. Used by every thread that sends requests to a
//! group, the cores included.
//!
//! A group may have moved to a core other than the default core for its id. The table of moved groups need not be up to
//! date: a core forwards requests for a group that has moved away.

use crate::call::{Calls, Inbox, IncomingCall};
use crate::core::CoreLayout;
use crate::core::port::CoreId;
use crate::mailbox::{Mailbox, SendError};
use crate::relay::on_reply;
use crate::request::{Reply, Request, Unavailable};
use crate::subscription::Publisher;
use crate::sync::{GroupMap, Published, lock};
use raftyard_raft::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

/// The mailboxes of all cores of a node.
pub struct Cores {
    mailboxes: Vec<Arc<Mailbox>>,
    layout: CoreLayout,
    /// The groups that are not on the default core for their id.
    moved: Published<GroupMap<CoreId>>,
    /// Whether `moved` contains any group. While it is empty, lookups skip it.
    any: AtomicBool,
    events: Arc<Publisher>,
    inbox: Inbox,
    /// One watch for each status query in progress.
    watches: Mutex<Vec<Weak<MovedGroups>>>,
}

/// The groups that have moved between cores since [`Cores::watch_moves`].
#[derive(Debug, Default)]
pub struct MovedGroups(Mutex<BTreeSet<GroupId>>);

impl MovedGroups {
    /// Takes the groups that have moved so far.
    #[must_use]
    pub fn take(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut lock(&self.0))
    }

    fn note(&self, group: GroupId) {
        lock(&self.0).insert(group);
    }
}

impl Cores {
    /// `mailboxes` contains the mailbox of every core, ordered by core number.
    ///
    /// # Panics
    /// Panics if `mailboxes` is empty.
    #[must_use]
    pub fn new(mailboxes: Vec<Arc<Mailbox>>) -> Cores {
        assert!(!mailboxes.is_empty(), "a node has a core");
        let count = u16::try_from(mailboxes.len()).expect("a node has at most 1024 logs");

        Cores {
            layout: CoreLayout::new(count, None),
            mailboxes,
            moved: Published::default(),
            any: AtomicBool::new(false),
            events: Arc::default(),
            inbox: Inbox::default(),
            watches: Mutex::default(),
        }
    }

    /// Uses the layout that the cores [use](crate::core::CoreConfig::layout).
    #[must_use]
    pub fn with_layout(self, layout: CoreLayout) -> Cores {
        Cores { layout, ..self }
    }

    /// The number of cores.
    #[must_use]
    pub fn count(&self) -> u16 {
        u16::try_from(self.mailboxes.len()).expect("a node has at most 1024 logs")
    }

    /// Asks every core to [retire](Request::Retire) a node. `reply` gets the first error, or succeeds once all cores
    /// have.
    pub fn retire(&self, node: NodeId, reply: Reply<Result<(), Unavailable>>) {
        let waiting = Arc::new(Mutex::new(Some((self.mailboxes.len(), reply))));

        for mailbox in &self.mailboxes {
            let waiting = Arc::clone(&waiting);
            let reply = on_reply(move |result: Option<Result<(), Unavailable>>| {
                let result = result.unwrap_or(Err(Unavailable::Stopped));
                let finished = lock(&waiting).take_if(|(cores, _)| {
                    *cores -= 1;
                    *cores == 0 || result.is_err()
                });

                if let Some((_, reply)) = finished {
                    drop(reply.send(result));
                }
            });

            // A core that has stopped drops the reply channel.
            drop(mailbox.post(Request::Retire { node, reply }));
        }
    }

    /// Distributes the events of all cores.
    #[must_use]
    pub fn events(&self) -> &Arc<Publisher> {
        &self.events
    }

    /// Returns the receiver of the calls to this node's application.
    #[must_use]
    pub fn calls(&self) -> Calls {
        self.inbox.open()
    }

    /// Serves a call that [`Core::poll_call`](crate::Core::poll_call) has returned on `core`. This never blocks.
    pub fn serve(&self, core: CoreId, call: IncomingCall) {
        crate::call::serve(self, core, call);
    }

    /// Notifies the receivers of events and calls that the node has stopped.
    pub fn end(&self) {
        self.events.end();
        self.inbox.close();
    }

    pub(crate) const fn inbox(&self) -> &Inbox {
        &self.inbox
    }

    pub(crate) fn shared_mailbox(&self, core: CoreId) -> Arc<Mailbox> {
        Arc::clone(&self.mailboxes[usize::from(core.0)])
    }

    /// The core that hosts a group, or would host it if it were created.
    #[must_use]
    pub fn core_of(&self, group: GroupId) -> CoreId {
        let moved = if self.any.load(Ordering::Acquire) { self.moved_to(group) } else { None };
        moved.unwrap_or_else(|| self.layout.core_of(group))
    }

    #[inline(never)]
    fn moved_to(&self, group: GroupId) -> Option<CoreId> {
        self.moved.load().get(group).copied()
    }

    /// The mailbox of the core that hosts a group.
    #[inline]
    #[must_use]
    pub fn mailbox_of(&self, group: GroupId) -> &Mailbox {
        &self.mailboxes[usize::from(self.core_of(group).0)]
    }

    /// The mailbox of a core.
    ///
    /// # Panics
    /// Panics if there is no such core.
    #[must_use]
    pub fn mailbox(&self, core: CoreId) -> &Mailbox {
        &self.mailboxes[usize::from(core.0)]
    }

    /// Delivers a request from one core to another. A [`Request::Core`] is accepted even if the mailbox is full.
    ///
    /// # Errors
    /// Fails if the other core has stopped or its mailbox is full. The error contains the request and the reason.
    pub fn deliver(&self, to: CoreId, request: Request) -> Result<(), (Request, Unavailable)> {
        let mailbox = self.mailbox(to);
        if let Request::Core(message) = &request {
            let moved = message.moved_group();
            let note = |group| self.watches().iter().filter_map(Weak::upgrade).for_each(|watch| watch.note(group));
            // Note the move before the post, because the destination may report the replica before this thread resumes.
            moved.into_iter().for_each(note);
            let posted = mailbox.post(request).map_err(|request| (request, Unavailable::Stopped));
            // Note it again for queries that started in the meantime. A later query reaches the destination after the
            // replica.
            moved.into_iter().for_each(note);
            return posted;
        }
        mailbox.send(request).map_err(|error| match error {
            SendError::Full(request, overload) => (request, Unavailable::Overloaded(overload)),
            SendError::Closed(request) => (request, Unavailable::Stopped),
        })
    }

    /// Delivers a request to the core of `group`, or responds to it with the reason why that has failed.
    pub(crate) fn deliver_or_refuse(&self, group: GroupId, request: Request) {
        if let Err((request, why)) = self.deliver(self.core_of(group), request)
            && let Some(answer) = request.refuse(why)
        {
            answer.deliver();
        }
    }

    /// Starts to collect the groups that move between cores. A query of all cores may miss these groups or find them twice.
    #[must_use]
    pub fn watch_moves(&self) -> Arc<MovedGroups> {
        let (watch, mut watches) = (Arc::default(), self.watches());
        watches.retain(|watch| watch.strong_count() > 0);
        watches.push(Arc::downgrade(&watch));
        watch
    }

    fn watches(&self) -> MutexGuard<'_, Vec<Weak<MovedGroups>>> {
        lock(&self.watches)
    }

    /// Records that a core hosts a group.
    pub fn place(&self, group: GroupId, core: CoreId) {
        if self.core_of(group) == core {
            return;
        }

        self.moved.update(|moved| {
            if self.layout.core_of(group) == core {
                moved.remove(group);
            } else {
                moved.insert(group, core);
            }
            self.any.store(!moved.is_empty(), Ordering::Release);
        });
    }
}

impl fmt::Debug for Cores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cores").field("count", &self.count()).finish_non_exhaustive()
    }
}
