//! Leadership, health and events while an engine is stalled or far behind.
