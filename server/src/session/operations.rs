//! Authorizes the command `RAFTYARD`, and writes the audit log of admin operations.

use super::ClientSession;
use crate::log::AUDIT;
use crate::membership::protocol::Request;
use crate::reply::Reply;
use bytes::Bytes;
use std::sync::Arc;

/// The maximum number of characters of a request that are logged.
const LOGGED_CHARS_MAX: usize = 256;
const ADMIN_REQUIRED: &str =
    "REFUSED this operation requires the admin password (pass --admin-password-file or set RAFTYARD_ADMIN_PASSWORD)";

impl ClientSession {
    /// Answers `RAFTYARD` for an authenticated connection, given the arguments after the command's name.
    pub(crate) fn handle_admin_command(&self, mut arguments: Vec<Bytes>) -> impl Future<Output = Reply> + use<> {
        let (front, source) = (Arc::clone(&self.front), self.client.address);
        let authorized = self.authorize(&mut arguments);
        async move {
            let logged = match authorized {
                Ok(logged) => logged,
                Err(refusal) => return refusal,
            };
            let reply = front.membership.answer(arguments).await;
            if let (Some(request), Reply::Error(error)) = (logged, &reply) {
                tracing::info!(target: AUDIT, %source, %request, "admin operation not completed: {error}");
            }
            reply
        }
    }

    /// Checks the connection's role and logs an admin operation. Returns the request's text if it was logged.
    ///
    /// Every request is an admin operation unless it is listed here, so a new kind of request is protected by default.
    fn authorize(&self, arguments: &mut [Bytes]) -> Result<Option<String>, Reply> {
        // The membership component rejects a request that it cannot parse.
        let Some(Ok(mut request)) = arguments.first().map(|json| serde_json::from_slice(json)) else { return Ok(None) };
        let (source, credentials) = (self.client.address, self.front.credentials());
        let is_admin = self.login.role.is_some_and(|role| credentials.may_administer(role));
        match &mut request {
            Request::Status | Request::Problems | Request::Survey => Ok(None),
            Request::Report { .. } if is_admin => Ok(None),
            // The sender of a report request announces a member's address, which an application must not do.
            Request::Report { from, .. } => {
                *from = None;
                arguments[0] = serde_json::to_vec(&request).expect("plain data").into();
                Ok(None)
            }
            Request::Sizes if is_admin => Ok(None),
            // A download is logged once, with its first chunk.
            Request::Read { offset: 1.., .. } if is_admin => Ok(None),
            _ if is_admin => {
                let request = describe(&request);
                tracing::info!(target: AUDIT, %source, %request, "admin operation");
                Ok(Some(request))
            }
            _ => {
                tracing::warn!(target: AUDIT, %source, request = %describe(&request), "admin operation denied");
                Err(Reply::error(ADMIN_REQUIRED))
            }
        }
    }
}

/// Encodes the parsed request again, so that a client cannot put line breaks or padding into the log. JSON escapes only
/// the ASCII control characters, so this also escapes all non-ASCII characters, which include further line breaks.
fn describe(request: &Request) -> String {
    let json = serde_json::to_string(request).expect("plain data");
    let escape = |character: char| match character {
        ' '..='~' => character.to_string(),
        _ => character.escape_unicode().to_string(),
    };
    json.chars().take(LOGGED_CHARS_MAX).map(escape).collect()
}
