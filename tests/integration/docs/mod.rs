//! Checks the documentation and the examples against the code.

mod configuration_reference;
mod examples;
mod links;
