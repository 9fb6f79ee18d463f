//! Decides whether a client may make a request, and which component handles the request.

use crate::commands::client::{Client, Plan, Topic, Work};
use crate::front::clients::{Class, Permit};
use crate::front::{Frontend, Groups};
use crate::reply::{OK, Reply};
use crate::request::Request;
use crate::session::ClientSession;
use crate::{cluster, outcome};
use bytes::Bytes;
use std::sync::Arc;

/// The commands that are served while no node is attached.
const WITHOUT_NODE: [(&[u8], Topic); 4] =
    [(b"auth", Topic::Auth), (b"hello", Topic::Hello), (b"quit", Topic::Quit), (b"raftyard", Topic::Raftyard)];

pub(super) struct Dispatch {
    front: Arc<Frontend>,
    pub(super) permit: Permit,
    pub(super) session: ClientSession,
    pub(super) commands: Client,
    /// Whether the connection has sent any command other than `AUTH` and `RAFTYARD`.
    is_client: bool,
}

/// Whether a request is a line of HTTP. A web page can make a browser send HTTP to any port, with commands in the body.
pub(super) fn is_http(request: Request<'_>) -> bool {
    let name = request.name();
    name.eq_ignore_ascii_case(b"post") || name.get(..5).is_some_and(|name| name.eq_ignore_ascii_case(b"host:"))
}

pub(super) fn topic_without_node(request: Request<'_>) -> Option<Topic> {
    WITHOUT_NODE.iter().find(|(name, _)| name.eq_ignore_ascii_case(request.name())).map(|(_, topic)| *topic)
}

impl Dispatch {
    pub(super) fn new(front: Arc<Frontend>, permit: Permit) -> Dispatch {
        let session = ClientSession::new(Arc::clone(&front), Arc::clone(&permit.client));
        let commands = Client::new(permit.client.core, front.limits.request_bytes_max);
        Dispatch { front, permit, session, commands, is_client: false }
    }

    pub(super) fn plan(&mut self, groups: Option<&Groups>, request: Request<'_>) -> Work {
        if !self.is_client && !self.reserve_capacity(request) {
            self.session.leaves = true;
            return Work::Done(self.front.clients.reject());
        }
        let authenticated = self.session.is_authenticated();
        let Some(groups) = groups.filter(|_| authenticated) else {
            return match topic_without_node(request) {
                Some(topic) if authenticated || !matches!(topic, Topic::Raftyard) => self.answer(topic, request),
                _ if authenticated => {
                    let redirect = outcome::redirect(&self.front.membership, request);
                    self.reject(request, redirect.unwrap_or_else(|| self.front.unavailable()))
                }
                _ => self.reject(request, Reply::error("NOAUTH Authentication required.")),
            };
        };
        match self.commands.plan(&groups.store, request) {
            Plan::Job(job) => Work::Job(job),
            Plan::Topic(topic) => self.answer(topic, request),
            Plan::Failed(failure) => Work::Done(outcome::of_failure(&self.front.membership, failure)),
            Plan::Reply(reply) => Work::Done(reply),
        }
    }

    /// Rejects a request, and also the transaction that the request starts or belongs to.
    pub(super) fn reject(&mut self, request: Request<'_>, reply: Reply) -> Work {
        self.commands.reject(request.name());
        Work::Done(reply)
    }

    /// Updates what `CLIENT LIST` shows.
    pub(super) fn publish(&self) {
        let mut details = self.permit.client.details();
        details.version = self.session.version;
        details.reads_anywhere = self.commands.reads_anywhere();
        details.queued = self.commands.queued();
        details.last_command = Some(self.commands.last_command());
    }

    fn reserve_capacity(&mut self, request: Request<'_>) -> bool {
        match topic_without_node(request) {
            Some(Topic::Auth) => true,
            Some(Topic::Raftyard) => {
                !self.session.is_authenticated()
                    || self.permit.move_to(Class::Control)
                    || self.permit.move_to(Class::Client)
            }
            _ => {
                self.is_client = true;
                self.permit.move_to(Class::Client)
            }
        }
    }

    fn answer(&mut self, topic: Topic, request: Request<'_>) -> Work {
        self.publish();
        let (front, client) = (Arc::clone(&self.front), &self.permit.client);
        Work::Done(match topic {
            Topic::Quit => {
                self.session.leaves = true;
                OK
            }
            Topic::Reset => self.session.reset(),
            Topic::Hello => self.session.hello(request).unwrap_or_else(Reply::error),
            Topic::Auth => self.session.auth(request).unwrap_or_else(Reply::error),
            Topic::Client => self.session.client(request).unwrap_or_else(Reply::error),
            Topic::Config => cluster::config(&front, client, request),
            Topic::Cluster => return cluster::plan(front, client.core, request),
            Topic::Info => return Work::Question(cluster::info(front, Arc::clone(client), request)),
            Topic::Raftyard => {
                let arguments = request.from(1).map(Bytes::copy_from_slice).collect();
                return Work::Question(Box::pin(self.session.handle_admin_command(arguments)));
            }
        })
    }
}
