//! The queries for [encryption](queen_storage::encryption). No other broker uses the file, so there are no writers to know of, and
//! this one always has the lead.

use queen_contracts::queries::{
    Run,
    reads::ListKeys,
    writes::{RegisterSeal, RelistPlaintext, RenewSeal, RequireEncryption},
};
use queen_ids::TenantId;
use queen_model::{
    encryption::{KeyId, KeyTable, MissingKey, QueueKeyRow},
    id::QueueId,
};
use queen_storage::{
    encryption::{LetterCopy, PAGE_BYTES, PAGE_ROWS, TimerCopy, number_of, seal_of},
    queries::{LeadRotation, ReadLetterCopies, ReadTimerCopies, ReplaceLetterCopies, ReplaceTimerCopies, RetireSeal},
};
use rusqlite::{Error, Result, Row, Rows, params};

use super::{File, FileReader, columns};
use crate::sql::Sql;

/// The rows that [`row`] reads.
const ROWS: &str = "SELECT k.queue_id, q.tenant, q.name, k.key_id, k.since_us
    FROM queue_key k CROSS JOIN queue q ON q.id = k.queue_id";

/// The error that has a job refused for a missing key.
pub(crate) fn refusal(missing: MissingKey) -> Error {
    Error::ToSqlConversionFailure(Box::new(missing))
}

impl Run<ListKeys> for FileReader<'_> {
    async fn run(&self, ListKeys { except }: &ListKeys) -> Result<KeyTable> {
        list(self.file(), *except)
    }
}

impl Run<RenewSeal> for File<'_> {
    async fn run(&self, _: &RenewSeal) -> Result<KeyTable> {
        list(*self, None)
    }
}

impl Run<RelistPlaintext> for File<'_> {
    /// The log always knows the options here, so only the spool reports queues.
    async fn run(&self, RelistPlaintext { plain }: &RelistPlaintext) -> Result<bool> {
        let mut list = self.connection.prepare_cached(
            r#"INSERT OR REPLACE INTO queue_key SELECT id, 0, ?3 FROM queue
               WHERE tenant = ?1 AND name = ?2 AND options LIKE '%"encryption_enabled":true%'"#,
        )?;
        let listed = plain.names.iter().map(|(tenant, name)| list.execute(params![tenant.0, name, self.now_us]));
        Ok(listed.sum::<Result<usize>>()? > 0)
    }
}

impl Run<RequireEncryption> for File<'_> {
    async fn run(&self, _: &RequireEncryption) -> Result<bool> {
        let sql = r#"UPDATE queue SET changed_us = ?2,
                options = replace(options, '"encryption_enabled":false', '"encryption_enabled":true')
            WHERE id IN (SELECT id FROM queue WHERE options LIKE '%"encryption_enabled":false%' LIMIT ?1)"#;
        Ok(self.connection.execute(sql, params![PAGE_ROWS, self.now_us])? > 0)
    }
}

impl Run<LeadRotation> for FileReader<'_> {
    async fn run(&self, _: &LeadRotation) -> Result<bool> {
        Ok(true)
    }
}

impl Run<RetireSeal> for FileReader<'_> {
    async fn run(&self, RetireSeal { row, .. }: &RetireSeal) -> Result<()> {
        let row = (row.queue.0, number_of(row.seal), row.since_us);
        let sql = "DELETE FROM queue_key WHERE queue_id = ?1 AND key_id = ?2 AND since_us = ?3";
        self.write(move |writer| writer.execute(sql, row).map(drop))
    }
}

impl Run<ReadLetterCopies> for FileReader<'_> {
    async fn run(
        &self,
        ReadLetterCopies { partition, after: (offset, id) }: &ReadLetterCopies,
    ) -> Result<Vec<LetterCopy>> {
        let mut statement = self.connection.prepare_cached(
            "SELECT record, id, at_offset FROM dead_letter WHERE partition_id = ?1 AND (at_offset, id) > (?2, ?3)
             ORDER BY at_offset, id LIMIT ?4",
        )?;
        let letter = |record, row: &Row<'_>| Ok(LetterCopy { id: columns::id(row, 1)?, offset: row.get(2)?, record });
        page(statement.query(params![partition.0, offset, id.0, PAGE_ROWS])?, letter)
    }
}

