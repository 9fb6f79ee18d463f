//! The status page of a cluster: one document without external resources, which the node renders completely.
//!
//! Every list and every text has a limit, so the page stays below 1 MB for any cluster. Any text that is not a literal
//! or a number must pass through [`html::Text`]. The scripts only refresh the page and send the token.

mod activity;
mod html;
mod joining;
mod key_space;
mod labels;
mod nodes;
mod partitions;
mod query;
mod summary;
#[cfg(test)]
mod tests;

pub(super) use query::Query;

use super::privacy::Access;
use crate::status::ClusterStatus;
use html::Text;
use raftyard_node::service::Ticket;
use std::fmt::{self, Formatter};
use std::net::SocketAddr;

const STYLE: &str = include_str!("page.css");
/// The server's page has the same script.
const SCRIPT: &str = include_str!("page.js");
const TOKEN_SCRIPT: &str = include_str!("token.js");

/// The field has no name, so that a browser without scripts cannot put the token into a URL.
const TOKEN_FORM: &str = r#"<form id="token"><input type="password" aria-label="Token" placeholder="Token" required
 pattern="[ -~]*" autocomplete="off"><button>Show keys</button></form>"#;

const HEAD: &str = r#"<!doctype html>
<html lang="en" data-timeout-ms="20000">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="content-security-policy" content="default-src 'none'; style-src 'unsafe-inline';
 script-src 'unsafe-inline'; connect-src 'self'; img-src data:; form-action 'self'; base-uri 'none'">
<noscript><meta http-equiv="refresh" content="15"></noscript>
<link rel="icon" href="data:,">"#;

pub(super) struct Page<'a> {
    /// The status must already lack the data that `access` does not cover.
    pub(super) status: &'a ClusterStatus,
    pub(super) query: &'a Query,
    pub(super) access: Access,
    /// Where the node listens for other nodes, if it has not entered a cluster yet.
    pub(super) listen: Option<SocketAddr>,
}

impl fmt::Display for Page<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (_, state) = summary::state(self.status);
        writeln!(f, "{HEAD}\n<title>{state} - Raftyard</title>\n<style>\n{STYLE}</style>")?;

        self.write_header(f)?;
        f.write_str(r#"<p id="stale" role="alert" hidden></p><main>"#)?;
        self.write_sections(f)?;

        let token_script = if self.access == Access::NeedsToken { TOKEN_SCRIPT } else { "" };
        writeln!(f, "</main>\n<script>\n{SCRIPT}{token_script}</script>\n</html>")
    }
}

impl Page<'_> {
    /// A refresh leaves the header alone, so it never disturbs the typing of a key.
    fn write_header(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let typed = if self.access == Access::Granted { self.query.typed.as_str() } else { "" };
        let token_form = if self.access == Access::NeedsToken { TOKEN_FORM } else { "" };
        let node = self.status.node;
        let name = if Ticket::of(node).is_some() { "This node".to_owned() } else { format!("Node {node}") };

        writeln!(
            f,
            r##"<header><a class="brand" href="?">Raftyard</a>
<form role="search" action="#"><input type="search" name="key" value="{}" aria-label="Key" spellcheck="false"
 autocapitalize="off" placeholder="Find a key's partition, such as user/42 or \x00\xff"><button>Find</button></form>
{token_form}<nav><small id="updated"></small>
<a href="node">{name}</a> <a href="metrics">Metrics</a></nav></header>"##,
            Text::long(typed)
        )
    }

    fn write_sections(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Page { status, query, access, listen } = *self;
        let selection = query.select(&status.partitions, access == Access::Granted);

        summary::write_headline(f, status)?;
        match (access, &query.key) {
            (Access::Granted, Some(key)) => partitions::write_search_result(f, &selection, key)?,
            (Access::Granted, None) => {}
            (Access::NeedsToken, _) => write_hidden_note(f, "Enter the token to see them.")?,
            (Access::Unavailable, _) => write_hidden_note(f, "Restart the node with a token to see them.")?,
        }
        summary::write_problems(f, status)?;
        if status.nodes.is_empty() {
            return joining::write(f, status, listen);
        }

        partitions::write_quarantined(f, status)?;
        nodes::write(f, status)?;
        key_space::write(f, &selection, status.is_partial)?;
        activity::write(f, status)?;
        summary::write_footer(f, status)
    }
}

/// The token's script recognises a wrong token by this note.
fn write_hidden_note(f: &mut Formatter<'_>, remedy: &str) -> fmt::Result {
    write!(
        f,
        r#"<p id="keys-hidden" class="note">Keys, search results and the stores' errors are hidden. {remedy}</p>"#
    )
}
