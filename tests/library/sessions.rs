//! Client sessions: commands that are retried after an unknown outcome are applied once.
