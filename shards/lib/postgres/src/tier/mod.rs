//! PostgreSQL as the [index](queen_storage::tier::index) of a bucket.

mod index;
mod statements;
