//! Reads dead letters.

use queen_contracts::queries::{
    Run,
    reads::{CountLetters, GetLetters, ListLetters, SelectLetters},
};
use queen_model::{
    browse::MessageAddress,
    clearance::Operation,
    encryption::KeyRing,
    id::QueueId,
    letter::{LetterList, LetterPage, LetterRow, LetterSelection},
    row::DeadLetter,
};
use queen_runtime as rt;
use queen_storage::encryption::payloads::{has_sealed_letters, open_letters};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    Db,
    allowed::{allowed_queues, is_allowed},
    encryption,
    lookup::{partitions_of, queue_by_name, with_owners},
    values::{Id, count, get, id, text},
};
use crate::{
    commits::columns::types,
    connection::session::{QueryError, Session, Sql},
};

/// A page of the letters `l`, sorted by `$order`: those after the first `$skip`, at most `$limit`, and as many as
/// `$max_bytes` allows for their records and for what their errors have beyond 1,024 bytes. If that is null, the
/// records are left out.
macro_rules! page {
    ($order:literal, $skip:literal, $limit:literal, $max_bytes:literal) => {
        concat!(
            "SELECT id, partition_id, at_offset, group_name, transaction_id, error, retries,
                CASE WHEN ",
            $max_bytes,
            " IS NULL THEN ''::bytea ELSE record END, failed_us, queue, partition, number, found,
                (extract(epoch FROM now()) * 1000000)::int8
            FROM (
                SELECT l.*, sum(octet_length(record) + greatest(octet_length(error) - 1024, 0)) OVER (ORDER BY place) AS up_to
                FROM (SELECT l.*, row_number() OVER (ORDER BY ",
            $order,
            ") AS place, count(*) OVER () AS found FROM l) l
                WHERE place > ",
            $skip,
            " AND place <= ",
            $skip,
            " + ",
            $limit,
            ") l
            WHERE place = ",
            $skip,
            " + 1 OR ",
            $max_bytes,
            " IS NULL OR up_to <= ",
            $max_bytes,
            " ORDER BY place"
        )
    };
}
/// The columns of a letter `d` with its partition `p` and queue `q`.
macro_rules! letter_columns {
    () => {
        "d.*, q.name AS queue, p.name AS partition, p.number"
    };
}
/// The letters `l` of a selection, in order. Parameters: 1 tenant, 2 queue, 3 partition, 4 group, 5 latest time; 6
/// number, 7 offset and 8 id of the place before; 9 limit.
///
/// The server reads one partition after the other, and stops at the limit.
macro_rules! selected {
    () => {
        concat!(
            "WITH l AS (
                SELECT d.*, $2 AS queue, p.name AS partition, p.number FROM ",
            partitions_of!(concat!("(SELECT id FROM ", queue_by_name!("$1", "$2"), " q)"), "$3"),
            " p
                CROSS JOIN LATERAL (
                    SELECT d.* FROM queen.dead_letter d
                    WHERE d.partition_id = p.id AND ($4 IS NULL OR d.group_name = $4) AND d.failed_us <= $5
                    AND (d.at_offset, d.id) > (CASE WHEN p.number = $6 THEN $7 ELSE -2 END, $8)
                    ORDER BY d.at_offset, d.id LIMIT $9) d
                WHERE p.number >= $6 LIMIT $9
            ) "
        )
    };
}
/// The same for a selection by ids: parameter 10.
macro_rules! selected_by_id {
    () => {
        concat!(
            "WITH l AS (
                SELECT ",
            letter_columns!(),
            " FROM (SELECT * FROM queen.dead_letter WHERE id = ANY($10) ORDER BY id OFFSET 0) d",
            with_owners!("d.partition_id"),
            "WHERE q.tenant = $1 AND q.name = $2 AND ($3 IS NULL OR p.name = $3)
                AND ($4 IS NULL OR d.group_name = $4) AND d.failed_us <= $5
                AND (p.number, d.at_offset, d.id) > ($6, $7, $8)
                ORDER BY p.number, d.at_offset, d.id LIMIT $9
            ) "
        )
    };
}

/// Parameters: 1 tenant, 2 queue, 3 group; 4 time and 5 id of the letter before; 6 limit of what is sorted, 7 letters to
/// skip, 8 limit, 9 bytes; 10 the allowed queues. `dead` finds the partitions that have letters with one search in the index
/// for each.
const LIST: Sql = Sql {
    text: concat!(
        "WITH RECURSIVE dead AS (
            (SELECT partition_id AS id FROM queen.dead_letter ORDER BY partition_id LIMIT 1)
            UNION ALL
            SELECT (SELECT d.partition_id FROM queen.dead_letter d WHERE d.partition_id > dead.id
                ORDER BY d.partition_id LIMIT 1)
            FROM dead WHERE dead.id IS NOT NULL
        ), l AS (
            SELECT ",
        letter_columns!(),
        " FROM dead",
        with_owners!("dead.id"),
        "CROSS JOIN LATERAL (
                SELECT d.* FROM queen.dead_letter d
                WHERE q.tenant = $1 AND ($2 IS NULL OR q.name = $2) AND ",
        is_allowed!("q.id", "$10"),
        "       AND d.partition_id = p.id AND ($3 IS NULL OR d.group_name = $3) AND (d.failed_us, d.id) < ($4, $5)
                ORDER BY d.failed_us DESC, d.id DESC LIMIT $6) d
            ORDER BY d.failed_us DESC, d.id DESC LIMIT $6
        ) ",
        page!("failed_us DESC, id DESC", "$7", "$8", "$9")
    ),
    types: &[
        Type::UUID,
        Type::TEXT,
        Type::TEXT,
        Type::INT8,
        Type::UUID,
        Type::INT8,
        Type::INT8,
        Type::INT8,
        Type::INT8,
        Type::UUID_ARRAY,
    ],
};
/// The next letters by time, each with whether it belongs to the list. Parameters: 1 to 6 as in [`LIST`], 7 the allowed
/// queues.
const BY_TIME: Sql = Sql {
    text: concat!(
        "SELECT d.failed_us, d.id, ($3 IS NULL OR d.group_name = $3) AND EXISTS (SELECT FROM (SELECT) one",
        with_owners!("d.partition_id"),
        "WHERE q.tenant = $1 AND ($2 IS NULL OR q.name = $2) AND ",
        is_allowed!("q.id", "$7"),
        " OFFSET 0)
        FROM queen.dead_letter d WHERE d.failed_us >= 0 AND (d.failed_us, d.id) < ($4, $5)
        ORDER BY d.failed_us DESC, d.id DESC LIMIT $6"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::INT8, Type::UUID, Type::INT8, Type::UUID_ARRAY],
};
/// The number of partitions that have letters, up to a limit.
const PARTITIONS: Sql = Sql {
    text: "WITH RECURSIVE dead AS (
            (SELECT partition_id AS id FROM queen.dead_letter ORDER BY partition_id LIMIT 1)
            UNION ALL
            SELECT (SELECT d.partition_id FROM queen.dead_letter d WHERE d.partition_id > dead.id
                ORDER BY d.partition_id LIMIT 1)
            FROM dead WHERE dead.id IS NOT NULL
        ) SELECT count(id) FROM (SELECT id FROM dead LIMIT $1) dead",
    types: &[Type::INT8],
};
/// A page of the letters with these ids. Parameters: 2 limit, 3 bytes.
const LIST_BY_ID: Sql = Sql {
    text: concat!(
        "WITH l AS (SELECT ",
        letter_columns!(),
        " FROM (SELECT * FROM queen.dead_letter WHERE id = ANY($1) ORDER BY id OFFSET 0) d",
        with_owners!("d.partition_id"),
        ") ",
        page!("failed_us DESC, id DESC", "0", "$2", "$3")
    ),
    types: &[Type::UUID_ARRAY, Type::INT8, Type::INT8],
};
/// The most letters that one step of a search by time looks at.
const STEP_LETTERS_MAX: usize = 10_000;

