//! Limits on snapshot transfers: bandwidth, slots at the receiver, and the log that a transfer retains.
