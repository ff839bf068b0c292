//! What follows from the store's outcomes and from deadlines: rows go into the cache, and operations go on, end or fail.

mod appended;
mod committed;
mod deadlines;
mod done;
mod ended;
mod loaded;
mod pages;
mod segments;
mod shared;