/// The types of the first nine parameters of a selection, and then these.
macro_rules! selection_types {
    ($($more:ident),*) => {
        types![UUID, TEXT, TEXT, TEXT, INT8, INT8, INT8, UUID, INT8 $(, $more)*]
    };
}
const SELECTED: Sql = Sql {
    text: concat!(selected!(), page!("number, at_offset, id", "0", "$10", "$11")),
    types: selection_types!(INT8, INT8),
};
const SELECTED_BY_ID: Sql = Sql {
    text: concat!(selected_by_id!(), page!("number, at_offset, id", "0", "$11", "$12")),
    types: selection_types!(UUID_ARRAY, INT8, INT8),
};
const COUNT: Sql = Sql { text: concat!(selected!(), "SELECT count(*) FROM l"), types: selection_types!() };
const COUNT_BY_ID: Sql =
    Sql { text: concat!(selected_by_id!(), "SELECT count(*) FROM l"), types: selection_types!(UUID_ARRAY) };
/// At most 1,000 letters, and 8 MiB of records.
const OF_MESSAGE: Sql = Sql {
    text: concat!(
        "WITH l AS (
            SELECT ",
        letter_columns!(),
        " FROM (
                SELECT * FROM queen.dead_letter
                WHERE partition_id = $1 AND substr(transaction_id, 1, 100) BETWEEN substr($2, 1, 100) AND substr($2, 1, 100)
                ORDER BY substr(transaction_id, 1, 100) OFFSET 0) d",
        with_owners!("d.partition_id"),
        "WHERE d.transaction_id = $2 AND q.tenant = $3
            ORDER BY d.at_offset, d.id LIMIT 1000
        ) ",
        page!("at_offset, id", "0", "1000", "8388608")
    ),
    types: &[Type::UUID, Type::BYTEA, Type::UUID],
};