impl Run<ReadTimerCopies> for FileReader<'_> {
    async fn run(&self, ReadTimerCopies { tenant, queue, after }: &ReadTimerCopies) -> Result<Vec<TimerCopy>> {
        let mut statement = self.connection.prepare_cached(
            "SELECT payload, key, number FROM timer WHERE tenant = ?1 AND queue = ?2 AND key > ?3 ORDER BY key LIMIT ?4",
        )?;
        let timer =
            |payload, row: &Row<'_>| Ok(TimerCopy { key: columns::text(row, 1)?, number: row.get(2)?, payload });
        page(statement.query(params![tenant.0, queue, after, PAGE_ROWS])?, timer)
    }
}

fn list(File { connection, now_us }: File<'_>, except: Option<KeyId>) -> Result<KeyTable> {
    let sql = format!("{ROWS} WHERE k.key_id IS NOT ?1 ORDER BY k.queue_id");
    let rows = connection.all(&sql, [except.map(KeyId::number)], row)?;
    Ok(KeyTable { rows, now_us, ..KeyTable::default() })
}

impl Run<RegisterSeal> for File<'_> {
    async fn run(&self, RegisterSeal { seal, known, queues }: &RegisterSeal) -> Result<KeyTable> {
        let Self { connection, now_us } = *self;
        let mut of_queue = connection.prepare_cached(&format!("{ROWS} WHERE k.queue_id = ?1"))?;
        let mut rows_of = |queue: &QueueId| of_queue.query_map([queue.0], row)?.collect::<Result<Vec<_>>>();
        let mut insert = connection.prepare_cached(
            r#"INSERT OR IGNORE INTO queue_key SELECT id, ?2, ?3 FROM queue
           WHERE id = ?1 AND (?2 <> 0 OR options LIKE '%"encryption_enabled":true%')"#,
        )?;
        let mut rows = Vec::new();
        for queue in queues {
            if rows_of(queue)?.iter().filter_map(|row| row.seal).all(|key| known.contains(&key)) {
                insert.execute(params![queue.0, number_of(*seal), now_us])?;
            }
            rows.extend(rows_of(queue)?);
        }
        Ok(KeyTable { rows, now_us, ..KeyTable::default() })
    }
}

fn row(row: &Row<'_>) -> Result<QueueKeyRow> {
    Ok(QueueKeyRow {
        queue: columns::id(row, 0)?,
        tenant: TenantId(row.get(1)?),
        name: columns::text(row, 2)?,
        seal: seal_of(row.get(3)?),
        since_us: row.get(4)?,
    })
}

/// Reads rows that begin with a payload, until they have [`PAGE_BYTES`].
fn page<T>(mut rows: Rows<'_>, copy: impl Fn(Vec<u8>, &Row<'_>) -> Result<T>) -> Result<Vec<T>> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while bytes < PAGE_BYTES as usize
        && let Some(row) = rows.next()?
    {
        let payload: Vec<u8> = row.get(0)?;
        bytes += payload.len();
        page.push(copy(payload, row)?);
    }
    Ok(page)
}

impl Run<ReplaceLetterCopies> for FileReader<'_> {
    async fn run(&self, ReplaceLetterCopies { letters, .. }: &ReplaceLetterCopies) -> Result<()> {
        let letters = letters.clone();
        self.write(move |writer| {
            let mut update = writer.prepare_cached("UPDATE dead_letter SET record = ?2 WHERE id = ?1")?;
            letters.iter().try_for_each(|letter| update.execute(params![letter.id.0, letter.record]).map(drop))
        })
    }
}

impl Run<ReplaceTimerCopies> for FileReader<'_> {
    async fn run(&self, query: &ReplaceTimerCopies) -> Result<()> {
        let ReplaceTimerCopies { tenant, queue, timers, .. } = query.clone();
        self.write(move |writer| {
            let sql = "UPDATE timer SET payload = ?5 WHERE tenant = ?1 AND queue = ?2 AND key = ?3 AND number = ?4";
            let mut update = writer.prepare_cached(sql)?;
            timers
                .iter()
                .try_for_each(|it| update.execute(params![tenant.0, queue, it.key, it.number, it.payload]).map(drop))
        })
    }
}
