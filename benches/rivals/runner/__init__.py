"""Runs Raftyard and its rivals in interleaved rounds. scripts/rivals.sh starts it."""
