//! The challenge-response login of nodes and operator commands, in which neither side sends a password.
//!
//! 1. The caller sends `AUTH raftyard-challenge NONCE`. The node replies with a [`Challenge`], or with `OK` if it has no
//!    passwords.
//! 2. The caller sends `AUTH raftyard-proof PROOFS`, with one proof for each of its passwords.
//! 3. If a proof matches one of the node's passwords, the node replies with its own proof for that password.
//!
//! The caller goes first, so a stranger that connects to a node receives nothing that depends on a password.

use super::Password;
use raftyard_beacon::Address;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use std::fmt;
use subtle::ConstantTimeEq;

pub(crate) const CHALLENGE_USER: &str = "raftyard-challenge";
pub(crate) const PROOF_USER: &str = "raftyard-proof";
const NONCE_BYTES: usize = 16;

/// The side that gives a proof. The sides' proofs differ, so that a peer cannot send a proof back to its sender.
#[derive(Clone, Copy)]
pub(crate) enum Side {
    Caller,
    Node,
}

/// The values that the proofs of one login cover. The text form is `CALLER_NONCE NODE_NONCE ADDRESS`.
pub(crate) struct Challenge {
    caller_nonce: String,
    node_nonce: String,
    /// The client address that the node advertises. It lets the caller detect a peer that relays the login to a node.
    pub(crate) address: Address,
}

/// Returns a random value for one login.
pub(crate) fn nonce() -> String {
    let mut bytes = [0; NONCE_BYTES];
    SystemRandom::new().fill(&mut bytes).expect("getrandom works on every supported kernel");
    hex(&bytes)
}

impl Challenge {
    /// Creates a node's challenge. Returns `None` if the caller's nonce is malformed.
    pub(crate) fn new(caller_nonce: &[u8], address: Address) -> Option<Challenge> {
        Some(Challenge { caller_nonce: parse_nonce(caller_nonce)?, node_nonce: nonce(), address })
    }

    /// Parses a node's reply. Returns `None` unless the reply is a challenge for `caller_nonce`.
    pub(crate) fn parse(reply: &[u8], caller_nonce: &str) -> Option<Challenge> {
        let rest = str::from_utf8(reply).ok()?.strip_prefix(caller_nonce)?.strip_prefix(' ')?;
        let (node_nonce, address) = rest.split_once(' ')?;
        let (node_nonce, address) = (parse_nonce(node_nonce.as_bytes())?, address.parse().ok()?);
        Some(Challenge { caller_nonce: caller_nonce.to_owned(), node_nonce, address })
    }

    pub(crate) fn prove(&self, side: Side, password: &Password) -> String {
        let side = match side {
            Side::Caller => "caller",
            Side::Node => "node",
        };
        let key = hmac::Key::new(hmac::HMAC_SHA256, password.reveal().as_bytes());
        hex(hmac::sign(&key, format!("raftyard login {side} {self}").as_bytes()).as_ref())
    }

    pub(crate) fn verify(&self, side: Side, password: &Password, proof: &[u8]) -> bool {
        self.prove(side, password).as_bytes().ct_eq(proof).into()
    }
}

impl fmt::Display for Challenge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.caller_nonce, self.node_nonce, self.address)
    }
}

fn parse_nonce(text: &[u8]) -> Option<String> {
    let is_valid = text.len() == 2 * NONCE_BYTES && text.iter().all(u8::is_ascii_hexdigit);
    is_valid.then(|| String::from_utf8_lossy(text).into_owned())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_valid_for_one_password_side_login_and_address() {
        let [password, other] = ["secret", "other"].map(|text| Password::new(text).expect("not empty"));
        let caller_nonce = nonce();
        let issue = || Challenge::new(caller_nonce.as_bytes(), "a:1".parse().expect("valid")).expect("a nonce");
        let issued = issue();
        let received = |text: String| Challenge::parse(text.as_bytes(), &caller_nonce).expect("a challenge");
        let proof = received(issued.to_string()).prove(Side::Caller, &password);

        assert!(issued.verify(Side::Caller, &password, proof.as_bytes()));
        assert!(!issued.verify(Side::Caller, &other, proof.as_bytes()));
        assert!(!issued.verify(Side::Node, &password, proof.as_bytes()));
        assert!(!issue().verify(Side::Caller, &password, proof.as_bytes()));
        let relayed = received(issued.to_string().replace("a:1", "b:1")).prove(Side::Caller, &password);
        assert!(!issued.verify(Side::Caller, &password, relayed.as_bytes()));
        assert!(Challenge::parse(issued.to_string().as_bytes(), &nonce()).is_none(), "a replayed challenge");
    }
}
