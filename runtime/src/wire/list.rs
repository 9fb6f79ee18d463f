//! A list whose items are serialised when they are added. Its archived form equals that of a `Vec`, for which rkyv would store
//! the items and then pass over them twice more.

use rkyv::rancor::{Failure, Fallible};
use rkyv::ser::Writer;
use rkyv::ser::writer::WriterExt;
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::{Archive, Place, Serialize};
use std::marker::PhantomData;

/// The serialised items. They must not contain pointers, because their bytes are moved into the archive.
#[derive(Debug)]
pub(super) struct List<T> {
    bytes: Vec<u8>,
    items: PhantomData<T>,
}

impl<T> Default for List<T> {
    fn default() -> List<T> {
        List { bytes: Vec::new(), items: PhantomData }
    }
}

impl<T: Serialize<rkyv::rancor::Strategy<Vec<u8>, Failure>>> List<T> {
    #[inline(always)]
    pub(super) fn push(&mut self, item: &T) {
        rkyv::api::serialize_using::<_, Failure>(item, &mut self.bytes).expect("writing to a vector cannot fail");
    }

    /// The size of the archived items.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
    }
}

impl<T: Archive> Archive for List<T> {
    type Archived = ArchivedVec<T::Archived>;
    type Resolver = VecResolver;

    fn resolve(&self, resolver: VecResolver, out: Place<Self::Archived>) {
        ArchivedVec::resolve_from_len(self.bytes.len() / size_of::<T::Archived>(), resolver, out);
    }
}

impl<T: Archive, S: Fallible + Writer + ?Sized> Serialize<S> for List<T> {
    fn serialize(&self, serializer: &mut S) -> Result<VecResolver, S::Error> {
        let start = serializer.align_for::<T::Archived>()?;
        serializer.write(&self.bytes)?;
        Ok(VecResolver::from_pos(start))
    }
}
