//! Leadership, health and moves while an engine is stalled or far behind.
