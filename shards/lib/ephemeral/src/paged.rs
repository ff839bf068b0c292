//! A queue that grows and shrinks without moving more than a page of its items. To copy a million would stop
//! the shard. Only `retain` moves all.

use std::{
    collections::VecDeque,
    mem,
    ops::{Index, IndexMut, Range},
    slice,
};

/// It takes no more memory than a `VecDeque` while it fits into one page.
#[derive(Clone, Debug)]
pub(crate) enum Paged<T, const PAGE: usize = 2048> {
    One(VecDeque<T>),
    /// Two pages or more. None is empty, and all between the first and the last are full.
    #[expect(clippy::box_collection, reason = "it keeps the enum small")]
    Many(Box<VecDeque<VecDeque<T>>>),
}

impl<T, const PAGE: usize> Paged<T, PAGE> {
    pub(crate) const fn new() -> Self {
        Self::One(VecDeque::new())
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::One(page) => page.len(),
            Self::Many(pages) => pages[0].len() + (pages.len() - 2) * PAGE + pages[pages.len() - 1].len(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::One(page) if page.is_empty())
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<&T> {
        match self {
            Self::One(page) => page.get(at),
            Self::Many(pages) => {
                let (page, at) = Self::locate(pages, at);
                pages.get(page)?.get(at)
            }
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        match self {
            Self::One(page) => page.get_mut(at),
            Self::Many(pages) => {
                let (page, at) = Self::locate(pages, at);
                pages.get_mut(page)?.get_mut(at)
            }
        }
    }

    fn locate(pages: &VecDeque<VecDeque<T>>, at: usize) -> (usize, usize) {
        at.checked_sub(pages[0].len()).map_or((0, at), |behind| (1 + behind / PAGE, behind % PAGE))
    }

    pub(crate) fn front(&self) -> Option<&T> {
        self.get(0)
    }

    pub(crate) fn back(&self) -> Option<&T> {
        self.get(self.len().checked_sub(1)?)
    }

    pub(crate) fn range(&self, range: Range<usize>) -> impl Iterator<Item = &T> + Clone {
        range.map(|at| &self[at])
    }

    pub(crate) fn iter_from(&self, from: usize) -> impl Iterator<Item = &T> + Clone {
        self.range(from..self.len())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        let (front, back) = match self {
            Self::One(page) => (slice::from_ref(page), &[][..]),
            Self::Many(pages) => pages.as_slices(),
        };
        front.iter().chain(back).flatten()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slices_mut().flatten()
    }

    pub(crate) fn slices_mut(&mut self) -> impl Iterator<Item = &mut [T]> {
        let pages = match self {
            Self::One(page) => slice::from_mut(page),
            Self::Many(pages) => pages.make_contiguous(),
        };
        pages.iter_mut().flat_map(|page| <[_; 2]>::from(page.as_mut_slices()))
    }

    /// As [`slice::partition_point`].
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if is_before(&self[middle]) { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Makes room in a single page. It grows by a quarter, because spare room adds to the cost of each item.
    pub(crate) fn reserve(&mut self, more: usize) {
        if let Self::One(page) = self
            && page.len() + more > page.capacity()
        {
            let (len, capacity) = (page.len(), page.capacity());
            let target = if capacity == 0 { more } else { (len + more).max(capacity + capacity / 4 + 4) };
            page.reserve_exact(target.min(PAGE) - len);
        }
    }

    /// Frees the room of a single page that is nearly empty.
    pub(crate) fn shrink(&mut self) {
        if let Self::One(page) = self
            && page.capacity() > 256
            && page.len() < page.capacity() / 8
        {
            page.shrink_to(page.len() * 2);
        }
    }

    #[inline]
    pub(crate) fn push_back(&mut self, item: T) {
        let last = match self {
            Self::One(page) => Some(page),
            Self::Many(pages) => pages.back_mut(),
        };
        match last {
            Some(page) if page.len() < PAGE => page.push_back(item),
            _ => self.add_page().push_back(item),
        }
    }

    #[inline(never)]
    fn add_page(&mut self) -> &mut VecDeque<T> {
        if let Self::One(page) = self {
            *self = Self::Many(Box::new([mem::take(page)].into()));
        }
        let Self::Many(pages) = self else { unreachable!("it has just become that") };
        pages.push_back_mut(VecDeque::with_capacity(PAGE))
    }

    #[inline(always)]
    pub(crate) fn pop_front(&mut self) -> Option<T> {
        match self {
            Self::One(page) => page.pop_front(),
            Self::Many(pages) => {
                let item = pages[0].pop_front();
                if pages.pop_front_if(|page| page.is_empty()).is_some() && pages.len() == 1 {
                    *self = Self::One(mem::take(&mut pages[0]));
                }
                item
            }
        }
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&mut T) -> bool) {
        for _ in 0..self.len() {
            if let Some(mut item) = self.pop_front()
                && keeps(&mut item)
            {
                self.push_back(item);
            }
        }
    }
}

impl<T, const PAGE: usize> Index<usize> for Paged<T, PAGE> {
    type Output = T;

    #[inline]
    fn index(&self, at: usize) -> &T {
        self.get(at).expect("an index below the length")
    }
}

impl<T, const PAGE: usize> IndexMut<usize> for Paged<T, PAGE> {
    #[inline]
    fn index_mut(&mut self, at: usize) -> &mut T {
        self.get_mut(at).expect("an index below the length")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_eight_changes_do_what_they_do_to_a_deque() {
        assert_eq!(size_of::<Paged<u64>>(), size_of::<VecDeque<u64>>());
        for changes in 0..4_i32.pow(8) {
            let (mut paged, mut plain) = (Paged::<_, 2>::new(), VecDeque::new());
            for step in 0..8 {
                paged.reserve(1);
                match changes >> (2 * step) & 3 {
                    0 => {
                        paged.push_back(step);
                        plain.push_back(step);
                    }
                    1 => {
                        paged.iter_mut().for_each(|item| *item += 1);
                        plain.iter_mut().for_each(|item| *item += 1);
                    }
                    2 => assert_eq!(paged.pop_front(), plain.pop_front()),
                    _ => {
                        paged.retain(|item| *item % 3 != 0);
                        plain.retain(|item| item % 3 != 0);
                    }
                }
            }
            assert!(paged.iter().eq(&plain) && paged.get(plain.len()).is_none(), "{changes}");
            assert_eq!((paged.back(), paged.is_empty()), (plain.back(), plain.is_empty()));
            assert_eq!(paged.partition_point(|item| *item < 4), plain.partition_point(|item| *item < 4));
        }
    }
}
