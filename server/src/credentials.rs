//! The passwords of a node or of a command, and the role that each password grants.

pub(super) mod proof;

use std::fmt;
use subtle::ConstantTimeEq;

/// A password, which is never empty and never appears in debug output.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Password(String);

/// What an authenticated connection may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Reads and writes keys. Without an admin password, this role may also administer the cluster.
    Client,
    Admin,
}

/// The passwords that grant one role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Passwords {
    pub(super) current: Option<Password>,
    /// A second valid password during a rotation. It is set only together with `current`.
    pub(super) alternate: Option<Password>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Credentials {
    pub(super) client: Passwords,
    pub(super) admin: Passwords,
}

impl Password {
    /// Returns `None` for an empty text.
    pub(super) fn new(text: &str) -> Option<Password> {
        (!text.is_empty()).then(|| Password(text.to_owned()))
    }

    pub(super) fn reveal(&self) -> &str {
        &self.0
    }

    /// The time that the comparison takes depends only on the length of `given`.
    fn matches(&self, given: &[u8]) -> bool {
        let pairs = given.iter().zip(self.0.as_bytes().iter().cycle());
        pairs.fold(given.len().ct_eq(&self.0.len()), |same, (given, right)| same & given.ct_eq(right)).into()
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

impl Passwords {
    pub(super) fn is_set(&self) -> bool {
        self.current.is_some()
    }

    pub(super) fn contains(&self, password: &Password) -> bool {
        self.iter().any(|own| own == password)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Password> {
        self.current.iter().chain(&self.alternate)
    }
}

impl Credentials {
    /// The maximum number of passwords: two for each role.
    pub(super) const PASSWORDS_MAX: usize = 4;

    /// All passwords with their roles. The admin passwords come first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Role, &Password)> {
        let admin = self.admin.iter().map(|password| (Role::Admin, password));
        admin.chain(self.client.iter().map(|password| (Role::Client, password)))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// The role of a connection that has not sent a password, or `None` if it must send one.
    pub(super) fn anonymous_role(&self) -> Option<Role> {
        (!self.client.is_set()).then_some(Role::Client)
    }

    /// The role that the password `given` grants.
    pub(super) fn role_of(&self, given: &[u8]) -> Option<Role> {
        self.iter().find(|(_, password)| password.matches(given)).map(|(role, _)| role)
    }

    pub(super) fn may_administer(&self, role: Role) -> bool {
        role == Role::Admin || !self.admin.is_set()
    }

    /// The passwords that a node uses with its peers. Once there is an admin password, the client password no longer
    /// identifies a node, because every application has it.
    pub(super) fn for_peers(&self) -> Credentials {
        let client = if self.admin.is_set() { Passwords::default() } else { self.client.clone() };
        Credentials { client, admin: self.admin.clone() }
    }
}