impl Run<ListLetters> for Db<'_> {
    /// It goes through all letters by time, until it has passed more letters of others than there are partitions with letters.
    /// Then it costs less to look into each of those. So all pages together read each letter about once.
    async fn run(&self, ListLetters { list }: &ListLetters) -> Result<LetterPage, QueryError> {
        let session = self.session;
        let allowed = allowed_queues(session, list.tenant, &list.clearance, Operation::Read).await?;
        let Some(ids) = by_time(session, list, allowed.as_deref()).await? else {
            return self.opened(by_partition(session, list, allowed.as_deref()).await?).await;
        };
        let ids = ids.get(list.skip as usize..).unwrap_or_default();
        let rows = &session.query(&LIST_BY_ID, &[&ids, &i64::from(list.limit), &i64::from(list.max_bytes)]).await?;
        self.opened(page(rows, 0)?).await
    }
}

/// The ids of the letters up to the one after the page. `None` if they are too far apart.
async fn by_time(session: &Session, list: &LetterList, allowed: Option<&[Id]>) -> Result<Option<Vec<Id>>, QueryError> {
    let (tenant, queue, group) = (Id::from(list.tenant), list.queue.as_deref(), list.group.as_deref());
    let (mut after_us, mut after_id) = list.after.unwrap_or((i64::MAX, LAST));
    let wanted = list.skip as usize + list.limit as usize + 1;
    let (mut found, mut passed, mut passed_max) = (Vec::new(), 0, wanted);
    loop {
        let step = wanted.max(passed.min(STEP_LETTERS_MAX));
        let rows = session
            .query(&BY_TIME, &[&tenant, &queue, &group, &after_us, &Id(after_id), &(step as i64), &allowed])
            .await?;
        for row in &rows {
            rt::yield_if_spent().await;
            (after_us, after_id) = (get(row, 0)?, id(row, 1)?);
            if get(row, 2)? {
                found.push(Id(after_id));
            } else {
                passed += 1;
            }
        }
        if found.len() >= wanted || rows.len() < step {
            found.truncate(wanted);
            return Ok(Some(found));
        }
        if passed >= passed_max {
            if count(&session.row(&PARTITIONS, &[&(passed as i64)]).await?, 0)? < passed as u64 {
                return Ok(None);
            }
            passed_max = 2 * passed;
        }
    }
}

async fn by_partition(session: &Session, list: &LetterList, allowed: Option<&[Id]>) -> Result<LetterPage, QueryError> {
    let (after_us, after_id) = list.after.map_or((i64::MAX, Id(LAST)), |(failed_us, id)| (failed_us, Id(id)));
    let (skip, limit) = (i64::from(list.skip), i64::from(list.limit));
    let parameters: [&(dyn ToSql + Sync); 10] = [
        &Id::from(list.tenant),
        &list.queue.as_deref(),
        &list.group.as_deref(),
        &after_us,
        &after_id,
        &(skip + limit + 1),
        &skip,
        &limit,
        &i64::from(list.max_bytes),
        &allowed,
    ];
    page(&session.query(&LIST, &parameters).await?, list.skip)
}

/// The highest id.
const LAST: queen_model::id::Uuid = queen_model::id::Uuid([0xff; 16]);

