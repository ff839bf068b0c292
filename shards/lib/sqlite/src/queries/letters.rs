//! Reads dead letters. The letters of a page are chosen by their row ids first, so that no others are read.

use queen_contracts::queries::{
    Run,
    reads::{CountLetters, GetLetters, ListLetters, SelectLetters},
};
use queen_model::{
    browse::MessageAddress,
    clearance::Operation,
    id::QueueId,
    letter::{LetterList, LetterPage, LetterRow, LetterSelection},
    row::DeadLetter,
};
use queen_storage::encryption::payloads::open_letters;
use rusqlite::{Connection, Result, Row, named_params, params};

use super::{
    FileReader, columns,
    encryption::refusal,
    filter::{allowed_queues, equals_if, is_allowed},
};
use crate::sql::Sql;

/// The maximum number of letters of one message in a result, and the maximum size of their records in bytes.
const LETTERS_OF_MESSAGE_MAX: u32 = 1000;
const LETTERS_OF_MESSAGE_MAX_BYTES: u32 = 8 * 1024 * 1024;

/// The condition that the letter `d` of the partition `p` was dead at `:until_us`. It asks an index first: `failed_us` lies
/// behind the record, so SQLite reads all of that to get at it.
pub(super) const WAS_DEAD: &str =
    "CASE WHEN EXISTS (SELECT 1 FROM dead_letter l WHERE l.partition_id = p.id AND l.failed_us > :until_us)
    THEN d.failed_us <= :until_us ELSE 1 END";

impl Run<ListLetters> for FileReader<'_> {
    /// It goes through all letters by time, until it has passed more letters of others than there are partitions with letters.
    /// Then it costs less to look into each of those. So all pages together read each letter about once.
    async fn run(&self, ListLetters { list }: &ListLetters) -> Result<LetterPage> {
        let Self { connection, now_us, .. } = *self;
        let after = list.after.map_or((i64::MAX, [0xff; 16]), |(failed_us, id)| (failed_us, id.0));
        let count = list.skip as usize + list.limit as usize + 1;
        let allowed = allowed_queues(connection, list.tenant, &list.clearance, Operation::Read)?;
        let rows = match by_time(connection, list, allowed.as_deref(), after, count)? {
            Some(rows) => rows,
            None => by_partition(connection, list, allowed.as_deref(), after, count)?,
        };
        let rows = rows.get(list.skip as usize..).unwrap_or_default();
        self.opened(page(connection, rows, list.limit, Some(list.max_bytes), now_us)?)
    }
}

/// The row ids of the first `count` letters of a list. `None` if they are too far apart.
fn by_time(
    connection: &Connection,
    list: &LetterList,
    allowed: Option<&str>,
    after: (i64, [u8; 16]),
    count: usize,
) -> Result<Option<Vec<i64>>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT d.rowid, (:group IS NULL OR d.group_name = :group) AND EXISTS (
             SELECT 1 FROM partition p CROSS JOIN queue q ON q.id = p.queue_id
             WHERE p.id = d.partition_id AND q.tenant = :tenant AND (:queue IS NULL OR q.name = :queue) AND {})
         FROM dead_letter d INDEXED BY dead_letter_newest
         WHERE d.failed_us >= 0 AND (d.failed_us, d.id) < (:after_us, :after_id) ORDER BY d.failed_us DESC, d.id DESC",
        is_allowed("q.id", ":allowed")
    ))?;
    let mut rows = statement.query(named_params! {
        ":tenant": list.tenant.0, ":queue": list.queue, ":group": list.group, ":after_us": after.0, ":after_id": after.1,
        ":allowed": allowed
    })?;
    let (mut found, mut passed, mut passed_max) = (Vec::new(), 0, count);
    while found.len() < count
        && let Some(row) = rows.next()?
    {
        if row.get(1)? {
            found.push(row.get(0)?);
            continue;
        }
        passed += 1;
        if passed == passed_max {
            if partitions_with_letters(connection, passed)? < passed {
                return Ok(None);
            }
            passed_max *= 2;
        }
    }
    Ok(Some(found))
}

/// The number of partitions that have letters, up to `limit`.
fn partitions_with_letters(connection: &Connection, limit: usize) -> Result<usize> {
    let sql = "WITH RECURSIVE dead (id) AS (
            SELECT min(partition_id) FROM dead_letter
            UNION ALL
            SELECT (SELECT min(l.partition_id) FROM dead_letter l WHERE l.partition_id > dead.id) FROM dead
            WHERE dead.id IS NOT NULL LIMIT ?1)
        SELECT count(id) FROM dead";
    connection.one(sql, [limit as i64], |row| Ok(columns::count(row, 0)? as usize))
}

