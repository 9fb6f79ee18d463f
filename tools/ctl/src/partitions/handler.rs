//! Authenticates to an admin handler. The address may be mistyped, so the handler gets a proof instead of the token.

use super::http::{HttpClient, Limit};
use super::{UNAUTHORIZED, UNAVAILABLE, previous_release};
use raftyard_cluster::admin::client::{Response, proof};
use raftyard_terminal::text_file;
use serde_json::Value;
use std::io;
use std::path::Path;

/// A command that needs no token, and whose reply identifies the handler.
const PROBE: &[u8] = b"--json help";

/// The admin handler at one address.
pub(super) struct Handler {
    http: HttpClient,
    token: Option<String>,
    /// This is `None` until the handler has replied to [`PROBE`].
    login: Option<Login>,
}

/// How a handler expects the client to authenticate.
enum Login {
    Proof { audience: String },
    PreviousRelease(previous_release::Login),
}

impl Handler {
    pub(super) fn new(http: HttpClient, token_file: Option<&Path>) -> io::Result<Handler> {
        Ok(Handler { http, token: token_file.map(read_token).transpose()?, login: None })
    }

    /// The error has the kind `NotConnected` if the node may only be down for the moment.
    pub(super) fn post(&mut self, body: &[u8], is_repeatable: bool, limit: Limit<'_>) -> io::Result<Response> {
        if self.login.is_none()
            && let Some(unavailable) = self.identify(limit)?
        {
            return Ok(unavailable);
        }

        let credential = self.credential(body, is_repeatable);
        let response = self.http.post(body, credential.as_deref(), is_repeatable, limit)?;
        if response.status != UNAUTHORIZED || self.token.is_none() {
            return Ok(response);
        }

        // A rejected request has no effect. The node may have entered a cluster or changed its release meanwhile.
        if let Some(unavailable) = self.identify(limit)? {
            return Ok(unavailable);
        }
        match (&self.token, &mut self.login) {
            (Some(token), Some(Login::PreviousRelease(login))) => {
                let response = self.http.post(body, Some(token), is_repeatable, limit)?;
                login.handle_response(&response);
                Ok(response)
            }
            _ => {
                let credential = self.credential(body, is_repeatable);
                self.http.post(body, credential.as_deref(), is_repeatable, limit)
            }
        }
    }

    /// Learns how the handler expects the client to authenticate. Returns the response if the program is still starting.
    fn identify(&mut self, limit: Limit<'_>) -> io::Result<Option<Response>> {
        let response = self.http.post(PROBE, None, false, limit)?;
        if response.status == UNAVAILABLE {
            return Ok(Some(response));
        }

        self.login = Some(Login::of(&response).ok_or_else(|| self.http.no_handler())?);
        Ok(None)
    }

    fn credential(&self, body: &[u8], is_poll: bool) -> Option<String> {
        let token = self.token.as_ref()?;

        match self.login.as_ref()? {
            Login::Proof { audience } => Some(proof(token, audience, body)),
            Login::PreviousRelease(login) => login.volunteers_token(is_poll).then(|| token.clone()),
        }
    }
}

impl Login {
    /// Returns `None` unless the response is an admin handler's reply to [`PROBE`].
    fn of(response: &Response) -> Option<Login> {
        let reply: Value = serde_json::from_str(&response.body).ok()?;
        if !["usage", "purpose"].iter().all(|field| reply["commands"][0][field].is_string()) {
            return None;
        }

        Some(match reply["audience"].as_str() {
            Some(audience) => Login::Proof { audience: audience.to_owned() },
            None => Login::PreviousRelease(previous_release::Login::default()),
        })
    }
}

fn read_token(file: &Path) -> io::Result<String> {
    let unreadable = |error| io::Error::other(format!("cannot read the token from {}: {error}", file.display()));
    let token = text_file::read(file).map_err(unreadable)?.trim().to_owned();

    if !token.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
        return Err(io::Error::other("the token file must contain one line of printable ASCII characters"));
    }
    Ok(token)
}
