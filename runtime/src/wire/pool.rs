//! Reuses the memory of a follower's small entries, so that receiving an append needs no allocation.
//!
//! A buffer is reused only for data of exactly its size. A state machine that keeps a command therefore never keeps more
//! memory alive than the append that carried the command.

use bytes::Bytes;
use raftyard_storage::prefetch::prefetch;

/// Larger buffers are not reused, because their allocation costs little compared with their copies and checksums.
const BUFFER_BYTES_MAX: usize = 1024;
/// Maximum number of buffers in the pool.
const BUFFERS_MAX: usize = 1024;
/// The pool is emptied when its lists have grown to this total capacity.
const CAPACITY_MAX: usize = 8 * BUFFERS_MAX;

/// Unused buffers.
#[derive(Debug, Default)]
pub(super) struct Pool {
    /// Indexed by the size of the buffers. The last buffer of a list is the most likely to be in the CPU's cache.
    by_size: Vec<Vec<Box<[u8]>>>,
    count: usize,
    /// The total capacity of the lists.
    capacity: usize,
}

impl Pool {
    /// Like [`Bytes::copy_from_slice`].
    #[inline(always)]
    pub(super) fn copy(&mut self, data: &[u8]) -> Bytes {
        let Some((mut buffer, list)) = self.by_size.get_mut(data.len()).and_then(|list| Some((list.pop()?, list)))
        else {
            return Bytes::copy_from_slice(data);
        };
        // An apply thread may have been the last to read the buffers.
        if let Some([later, _]) = list.last_chunk() {
            prefetch(&**later);
        }
        self.count -= 1;
        buffer.copy_from_slice(data);
        Bytes::from(buffer)
    }

    /// Keeps the buffer of `data`, unless it is large or still in use.
    #[inline(always)]
    pub(super) fn recycle(&mut self, data: Bytes) {
        if data.len() > BUFFER_BYTES_MAX || !data.is_unique() {
            return;
        }
        let buffer = Vec::from(data);
        let size = buffer.len();
        if buffer.capacity() != size {
            return;
        }
        match self.by_size.get_mut(size) {
            Some(list) if list.len() < list.capacity() && self.count < BUFFERS_MAX => {
                list.push(buffer.into_boxed_slice());
                self.count += 1;
            }
            _ => self.grow_and_push(buffer.into_boxed_slice()),
        }
    }

    #[cold]
    fn grow_and_push(&mut self, buffer: Box<[u8]>) {
        let size = buffer.len();
        if self.count == BUFFERS_MAX || self.capacity >= CAPACITY_MAX {
            // The sizes in the pool may no longer occur.
            *self = Pool::default();
        }
        if self.by_size.len() <= size {
            self.by_size.resize_with(size + 1, Vec::new);
        }
        let list = &mut self.by_size[size];
        let before = list.capacity();
        list.push(buffer);
        self.capacity += list.capacity() - before;
        self.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_reused_only_for_data_of_its_size() {
        let mut pool = Pool::default();
        let first = pool.copy(b"first");
        let address = first.as_ptr();
        pool.recycle(first);
        assert_eq!((&pool.copy(b"four")[..], pool.count), (&b"four"[..], 1));
        let second = pool.copy(b"other");
        assert_eq!((&second[..], second.as_ptr(), pool.count), (&b"other"[..], address, 0));
    }

    #[test]
    fn shared_and_large_buffers_are_not_kept() {
        let mut pool = Pool::default();
        let command = pool.copy(b"command");
        let kept = command.slice(3..);
        pool.recycle(command);
        let end_of_large = pool.copy(&[7; BUFFER_BYTES_MAX + 1]).slice(1000..);
        pool.recycle(end_of_large);
        assert_eq!((pool.count, &kept[..]), (0, &b"mand"[..]));
    }

    #[test]
    fn emptied_lists_do_not_accumulate() {
        let mut pool = Pool::default();
        for size in 1..100 {
            let data = vec![0; size];
            (0..600).for_each(|_| pool.recycle(Bytes::copy_from_slice(&data)));
            (0..600).for_each(|_| drop(pool.copy(&data)));
        }
        assert!(pool.by_size.iter().map(Vec::capacity).sum::<usize>() <= CAPACITY_MAX + BUFFERS_MAX);
    }

    #[test]
    fn full_pool_makes_space_for_another_size() {
        let mut pool = Pool::default();
        (0..BUFFERS_MAX).for_each(|_| pool.recycle(Bytes::copy_from_slice(b"old")));
        pool.recycle(Bytes::copy_from_slice(b"newer"));
        assert_eq!(pool.by_size.concat().concat(), b"newer");
    }
}