/// The row ids of the first `count` letters of a list.
fn by_partition(
    connection: &Connection,
    list: &LetterList,
    allowed: Option<&str>,
    after: (i64, [u8; 16]),
    count: usize,
) -> Result<Vec<i64>> {
    let (after_us, after_id) = after;
    // `dead` finds the partitions that have letters with one search in the index for each.
    let sql = format!(
        "WITH RECURSIVE dead (id) AS (
            SELECT min(partition_id) FROM dead_letter
            UNION ALL
            SELECT (SELECT min(l.partition_id) FROM dead_letter l WHERE l.partition_id > dead.id) FROM dead
            WHERE dead.id IS NOT NULL)
        SELECT d.rowid FROM dead CROSS JOIN partition p ON p.id = dead.id CROSS JOIN queue q ON q.id = p.queue_id
        CROSS JOIN dead_letter d ON d.rowid IN (
            SELECT l.rowid FROM dead_letter l
            WHERE l.partition_id = p.id AND (:group IS NULL OR l.group_name = :group)
            AND (l.failed_us, l.id) < (:after_us, :after_id)
            ORDER BY l.failed_us DESC, l.id DESC LIMIT :count)
        WHERE q.tenant = :tenant AND (:queue IS NULL OR q.name = :queue) AND {}
        ORDER BY d.failed_us DESC, d.id DESC LIMIT :count",
        is_allowed("q.id", ":allowed")
    );
    let parameters = named_params! {
        ":tenant": list.tenant.0, ":queue": list.queue, ":group": list.group, ":after_us": after_us,
        ":after_id": after_id, ":count": count as i64, ":allowed": allowed
    };
    connection.all(&sql, parameters, |row| row.get(0))
}

impl Run<SelectLetters> for FileReader<'_> {
    async fn run(&self, &SelectLetters { ref selection, limit, max_bytes, .. }: &SelectLetters) -> Result<LetterPage> {
        let rows = find(self.connection, selection, limit.saturating_add(1))?;
        self.opened(page(self.connection, &rows, limit, max_bytes, self.now_us)?)
    }
}

impl Run<CountLetters> for FileReader<'_> {
    async fn run(&self, CountLetters { selection, limit }: &CountLetters) -> Result<u64> {
        Ok(find(self.connection, selection, *limit)?.len() as u64)
    }
}

impl Run<GetLetters> for FileReader<'_> {
    async fn run(&self, GetLetters { message }: &GetLetters) -> Result<LetterPage> {
        self.opened(of_message(self.connection, message, self.now_us)?)
    }
}

impl FileReader<'_> {
    /// A redrive only asks whether the letters were encrypted, and a page does not have the ids of its queues.
    fn opened(&self, mut page: LetterPage) -> Result<LetterPage> {
        open_letters(self.keys, &mut page.rows, Some(QueueId::default())).map(|()| page).map_err(refusal)
    }
}

/// The letters of one message.
pub(crate) fn of_message(connection: &Connection, message: &MessageAddress, now_us: i64) -> Result<LetterPage> {
    let sql = "SELECT d.rowid FROM dead_letter d CROSS JOIN partition p ON p.id = d.partition_id
        CROSS JOIN queue q ON q.id = p.queue_id
        WHERE d.partition_id = ?1 AND d.transaction_id = ?2 AND q.tenant = ?3
        ORDER BY +d.at_offset, d.id LIMIT ?4";
    let rows: Vec<i64> = connection.all(
        sql,
        params![message.partition.0, message.transaction_id, message.tenant.0, LETTERS_OF_MESSAGE_MAX],
        |row| row.get(0),
    )?;
    page(connection, &rows, LETTERS_OF_MESSAGE_MAX, Some(LETTERS_OF_MESSAGE_MAX_BYTES), now_us)
}

