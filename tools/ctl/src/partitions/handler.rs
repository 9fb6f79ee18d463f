//! Authenticates to an admin handler. The address may be mistyped, so the handler gets a proof instead of the token.

use super::http::{HttpClient, Limit};
use super::{UNAUTHORIZED, UNAVAILABLE, previous_release};
use raftyard_cluster::admin::client::{Response, proof};
use raftyard_terminal::text_file;
use serde_json::Value;
use std::io::{self, ErrorKind};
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

    /// The error has the kind `NotConnected` if the node may only be down for the moment, and the kind `TimedOut` if
    /// the outcome is unknown.
    pub(super) fn post(&mut self, body: &[u8], is_repeatable: bool, limit: Limit<'_>) -> io::Result<Response> {
        self.exchange(body, is_repeatable, limit).map_err(|error| {
            if error.kind() != ErrorKind::TimedOut {
                return error;
            }

            let advice = "check with the command status whether a change has taken effect";
            io::Error::new(ErrorKind::TimedOut, format!("the outcome is unknown, because {error}; {advice}"))
        })
    }

    fn exchange(&mut self, body: &[u8], is_repeatable: bool, limit: Limit<'_>) -> io::Result<Response> {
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
        self.http.has_marked_responses = false;
        let response = self.http.post(PROBE, None, false, limit).map_err(|error| {
            if error.kind() != ErrorKind::TimedOut {
                return error;
            }

            let advice = "the command has had no effect, so check the port and --tls-ca, and repeat it";
            io::Error::new(ErrorKind::NotConnected, format!("{error}; {advice}"))
        })?;
        if response.status == UNAVAILABLE {
            return Ok(Some(response));
        }

        self.login = Some(Login::of(&response).ok_or_else(|| self.http.no_handler())?);
        self.http.has_marked_responses = matches!(self.login, Some(Login::Proof { .. }));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partitions::http::Endpoint;
    use raftyard_cluster::admin::client::UNAVAILABLE_CONTENT_TYPE;
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;
    use std::time::Duration;

    const HELP: (u16, &str) = (200, r#"{"commands":[{"usage":"","purpose":""}],"audience":""}"#);
    const OWN_FAILURE: (u16, &str) = (503, "no leader\n");

    /// Sends a command to a server that has these responses, in plain text.
    fn post_with_responses(responses: &[(u16, &str)]) -> io::Result<Response> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
        let mut handler = Handler::new(HttpClient::new(endpoint, None).unwrap(), None).unwrap();

        let serve = || {
            for ((status, body), socket) in responses.iter().zip(listener.incoming()) {
                let mut reader = BufReader::new(socket.unwrap());
                let head: Vec<_> =
                    reader.by_ref().lines().map_while(Result::ok).take_while(|own| !own.is_empty()).collect();
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
                reader.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();

                let kind = if *body == OWN_FAILURE.1 { UNAVAILABLE_CONTENT_TYPE } else { "text/plain" };
                let headers = format!("content-type: {kind}\r\ncontent-length: {}", body.len());
                write!(reader.get_mut(), "HTTP/1.1 {status} Done\r\n{headers}\r\n\r\n{body}").unwrap();
            }
        };

        std::thread::scope(|scope| {
            scope.spawn(serve);
            handler.post(b"remove 4", false, Limit { timeout: Duration::MAX, is_interrupted: &|| false })
        })
    }

    #[test]
    fn a_proxy_that_gives_up_on_a_command_leaves_its_outcome_unknown() {
        for response in [
            (504, "too slow\n"),
            (502, "bad gateway\n"),
            (408, "idle"),
            (503, "the node has reset"),
            (503, "timeout\n"),
        ] {
            let error = post_with_responses(&[HELP, response]).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::TimedOut, "{response:?}");
            assert!(error.to_string().starts_with("the outcome is unknown"), "{error}");
        }

        assert_eq!(post_with_responses(&[HELP, OWN_FAILURE]).unwrap().status, UNAVAILABLE);
    }

    #[test]
    fn a_command_that_was_never_sent_has_had_no_effect() {
        let error = post_with_responses(&[(504, "too slow")]).unwrap_err();
        assert!(error.kind() == ErrorKind::NotConnected && error.to_string().contains("no effect"), "{error}");
    }
}
