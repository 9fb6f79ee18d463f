//! Requests to a node's admin port.

use super::send_to;
use serde_json::Value;
use std::net::SocketAddr;

/// Returns the status code and the body. The code is zero if there is no response.
pub(crate) fn get(admin: SocketAddr, path: &str) -> (u16, String) {
    let response = send_to(admin, &format!("GET {path} HTTP/1.1\r\nHost: {admin}\r\n\r\n"));
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    (head.split(' ').nth(1).map_or(0, |code| code.parse().expect("a number")), body.to_owned())
}

pub(crate) fn status(admin: SocketAddr) -> Value {
    serde_json::from_str(&get(admin, "/status.json").1).unwrap_or_default()
}

pub(crate) fn metric(admin: SocketAddr, series: &str) -> Option<f64> {
    get(admin, "/metrics").1.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}
