//! Releases or refuses the connections that are [held](crate::core::transport::confirmation) until their process is
//! confirmed.

use super::Core;
use crate::core::ids::LinkId;
use crate::core::transport::Accepted;
use crate::core::transport::confirmation::Process;
use crate::core::transport::error::LinkError;
use crate::wire::{Frame, FrameKind, Refusal};
use raftyard_raft::{Instant, NodeId, Sender};

impl Core {
    pub(super) fn handle_held_frame(&mut self, link: LinkId, from: Sender, frame: &Frame<'_>) -> Result<(), LinkError> {
        let node = from.node;

        if frame.kind == FrameKind::Refusal {
            // An emptied node may be unable to dial anyone, so it reports the opinion of an unconfirmed process too.
            return Err(match self.host.links.is_held_beside_original(link) {
                true => LinkError::Refused { node, refusal: Refusal::Duplicate },
                false => LinkError::RefusedBy { node, refusal: Refusal::read(frame.body)? },
            });
        }

        if self.host.links.hold_frame(link, frame) { Ok(()) } else { Err(LinkError::HeldTooMuch { node }) }
    }

    /// Decides on the held connections of a node, after the connection `dialled` has reached one of its processes.
    pub(super) fn judge_held(&mut self, now: Instant, dialled: LinkId, node: NodeId, reached: Process) {
        for (link, hello, introduction) in self.host.links.confirm_held(node, reached) {
            match self.record_peer(now, link, &hello, introduction) {
                Ok(true) => self.peer_recorded(now, link),
                Ok(false) => {}
                Err(error) => self.close(now, link, error),
            }
        }

        for link in self.host.links.find_duplicates(node, dialled) {
            self.refuse_held(now, link, node, Refusal::Duplicate);
        }
    }

    pub(super) fn expire_held(&mut self, now: Instant) {
        for (link, node) in self.host.links.expired_held(now) {
            self.refuse_held(now, link, node, Refusal::Unconfirmed);
        }
    }

    fn refuse_held(&mut self, now: Instant, link: LinkId, node: NodeId, refusal: Refusal) {
        if self.host.links.can_refuse_held(link) {
            self.host.links.reply(&mut self.host.cx, link, FrameKind::Refusal, |body| refusal.write(body));
        }
        self.close(now, link, LinkError::Refused { node, refusal });
    }

    /// Handles the held frames that need not wait any longer. This is not part of the input that has ended their wait,
    /// because that input may be a frame itself, or the completion of a write.
    #[cold]
    pub(super) fn advance_held(&mut self) {
        let now = self.host.cx.now;

        for link in std::mem::take(&mut self.releases) {
            if let Some(Accepted::Held { from }) = self.host.links.accepted_state(link) {
                self.release(now, link, from);
            }
        }

        if let Some(affiliation) = self.host.links.affiliation.clone() {
            for (link, held) in self.host.links.poll_early_calls() {
                let Some(Accepted::Held { from }) = self.host.links.accepted_state(link) else { continue };
                let remote = self.host.links.remote(link, from);

                let served =
                    self.calls.handle_greetings(&mut self.host.call_view(), link, remote, &held.frame(), &affiliation);
                if let Err(error) = served {
                    self.close(now, link, error.into());
                }
            }
        }
    }

    fn release(&mut self, now: Instant, link: LinkId, from: Sender) {
        let frames = self.host.links.release(link, from);
        self.host.links.reset_backoff(now, from.node);
        self.host.links.connect_back(link);
        self.leadership.retry_campaigns();

        let mut reader = std::mem::take(&mut self.host.links.reader);
        let handled = frames.iter().try_for_each(|held| self.handle_frame(now, link, &held.frame(), None, &mut reader));
        self.host.links.reader = reader;

        if let Err(error) = handled {
            self.close(now, link, error);
        }
        self.clean_up_failed();
    }
}
