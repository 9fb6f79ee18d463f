//! The reports and events that a core provides to operators.

mod events;
mod health;
mod status_queries;
