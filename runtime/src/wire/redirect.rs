//! The redirect to another core of a node. Encoded by hand, like the handshake, because such frames are rare.

use super::frame::FrameError;
use crate::core::port::CoreId;
use raftyard_raft::GroupId;

/// The answer to a core that sent a message for a group which the receiving core doesn't host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Redirect {
    /// The group of that message.
    pub group: GroupId,
    /// The core of the answering node that hosts the group, as far as that node's core knows.
    pub core: CoreId,
}

impl Redirect {
    /// The bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; 10] {
        let mut bytes = [0; 10];
        bytes[..8].copy_from_slice(&self.group.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.core.0.to_le_bytes());
        bytes
    }

    /// Reads the bytes.
    ///
    /// # Errors
    /// Too few or too many bytes.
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
    fn the_bytes_of_version_3() {
        let redirect = Redirect { group: GroupId(0x0102), core: CoreId(0x0304) };
        let golden = [2, 1, 0, 0, 0, 0, 0, 0, 4, 3];
        assert_eq!((redirect.encode(), Redirect::read(&golden)), (golden, Ok(redirect)));
        assert!(Redirect::read(&golden[1..]).is_err());
    }
}
