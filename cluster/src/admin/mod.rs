//! An HTTP handler for the operators of a cluster: a status page, metrics, and the commands of `raftyard partitions`.
//!
//! With the feature `admin-server`, `Admin::serve` runs an HTTP server for it. To use your own server, pass its
//! requests to [`Admin::respond`].
//!
//! | Request | Response |
//! |---|---|
//! | `GET /` | The status page of the cluster. `/?key=KEY` finds a partition. |
//! | `GET /node` | The status page of this node |
//! | `GET /metrics` | The metrics of this node and of the cluster |
//! | `GET /livez` | 200, or 503 with the reason if this node needs a restart |
//! | `GET /readyz` | 200, or 503 with the reason if this node is not a member, has failed, or has not caught up yet |
//! | `POST /command` | The output of the command in the body, such as `status` or `drain 3`. The command `help` lists them. |
//!
//! Pass bodies unchanged, because they can be binary. A backup or a restore is a series of such requests, which the
//! [`client`] sends, so your server needs no streaming.
//!
//! A command that changes or copies data needs the header `Authorization: Bearer TOKEN`. Everything else works without
//! the token, but then hides the partitions' keys and the errors that may quote stored data. The page has a field for
//! the token. `raftyard partitions` sends a [proof](client::proof) in that header instead, so pass the header unchanged.
//!
//! # Examples
//!
//! ```
//! # use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec, testing::MemoryStore};
//! # use raftyard_node::{NodeId, testing::TestCluster};
//! # let config = ClusterConfig::new([NodeSpec::new(NodeId(1), "127.0.0.1:7000".parse()?)]);
//! # let cluster = Cluster::open(TestCluster::new(1).builder(NodeId(1)), config, MemoryStore::default())?;
//! use raftyard_cluster::admin::{Admin, HttpRequest};
//!
//! let admin = Admin::with_token("a long and random secret")?;
//! let request = HttpRequest::new("POST", "/command", b"balancing pause");
//! assert_eq!(admin.respond(&cluster, request).wait().status, 401);
//! let request = request.with_authorization("Bearer a long and random secret");
//! assert_eq!(admin.respond(&cluster, request).wait().status, 200);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod client;

mod backups;
mod commands;
mod inspection;
mod keys;
mod page;
mod partitions;
mod polls;
mod privacy;
mod probes;
mod proof;
mod recovery;
mod reply;
mod report;
mod risks;
#[cfg(feature = "admin-server")]
mod server;
mod settings;
mod syntax;

#[cfg(feature = "admin-server")]
pub use server::{Server, ServerTls};

use crate::cluster::Cluster;
use crate::environment::Operation;
use crate::error::Rejection;
use privacy::Access;
use reply::Reply;
use std::fmt;
use subtle::ConstantTimeEq;
use syntax::Command;

/// Maximum length of a request's body. An HTTP server need not read more than one byte beyond it.
///
/// Only a restore or a resumed backup sends more than 4,096 bytes. They adapt to a server with a lower limit.
pub const BODY_BYTES_MAX: usize = 512 << 10;
/// Maximum length of a command.
const COMMAND_BYTES_MAX: usize = 4096;
/// Minimum length of a token.
const TOKEN_BYTES_MIN: usize = 16;

/// The handler. It holds only the token.
#[derive(Clone)]
pub struct Admin {
    token: Option<String>,
}

/// The parts of an HTTP request that the handler needs.
#[derive(Clone, Copy)]
pub struct HttpRequest<'a> {
    method: &'a str,
    path: &'a str,
    body: &'a [u8],
    authorization: &'a str,
}

/// The parts of an HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The value of the header `Content-Type`.
    pub content_type: &'static str,
    /// The body.
    pub body: String,
}

impl<'a> HttpRequest<'a> {
    /// Describes a request. `path` is relative to where the handler is mounted, and includes the query.
    #[must_use]
    pub const fn new(method: &'a str, path: &'a str, body: &'a [u8]) -> HttpRequest<'a> {
        HttpRequest { method, path, body, authorization: "" }
    }

    /// Adds the value of the header `Authorization`.
    #[must_use]
    pub const fn with_authorization(self, authorization: &'a str) -> HttpRequest<'a> {
        HttpRequest { authorization, ..self }
    }

    /// The path without its query and its outer slashes.
    fn route(&self) -> &'a str {
        self.path.split('?').next().unwrap_or_default().trim_matches('/')
    }
}

impl Admin {
    /// Returns a handler that rejects every change, and never shows a stored key.
    #[must_use]
    pub const fn read_only() -> Admin {
        Admin { token: None }
    }

