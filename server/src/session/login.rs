//! The node's side of authentication: `AUTH` with a password, and the [challenge-response login](proof).

use super::USER;
use crate::credentials::proof::{self, Challenge, Side};
use crate::credentials::{Credentials, Role};
use crate::front::Frontend;
use crate::reply::{OK, Reply};

const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// The authentication state of one connection.
pub(super) struct Login {
    /// `None` until the connection has authenticated.
    pub(super) role: Option<Role>,
    /// The challenge that awaits a proof. Each challenge permits one attempt.
    challenge: Option<Box<Challenge>>,
}

impl Login {
    pub(super) fn new(front: &Frontend) -> Login {
        Login { role: front.credentials().anonymous_role(), challenge: None }
    }

    pub(super) fn with_password(&mut self, front: &Frontend, user: &[u8], password: &[u8]) -> Result<Reply, String> {
        let credentials = front.credentials();
        let role = credentials.role_of(password);
        // A node without a client password accepts any password.
        self.role = Some(role.or(credentials.anonymous_role()).filter(|_| user == USER).ok_or(WRONGPASS)?);
        Ok(OK)
    }

    /// Handles `AUTH user argument`, where the user name may select a step of the challenge-response login.
    pub(super) fn with_user(&mut self, front: &Frontend, user: &[u8], argument: &[u8]) -> Result<Reply, String> {
        match str::from_utf8(user) {
            Ok(proof::CHALLENGE_USER) => self.issue_challenge(front, argument),
            Ok(proof::PROOF_USER) => self.check_proofs(front, argument),
            _ => self.with_password(front, user, argument),
        }
    }

    fn issue_challenge(&mut self, front: &Frontend, nonce: &[u8]) -> Result<Reply, String> {
        if front.credentials().is_empty() {
            return Ok(OK);
        }
        let challenge = Challenge::new(nonce, front.membership.nodes().ports.clients.clone()).ok_or(WRONGPASS)?;
        Ok(Reply::text(self.challenge.insert(Box::new(challenge)).to_string()))
    }

    fn check_proofs(&mut self, front: &Frontend, proofs: &[u8]) -> Result<Reply, String> {
        let (challenge, credentials) = (self.challenge.take().ok_or(WRONGPASS)?, front.credentials());
        let proofs = || proofs.split(|byte| *byte == b' ').take(Credentials::PASSWORDS_MAX);
        let (role, password) = credentials
            .iter()
            .find(|(_, password)| proofs().any(|proof| challenge.verify(Side::Caller, password, proof)))
            .ok_or(WRONGPASS)?;
        self.role = Some(role);
        Ok(Reply::text(challenge.prove(Side::Node, password)))
    }
}
