//! Supports the admin handler of release 0.1.5. Delete this module when that release is no longer supported.

use super::UNAUTHORIZED;
use raftyard_cluster::admin::client::Response;
use raftyard_terminal::print_error;
use serde_json::Value;

/// The login to a handler that can neither check a proof nor give one, and that accepts only the token itself.
///
/// Such a handler shows everything without the token, so it gets the token only for a command that it has rejected.
#[derive(Default)]
pub(super) struct Login {
    has_accepted_token: bool,
}

impl Login {
    /// Whether the first attempt of a request carries the token.
    pub(super) fn volunteers_token(&self, is_poll: bool) -> bool {
        is_poll && self.has_accepted_token
    }

    /// Handles the response to a request that has carried the token.
    pub(super) fn handle_response(&mut self, response: &Response) {
        self.has_accepted_token = response.status != UNAUTHORIZED;

        if !self.has_accepted_token {
            print_error(
                "raftyard partitions: warning: this node runs release 0.1.5, which needs the token itself; if the node \
                 belongs to another cluster, replace your token",
            );
        }
    }
}

/// Whether a reply to `may-stop` reports a mistyped id. The reply has no field for that.
pub(super) fn names_unknown_node(reply: &Value) -> bool {
    reply["message"].as_str().is_some_and(|message| message.ends_with("is not part of the cluster"))
}