/// The row ids of the first selected letters, at most `limit`, in order.
fn find(connection: &Connection, selection: &LetterSelection, limit: u32) -> Result<Vec<i64>> {
    let LetterSelection { tenant, queue, partition, group, ids, after, until_us } = selection;
    let until_us = until_us.unwrap_or(i64::MAX);
    let (number, offset) = (after.number.cast_signed(), after.offset.cast_signed());
    if let Some(ids) = ids {
        let mut statement = connection.prepare_cached(
            "SELECT p.number, d.at_offset, d.id, d.rowid FROM dead_letter d
             CROSS JOIN partition p ON p.id = d.partition_id CROSS JOIN queue q ON q.id = p.queue_id
             WHERE d.id = :letter AND q.tenant = :tenant AND q.name = :queue
             AND (:partition IS NULL OR p.name = :partition) AND (:group IS NULL OR d.group_name = :group)
             AND d.failed_us <= :until_us AND (p.number, d.at_offset, d.id) > (:number, :offset, :id)",
        )?;
        let mut found: Vec<(i64, i64, [u8; 16], i64)> = Vec::with_capacity(ids.len());
        for letter in ids {
            let rows = statement.query_map(
                named_params! {
                    ":letter": letter.0, ":tenant": tenant.0, ":queue": queue, ":partition": partition,
                    ":group": group, ":until_us": until_us, ":number": number, ":offset": offset, ":id": after.id.0
                },
                |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?)),
            )?;
            found.extend(rows.collect::<Result<Vec<_>>>()?);
        }
        found.sort_unstable();
        found.dedup();
        return Ok(found.into_iter().take(limit as usize).map(|(_, _, _, row)| row).collect());
    }
    let sql = format!(
        "SELECT d.rowid FROM queue q CROSS JOIN partition p ON p.queue_id = q.id
         CROSS JOIN dead_letter d ON d.partition_id = p.id
         WHERE q.tenant = :tenant AND q.name = :queue AND p.number >= :number
         AND {} AND (:group IS NULL OR d.group_name = :group) AND {WAS_DEAD}
         AND (d.at_offset, d.id) > (CASE WHEN p.number = :number THEN :offset ELSE -2 END, :id)
         ORDER BY p.number, d.at_offset, d.id LIMIT :limit",
        equals_if("p.name", ":partition", partition.is_some())
    );
    let parameters = named_params! {
        ":tenant": tenant.0, ":queue": queue, ":partition": partition, ":group": group, ":until_us": until_us,
        ":number": number, ":offset": offset, ":id": after.id.0, ":limit": limit
    };
    connection.all(&sql, parameters, |row| row.get(0))
}

/// Reads the letters in these rows: at most `limit`, and as many as `max_bytes` allows for their records and
/// for what their errors have beyond 1,024 bytes. Without `max_bytes`, it reads neither records nor times.
fn page(connection: &Connection, rows: &[i64], limit: u32, max_bytes: Option<u32>, now_us: i64) -> Result<LetterPage> {
    let mut statement = connection.prepare_cached(
        "SELECT d.id, d.partition_id, d.at_offset, d.group_name, d.transaction_id, d.error, d.retries, iif(?2, d.failed_us, 0),
             q.name, p.name, p.number, length(d.record) + max(octet_length(d.error) - 1024, 0), iif(?2, d.record, x'')
         FROM dead_letter d CROSS JOIN partition p ON p.id = d.partition_id CROSS JOIN queue q ON q.id = p.queue_id
         WHERE d.rowid = ?1",
    )?;
    let (mut page, mut bytes) = (LetterPage { now_us, ..LetterPage::default() }, 0);
    for row in rows {
        if page.rows.len() == limit as usize {
            page.more = true;
            break;
        }
        let mut found = statement.query(params![row, max_bytes.is_some()])?;
        // It may have been deleted since.
        let Some(found) = found.next()? else { continue };
        bytes += columns::count(found, 11)?;
        if max_bytes.is_some_and(|max_bytes| bytes > max_bytes.into()) && !page.rows.is_empty() {
            page.more = true;
            break;
        }
        page.rows.push(letter(found)?);
    }
    Ok(page)
}

fn letter(row: &Row<'_>) -> Result<LetterRow> {
    Ok(LetterRow {
        letter: DeadLetter {
            id: columns::id(row, 0)?,
            partition: columns::id(row, 1)?,
            offset: columns::count(row, 2)?,
            group: columns::text(row, 3)?,
            transaction_id: row.get(4)?,
            error: row.get(5)?,
            retries: row.get(6)?,
            record: row.get(12)?,
            encrypted_in: None,
        },
        failed_us: row.get(7)?,
        queue: columns::text(row, 8)?,
        partition: columns::text(row, 9)?,
        number: columns::count(row, 10)?,
    })
}
