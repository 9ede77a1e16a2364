//! Sizes of the maps in [`crate::linux::tables::services`]. A map without a size grows while it is
//! filled and copies all its elements each time: adding 300,000 elements at once takes four times
//! as long as with the right size.

/// Maps with up to this many elements have no size and grow on demand.
const MAX_UNSIZED: usize = 25_000;
/// Minimum size. A host that joins the cluster learns of services one after the other, so a map
/// with many elements soon has more. This is enough for 10,000 services and takes 4 MB when empty.
const MIN_SIZE: usize = 350_000;

/// Size of each map, in elements. `None` if it grows on demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MapSizes<const N: usize>([Option<u32>; N]);

impl<const N: usize> MapSizes<N> {
    /// Chooses sizes for maps with these numbers of elements, with room for as many again.
    pub(crate) fn for_elements(counts: [usize; N]) -> Self {
        Self(counts.map(|count| {
            let size = u32::try_from((count * 2).max(MIN_SIZE)).unwrap_or(u32::MAX);
            (count > MAX_UNSIZED).then_some(size)
        }))
    }

    /// Whether these numbers of elements fit without slow growth.
    pub(crate) fn fits(&self, counts: [usize; N]) -> bool {
        let limits = self
            .0
            .map(|size| size.map_or(MAX_UNSIZED, |size| size as usize));
        counts
            .iter()
            .zip(limits)
            .all(|(count, limit)| *count <= limit)
    }

    /// Returns the size of one map.
    pub(crate) fn size(&self, map: usize) -> Option<u32> {
        self.0.get(map).copied().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_maps_have_room_to_double_and_a_minimum_size() {
        let few = MapSizes::for_elements([MAX_UNSIZED, 0]);
        assert_eq!((few.size(0), few.size(1)), (None, None));
        assert!(few.fits([MAX_UNSIZED, MAX_UNSIZED]) && !few.fits([0, MAX_UNSIZED + 1]));
        let many = MapSizes::for_elements([MAX_UNSIZED, 300_000]);
        assert_eq!((many.size(0), many.size(1)), (None, Some(600_000)));
        assert!(many.fits([1, 600_000]) && !many.fits([1, 600_001]));
        let first = MapSizes::for_elements([MAX_UNSIZED + 1]);
        assert!(first.fits([MIN_SIZE]) && !first.fits([MIN_SIZE + 1]));
    }
}