    /// Returns a handler that accepts changes and shows keys with this token. Spaces and line ends around the token are
    /// ignored, so you can pass the contents of a file.
    ///
    /// # Errors
    /// Returns an error unless the token is one line of at least 16 printable ASCII characters.
    pub fn with_token(token: &str) -> Result<Admin, Rejection> {
        let token = token.trim_start_matches('\u{feff}').trim();
        if token.len() < TOKEN_BYTES_MIN || !token.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
            return Err(Rejection::Invalid(format!(
                "the token must be one line of at least {TOKEN_BYTES_MIN} printable ASCII characters; create one with \
                 `openssl rand -hex 16`"
            )));
        }
        Ok(Admin { token: Some(token.to_owned()) })
    }

    /// Handles a request.
    pub fn respond(&self, cluster: &Cluster, request: HttpRequest<'_>) -> Operation<HttpResponse> {
        let cluster = cluster.current();

        match (request.method, request.route()) {
            ("GET" | "HEAD", "livez") => probes::live(cluster),
            ("GET" | "HEAD", "readyz") => probes::ready(cluster),
            // The page would show a node without any problem.
            ("GET" | "HEAD", "node") if cluster.router.membership().permanent_failure().is_some() => {
                probes::ready(cluster)
            }
            ("GET" | "HEAD", "" | "metrics" | "node") => {
                inspection::show(cluster, request.path, self.access(cluster, request))
            }
            ("POST", "command") => self.post(cluster, request).unwrap_or_else(|error| Operation::new(async { error })),
            (_, "" | "metrics" | "node" | "livez" | "readyz") => {
                Operation::new(async { HttpResponse::text(405, "use GET for this path") })
            }
            (_, "command") => {
                Operation::new(async { HttpResponse::text(405, "send the command as the body of a POST") })
            }
            _ => Operation::new(async {
                HttpResponse::text(404, "the paths are /, /node, /metrics, /livez, /readyz and /command")
            }),
        }
    }

    fn post(&self, cluster: &Cluster, request: HttpRequest<'_>) -> Result<Operation<HttpResponse>, HttpResponse> {
        if request.body.starts_with(polls::PREFIX) && request.body.len() <= BODY_BYTES_MAX {
            let result =
                self.authorize(cluster, request).and_then(|()| commands::respond_to_poll(cluster, request.body));
            return result.map_err(|reply| reply.render(false));
        }
        if request.body.len() > COMMAND_BYTES_MAX {
            return Err(HttpResponse::text(413, format_args!("a command can have at most {COMMAND_BYTES_MAX} bytes")));
        }

        let line = String::from_utf8_lossy(request.body);
        let (flags, words) = syntax::split(&line);
        let command = Command::parse(&words, flags).map_err(|text| Reply::new(400, text).render(flags.wants_json))?;

        if command.needs_token() {
            self.authorize(cluster, request).map_err(|reply| reply.render(flags.wants_json))?;
        }
        Ok(commands::respond(cluster, command, flags, self.access(cluster, request), words.join(" ")))
    }

    fn access(&self, cluster: &Cluster, request: HttpRequest<'_>) -> Access {
        match self.token {
            Some(_) if self.authorize(cluster, request).is_ok() => Access::Granted,
            Some(_) => Access::NeedsToken,
            None => Access::Unavailable,
        }
    }

    fn authorize(&self, cluster: &Cluster, request: HttpRequest<'_>) -> Result<(), Reply> {
        let Some(token) = &self.token else {
            return Err(Reply::new(403, "this node has no token, so it changes nothing; restart it with a token"));
        };

        let header = request.authorization.trim().split_once(' ');
        let offered = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, value)| value.trim());
        let is_offered = |expected: &str| offered.is_some_and(|own| own.as_bytes().ct_eq(expected.as_bytes()).into());

        if is_offered(token) || is_offered(&proof::proof(token, &proof::audience(cluster), request.body)) {
            return Ok(());
        }
        Err(Reply::new(401, "the token is missing or wrong; pass the node's token with --token-file"))
    }
}

impl HttpResponse {
    fn text(status: u16, text: impl fmt::Display) -> HttpResponse {
        HttpResponse {
            status,
            content_type: if status == 503 { client::UNAVAILABLE_CONTENT_TYPE } else { "text/plain; charset=utf-8" },
            body: format!("{}\n", text.to_string().trim_end()),
        }
    }
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("has_token", &self.token.is_some()).finish()
    }
}

impl fmt::Debug for HttpRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpRequest").field("method", &self.method).field("path", &self.path).finish_non_exhaustive()
    }
}
