//! The complete command lines for a node that is in no cluster.

use super::html::Text;
use crate::admin::syntax;
use crate::status::{ClusterStatus, ProblemKind};
use raftyard_node::NodeId;
use raftyard_node::service::Ticket;
use std::fmt::{self, Formatter};
use std::net::SocketAddr;

/// Only the browser knows the handler's address, so the script fills it in.
const OWN_ADDRESS: &str = "<span data-address>ADMIN</span>";

/// Spells out the commands that the node's problem names. `listen` is its address for other nodes.
pub(super) fn write(f: &mut Formatter<'_>, status: &ClusterStatus, listen: Option<SocketAddr>) -> fmt::Result {
    let Some(problem) = status.problems.iter().find(|problem| problem.kind == ProblemKind::NotMember) else {
        return Ok(());
    };
    let named = [&problem.text, &problem.advice].into_iter().flat_map(|text| text.split('`').skip(1).step_by(2));
    let commands: Vec<_> = named.filter_map(|words| Some((words, syntax::find(words.split(' ').next()?)?))).collect();
    if commands.is_empty() {
        return Ok(());
    }

    f.write_str(r#"<section id="commands"><h2>Commands</h2><ul class="card">"#)?;
    for (words, (usage, purpose)) in commands {
        f.write_str("<li><div>")?;

        match words {
            "create" => write_create(f, status, listen, usage)?,
            _ => {
                let line = if words.contains(' ') { words } else { usage };
                write!(f, "{purpose}:<pre>raftyard partitions MEMBER {}</pre>", Text::sentence(line))?;
            }
        }
        writeln!(f, "</div>")?;
    }

    f.write_str(
        r#"</ul><p class="note">MEMBER is the address of a member's page. Set RAFTYARD_TOKEN_FILE to the file "#,
    )?;
    f.write_str("with the node's token, or add <kbd>--token-file FILE</kbd>.</p></section>")
}

fn write_create(f: &mut Formatter<'_>, status: &ClusterStatus, listen: Option<SocketAddr>, usage: &str) -> fmt::Result {
    let address = match listen {
        Some(listen) if listen.ip().is_unspecified() => format!("HOST:{}", listen.port()),
        Some(listen) => listen.to_string(),
        None => "HOST:PORT".to_owned(),
    };

    // A node that waits for its id takes the id in this command.
    let id = if Ticket::of(status.node).is_some() { NodeId(1) } else { status.node };

    write!(f, "Create a new cluster. Append its other nodes, as in <kbd>{usage}</kbd>:")?;
    write!(f, "<pre>raftyard partitions {OWN_ADDRESS} create {id} {address}</pre>")
}