impl Run<SelectLetters> for Db<'_> {
    async fn run(
        &self,
        &SelectLetters { ref selection, limit, max_bytes, .. }: &SelectLetters,
    ) -> Result<LetterPage, QueryError> {
        let (limit, max_bytes) = (i64::from(limit), max_bytes.map(i64::from));
        let rows =
            select(self.session, selection, limit + 1, [&SELECTED, &SELECTED_BY_ID], &[&limit, &max_bytes]).await?;
        self.opened(page(&rows, 0)?).await
    }
}

impl Run<CountLetters> for Db<'_> {
    async fn run(&self, &CountLetters { ref selection, limit }: &CountLetters) -> Result<u64, QueryError> {
        let rows = select(self.session, selection, limit.into(), [&COUNT, &COUNT_BY_ID], &[]).await?;
        rows.first().map_or(Ok(0), |row| count(row, 0))
    }
}

impl Run<GetLetters> for Db<'_> {
    async fn run(&self, GetLetters { message }: &GetLetters) -> Result<LetterPage, QueryError> {
        self.opened(of_message(self.session, message).await?).await
    }
}

impl Db<'_> {
    /// A redrive only asks whether the letters were encrypted, and a page does not have the ids of its queues.
    async fn opened(&self, page: LetterPage) -> Result<LetterPage, QueryError> {
        let open = |keys: &KeyRing, page: &mut LetterPage| open_letters(keys, &mut page.rows, Some(QueueId::default()));
        encryption::open(&self.server.keys, has_sealed_letters(&page.rows), page, open).await
    }
}

/// The letters of one message.
pub(crate) async fn of_message(session: &Session, message: &MessageAddress) -> Result<LetterPage, QueryError> {
    let parameters: [&(dyn ToSql + Sync); 3] =
        [&Id(message.partition), &message.transaction_id.as_bytes(), &Id::from(message.tenant)];
    page(&session.query(&OF_MESSAGE, &parameters).await?, 0)
}

/// Runs the first statement for a selection, or the second if it has ids. `rest` are the last parameters.
async fn select(
    session: &Session,
    selection: &LetterSelection,
    limit: i64,
    [all, by_id]: [&Sql; 2],
    rest: &[&(dyn ToSql + Sync)],
) -> Result<Vec<Row>, QueryError> {
    let LetterSelection { tenant, queue, partition, group, ids, after, until_us } = selection;
    let (tenant, queue, after_id) = (Id::from(*tenant), &**queue, Id(after.id));
    let (partition, group, until_us) = (partition.as_deref(), group.as_deref(), until_us.unwrap_or(i64::MAX));
    let (number, offset) = (after.number.cast_signed(), after.offset.cast_signed());
    let ids: Option<Vec<_>> = ids.as_ref().map(|ids| ids.iter().copied().map(Id).collect());
    let mut parameters: Vec<&(dyn ToSql + Sync)> =
        vec![&tenant, &queue, &partition, &group, &until_us, &number, &offset, &after_id, &limit];
    if let Some(ids) = &ids {
        parameters.push(ids);
    }
    parameters.extend(rest);
    session.query(if ids.is_some() { by_id } else { all }, &parameters).await
}

/// From rows of `page!`, of which `skip` were left out.
fn page(rows: &[Row], skip: u32) -> Result<LetterPage, QueryError> {
    let Some(first) = rows.first() else { return Ok(LetterPage::default()) };
    Ok(LetterPage {
        more: count(first, 12)? > u64::from(skip) + rows.len() as u64,
        now_us: get(first, 13)?,
        rows: rows.iter().map(letter).collect::<Result<_, _>>()?,
    })
}

fn letter(row: &Row) -> Result<LetterRow, QueryError> {
    let lossy = |at| get::<&[u8]>(row, at).map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    Ok(LetterRow {
        letter: DeadLetter {
            id: id(row, 0)?,
            partition: id(row, 1)?,
            offset: count(row, 2)?,
            group: text(row, 3)?,
            transaction_id: lossy(4)?,
            error: lossy(5)?,
            retries: get(row, 6)?,
            record: get(row, 7)?,
            encrypted_in: None,
        },
        failed_us: get(row, 8)?,
        queue: text(row, 9)?,
        partition: text(row, 10)?,
        number: count(row, 11)?,
    })
}
