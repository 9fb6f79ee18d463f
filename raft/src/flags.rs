//! A replica's boolean state. It is packed into one byte, because a node hosts many idle replicas.

/// One boolean of a replica's state.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(crate) enum Flag {
    /// The term or the vote has changed since it was last handed out to be persisted.
    HardChanged = 1 << 0,
    /// A snapshot has replaced the log, and the new base has not been handed out to be persisted yet.
    Reset = 1 << 1,
    /// The current leader is owed an acknowledgement of `accepted`.
    AcceptanceDue = 1 << 2,
    /// Only part of the accepted entries has been handed out to be persisted. That part is acknowledged without waiting for the
    /// rest.
    PartialAcceptanceDue = 1 << 7,
    /// The current leader is owed a heartbeat response.
    HeartbeatReplyDue = 1 << 3,
    /// The replica is campaigning at its leader's request.
    Transfer = 1 << 4,
    /// The replica was notified that it is no longer a member. It does not campaign until a leader contacts it.
    Quiet = 1 << 5,
    /// The replica could not commit anything as leader, so it lets other replicas campaign first.
    DefersCampaign = 1 << 6,
}

/// A set of flags.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flags(u8);

impl Flags {
    pub(crate) const fn has(self, flag: Flag) -> bool {
        self.0 & flag as u8 != 0
    }

    /// Whether no flag other than `flag` is set.
    pub(crate) const fn has_only(self, flag: Flag) -> bool {
        self.0 & !(flag as u8) == 0
    }

    /// Whether the current leader is owed any response.
    pub(crate) const fn has_reply_for_leader(self) -> bool {
        self.0 & (Flag::AcceptanceDue as u8 | Flag::PartialAcceptanceDue as u8 | Flag::HeartbeatReplyDue as u8) != 0
    }

    pub(crate) const fn set(&mut self, flag: Flag) {
        self.0 |= flag as u8;
    }

    pub(crate) const fn clear(&mut self, flag: Flag) {
        self.0 &= !(flag as u8);
    }

    /// Clears the flag and returns whether it was set.
    pub(crate) const fn take(&mut self, flag: Flag) -> bool {
        let raised = self.has(flag);
        self.clear(flag);
        raised
    }
}
