//! How a node that has lost its replica of a group asks for a replacement. Encoded by hand, like the handshake, because
//! such frames are rare.

use super::frame::FrameError;
use raftyard_raft::{GroupId, ReplicaId};

/// A request for a new replica. A node that has lost its replica sends it to the group's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplacementRequest {
    /// The group.
    pub group: GroupId,
    /// Identifies the request. The reply repeats it.
    pub token: u64,
    /// The replica that will replace the lost replica. It already exists on disk, and is empty. Zero means that the
    /// node has not created it yet, because the node does not know which replica ids are free.
    pub newcomer: ReplicaId,
}

/// The leader's reply if the new replica needs another id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplacementAnswer {
    /// The group.
    pub group: GroupId,
    /// The token of the request.
    pub token: u64,
    /// The highest replica id that the group has ever had. The value is current, because the leader confirmed its leadership
    /// after it received the request.
    pub highest: ReplicaId,
}

impl ReplacementRequest {
    /// Returns the encoded frame body.
    #[must_use]
    pub fn encode(&self) -> [u8; 24] {
        encode([self.group.0, self.token, self.newcomer.0])
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length.
    pub fn read(bytes: &[u8]) -> Result<ReplacementRequest, FrameError> {
        let [group, token, newcomer] = decode(bytes)?;
        Ok(ReplacementRequest { group: GroupId(group), token, newcomer: ReplicaId(newcomer) })
    }
}

impl ReplacementAnswer {
    /// Returns the encoded frame body.
    #[must_use]
    pub fn encode(&self) -> [u8; 24] {
        encode([self.group.0, self.token, self.highest.0])
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length.
    pub fn read(bytes: &[u8]) -> Result<ReplacementAnswer, FrameError> {
        let [group, token, highest] = decode(bytes)?;
        Ok(ReplacementAnswer { group: GroupId(group), token, highest: ReplicaId(highest) })
    }
}

fn encode(numbers: [u64; 3]) -> [u8; 24] {
    let mut bytes = [0; 24];
    for (place, number) in bytes.as_chunks_mut().0.iter_mut().zip(numbers) {
        *place = number.to_le_bytes();
    }
    bytes
}

fn decode(bytes: &[u8]) -> Result<[u64; 3], FrameError> {
    let bytes: &[u8; 24] =
        bytes.try_into().map_err(|_| FrameError::Body("a replica replacement message must be 24 bytes long"))?;
    let mut numbers = [0; 3];
    for (number, place) in numbers.iter_mut().zip(bytes.as_chunks().0) {
        *number = u64::from_le_bytes(*place);
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacement_encoding_is_stable() {
        let request = ReplacementRequest { group: GroupId(0x0102), token: 3, newcomer: ReplicaId(4) };
        let mut golden = [0; 24];
        (golden[0], golden[1], golden[8], golden[16]) = (2, 1, 3, 4);
        assert_eq!(request.encode(), golden);
        assert_eq!(ReplacementRequest::read(&golden), Ok(request));
        let answer = ReplacementAnswer { group: GroupId(0x0102), token: 3, highest: ReplicaId(4) };
        assert_eq!((answer.encode(), ReplacementAnswer::read(&golden)), (golden, Ok(answer)));
        assert!(ReplacementRequest::read(&golden[1..]).is_err());
    }
}
