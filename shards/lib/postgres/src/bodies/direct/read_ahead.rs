//! Reads ahead in a partition that was written directly.
//!
//! Each of its segments lies in another object, so only the index knows what a reader needs next. A load that waited for its own
//! requests would get 1 MiB for each round trip to the bucket, while producers write two.

use queen_model::{row::SegmentRow, store::SEGMENTS_PER_LOAD};
use queen_storage::tier::{names::ObjectExtent, reader::Reader};
use tokio_postgres::types::Type;

use crate::{
    connection::session::{QueryError, Session, Sql},
    queries::values::{Id, get},
};

/// Of the `$3` segments from `$2` on, the first that are in the bucket. A load reads from no more objects than that.
const FOLLOWING: Sql = Sql {
    text: "SELECT holder, bytes::int8, data FROM (
            SELECT base, holder, bytes, data FROM queen.segment WHERE partition_id = $1 AND base >= $2 ORDER BY base LIMIT $3) s
        WHERE holder < 0 ORDER BY base LIMIT 32",
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

/// Asks the bucket for the bodies behind a load, if that has followed another.
pub(crate) async fn start(session: &Session, tier: &Reader, load: &[SegmentRow]) -> Result<(), QueryError> {
    let (Some(first), Some(last)) = (load.first(), load.last()) else { return Ok(()) };
    let loads = tier.loads_ahead(first.partition, first.base..last.next);
    if loads == 0 {
        return Ok(());
    }
    let limit = (loads * load.len()).min(SEGMENTS_PER_LOAD as usize) as i64;
    let mut places = Vec::new();
    for row in session.query(&FOLLOWING, &[&Id(first.partition), &last.next.cast_signed(), &limit]).await? {
        let (holder, bytes) = (get::<i32>(&row, 0)?, get::<Option<i64>>(&row, 1)?);
        places.extend(ObjectExtent::of(holder.into(), bytes.unwrap_or(0), get(&row, 2)?));
    }
    // From an object with several of them on, the reader reads ahead by ranges.
    let scattered = places.chunk_by(|one, next| one.object == next.object).take_while(|run| run.len() == 1).count();
    tier.read_ahead(&places[..scattered]);
    Ok(())
}
