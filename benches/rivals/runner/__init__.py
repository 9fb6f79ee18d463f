"""Runs Raftyard and its rivals in interleaved rounds. scripts/bench/rivals.sh starts it."""
