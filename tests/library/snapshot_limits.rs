//! Limits on snapshot transfers, and exports during leader changes and moves.
