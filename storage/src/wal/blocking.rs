//! Blocking use of a log while no core is running on it: during startup, and while groups are moved before startup.

use crate::io::Disk;
use crate::wal::Wal;
use crate::wal::error::{WalError, WalFailure};

impl Wal {
    /// Writes the active batch and waits until it is durable and no checkpoint part needs a batch to itself. The active
    /// batch then accepts records again.
    ///
    /// Fails with ENOSPC if the batch needs a new segment and the disk is full, because nothing frees space while this
    /// call waits.
    pub(super) fn flush(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        while !self.is_idle() || self.checkpoints.is_exclusive() {
            self.submit();
            self.execute_next(disk)?;
        }
        Ok(())
    }

    /// Flushes, and then waits until the next segment is ready, so that there is space for subsequent records.
    pub(crate) fn flush_with_room(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        self.flush(disk)?;
        while self.pipeline.ready().is_none() {
            self.pipeline.set_awaited(true);
            self.execute_next(disk)?;
        }
        self.pipeline.set_awaited(false);
        Ok(())
    }

    /// Executes the next operation.
    fn execute_next(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        let Some((id, op)) = self.poll_io() else {
            assert!(self.is_full(), "a blocked log has a pending operation unless the disk is full");
            return Err(WalError::Failed(WalFailure::no_room(self.pipeline.next_path())));
        };
        let result = disk.execute(op);
        self.handle_io(id, result);
        self.failure.map_or(Ok(()), |failure| Err(WalError::Failed(failure)))
    }

    /// Flushes if the active batch cannot accept another record.
    pub(super) fn make_room(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        if self.has_room() { Ok(()) } else { self.flush(disk) }
    }

    /// Shuts the log down cleanly.
    pub(crate) fn stop(&mut self, disk: &mut dyn Disk) -> Result<(), WalError> {
        self.flush(disk)?;
        self.close();
        while !self.is_closed() {
            self.submit();
            while let Some((id, op)) = self.poll_io() {
                let result = disk.execute(op);
                self.handle_io(id, result);
            }
        }
        self.failure.map_or(Ok(()), |failure| Err(WalError::Failed(failure)))
    }
}
