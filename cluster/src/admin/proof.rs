//! Lets a client show that it knows the token, without sending the token.
//!
//! The reply to `--json help` names the handler's *audience*, which is the same on all nodes of one cluster. The client
//! then sends a proof in place of the token. A proof is valid only for that audience and for one command, so the
//! handler of another cluster at a mistyped address learns nothing that it could use.

use super::COMMAND_BYTES_MAX;
use crate::cluster::Cluster;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use hmac_sha256::HMAC;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

/// Returns the value that replaces the token in the header `Authorization` of a request with this body.
///
/// `audience` is the field of that name in the handler's reply to `--json help`. It changes when the node enters a
/// cluster, so read it again after the status 401.
#[must_use]
pub fn proof(token: &str, audience: &str, body: &[u8]) -> String {
    let mut mac = HMAC::new(token);
    mac.update(format!("raftyard admin {} {audience}", audience.len()));

    // This covers every command, and the task of a poll. Hashing the data of a restore would slow it down.
    mac.update(&body[..body.len().min(COMMAND_BYTES_MAX)]);

    format!("proof.{}", BASE64_URL_SAFE_NO_PAD.encode(mac.finalize()))
}

/// Returns the cluster's identity, or a value that is unique to this process while the node has no cluster.
pub(super) fn audience(cluster: &Cluster) -> String {
    static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(()));

    match cluster.router.local().manifest() {
        Some(manifest) => format!("cluster {}", manifest.identity),
        None => format!("process {:016x}", *PROCESS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_depends_on_the_token_the_audience_and_the_command() {
        let original = proof("token", "cluster 1", b"drain 1");
        assert_eq!(original, proof("token", "cluster 1", b"drain 1"));

        assert_ne!(original, proof("other", "cluster 1", b"drain 1"));
        assert_ne!(original, proof("token", "cluster 2", b"drain 1"));
        assert_ne!(original, proof("token", "cluster 1", b"drain 2"));
        assert_ne!(original, proof("token", "cluster 1drain", b" 1"));
    }
}
