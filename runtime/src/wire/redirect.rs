//! The redirect to another core of a node. Encoded by hand, like the handshake, because such frames are rare.

use super::frame::FrameError;
use crate::core::port::CoreId;
use raftyard_raft::GroupId;

/// Tells a core that it sent a group's message to the wrong core of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The group of that message.
    pub group: GroupId,
    /// The core of the replying node that hosts the group, as far as the replying core knows.
    pub core: CoreId,
}

impl Redirect {
    /// Returns the encoded frame body.
    #[must_use]
    pub fn encode(&self) -> [u8; 10] {
        let mut bytes = [0; 10];
        bytes[..8].copy_from_slice(&self.group.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.core.0.to_le_bytes());
        bytes
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length.
    pub fn read(bytes: &[u8]) -> Result<Redirect, FrameError> {
        let parts = bytes.split_first_chunk::<8>().and_then(|(group, core)| Some((group, core.try_into().ok()?)));
        let (group, core) = parts.ok_or(FrameError::Body("invalid redirect length; expected 10 bytes"))?;
        Ok(Redirect { group: GroupId(u64::from_le_bytes(*group)), core: CoreId(u16::from_le_bytes(core)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_encoding_is_stable() {
        let redirect = Redirect { group: GroupId(0x0102), core: CoreId(0x0304) };
        let golden = [2, 1, 0, 0, 0, 0, 0, 0, 4, 3];
        assert_eq!((redirect.encode(), Redirect::read(&golden)), (golden, Ok(redirect)));
        assert!(Redirect::read(&golden[1..]).is_err());
    }
}
