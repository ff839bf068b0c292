//! The object of a direct batch: its content, the references to it, and the part of the commit's statement that seals its row.

use std::rc::Rc;

use queen_model::{
    store::{Append, Batch},
    stored::StoredBody,
};
use queen_storage::{bodies::Reference, tier::names::ObjectId};
use tokio_postgres::types::Type;

use crate::{
    bodies::write::Apart,
    commits::columns::Columns,
    connection::session::{Session, Sql},
    server::Server,
};

/// Seals the row of an object, and then inserts segments as `insert_segments!` does, in `appended`. If the row is condemned or
/// gone, it inserts none. A retry updates the sealed row again: the reaper waits for that lock before it looks for segments.
macro_rules! append_direct {
    ($mode:ident $columns:literal, number $number:literal, tag $tag:literal, bytes $bytes:literal) => {
        concat!(
            "object AS MATERIALIZED (
    UPDATE queen.object SET state = 'sealed', changed_us = clock.now_us, bytes = ",
            $bytes,
            ", live_bytes = ",
            $bytes,
            " FROM clock WHERE number = ",
            $number,
            " AND tag = ",
            $tag,
            " AND state <> 'condemned' RETURNING number
), appended AS (
    ",
            $crate::commits::commit::insert_segments!(
                $mode from $columns,
                named ", stable, data_end, aborted_end, length",
                into "data, bytes, stable, data_end, aborted_end, holder",
                values "a.data, coalesce(a.length, octet_length(a.data)), a.stable, a.data_end, a.aborted_end,
        CASE WHEN a.length > 0 THEN (SELECT -number FROM object) END",
                only_if "EXISTS (SELECT FROM object)"
            ),
            "partition_id, stamp_us
)"
        )
    };
}
pub(crate) use append_direct;

const USABLE: Sql = Sql {
    text: "SELECT FROM queen.object WHERE number = $1 AND tag = $2 AND state <> 'condemned'",
    types: &[Type::INT4, Type::INT4],
};

/// Whether the database says that an object's row is condemned or gone.
pub(super) async fn is_given_up(server: &Rc<Server>, object: ObjectId) -> bool {
    let is_usable = async |session: &Rc<Session>| session.finds(&USABLE, &[&object.number, &object.tag]).await;
    matches!(server.with_retries(&server.loaders[0], true, is_usable).await, Ok(false))
}

/// For each append of a batch, its body if that goes into the object. They share their buffers with the batch.
pub(super) struct Bodies(Vec<Option<StoredBody>>);

impl Bodies {
    /// `None` if the batch has nothing to upload.
    pub(super) fn of(batch: &Batch) -> Option<Self> {
        let goes = |append: &Append| batch.is_direct && !append.has_only_markers && Apart::takes(&append.data);
        let bodies = Self(batch.appends.iter().map(|append| goes(append).then(|| append.data.clone())).collect());
        // Sizes and positions have to fit an `int4`.
        (1..=i32::MAX as usize).contains(&bodies.bytes()).then_some(bodies)
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.iter().flatten().map(StoredBody::len).sum()
    }

    /// Puts them end to end, as tiering does. It copies and sums every byte.
    pub(super) fn lay_out(self, object: ObjectId) -> (Vec<u8>, Layout) {
        let mut content = Vec::with_capacity(self.bytes());
        let place = |body: Option<StoredBody>| {
            let start = content.len();
            body?.parts().for_each(|part| queen_coop::append(&mut content, part));
            Some((Reference::to(&content[start..], object.at(start as u32))?, (content.len() - start) as i32))
        };
        let places = self.0.into_iter().map(place).collect();
        let layout = Layout { object, bytes: content.len() as i64, places };
        (content, layout)
    }
}

/// Where the bodies of a batch lie in its object.
pub(crate) struct Layout {
    object: ObjectId,
    bytes: i64,
    /// For each append, the reference to its body and the body's size, unless it stays in its row.
    places: Vec<Option<(Reference, i32)>>,
}

impl Layout {
    /// Replaces the bodies by their references.
    pub(super) fn apply_to(&self, batch: &mut Batch) {
        for (append, place) in batch.appends.iter_mut().zip(&self.places) {
            if let Some((reference, _)) = place {
                append.data = reference.encode().into();
            }
        }
    }

    /// Adds the visibility and the size of each append, and then the object's number, tag and size.
    pub(crate) fn add_to<'a>(&self, columns: &mut Columns<'a>, batch: &'a Batch) {
        columns.add_visibility(batch.appends.iter());
        columns.add(&self.places, |place| place.map(|(_, bytes)| bytes));
        columns.add_one(self.object.number);
        columns.add_one(self.object.tag);
        columns.add_one(self.bytes);
    }
}
