//! Background work that another crate of Raftyard attaches to a node. This is not part of the supported API.

use std::any::Any;
use std::fmt::Debug;

/// Background work that lives as long as its node. Dropping it stops the work and waits for it, but saves nothing.
pub trait Service: Any + Debug + Send + Sync {
    /// Asks the work to stop, just before the cores are asked to stop. It must not block.
    fn stop(&mut self);

    /// Waits for the work and saves its state, after the cores have stopped.
    fn close(self: Box<Self>);
}
