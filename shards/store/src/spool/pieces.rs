//! Stores a large push in several commits. In one, it would be in memory four times or more, and the broker that drains it
//! may have less memory than the one that took it.
//!
//! Each commit notes in a key how many of the push's messages are stored. The position in the file only moves with the last.

use std::{ops::Range, sync::Arc};

use hashbrown::HashSet;
use queen_ids::TenantId;
use queen_model::{record::Records, request::PushPart};

use super::{
    ROUND_BYTES,
    format::FileName,
    positions::{DrainError, Positions},
};

/// A push with more bytes is stored in pieces.
pub(super) const LARGE_BYTES: u64 = 2 * ROUND_BYTES;

/// Stores what is left of the push at `place` in a file.
pub(super) fn commit(
    positions: &mut Positions,
    file: FileName,
    place: &Range<u64>,
    tenant: TenantId,
    parts: Vec<PushPart>,
) -> Result<(), DrainError> {
    if parts.iter().map(|part| part.records.len()).sum::<usize>() <= 1 {
        check_memory(&parts)?;
        return positions.commit(file, vec![(tenant, parts)], place.end);
    }
    let stored = positions.messages_stored(file, tenant, place.start)?;
    let (mut piece, mut bytes, mut passed) = (Vec::<PushPart>::new(), 0, 0);
    for part in &parts {
        // Within one push, a transaction id counts once.
        let (mut ids, mut is_in_piece) = (HashSet::new(), false);
        for message in (0..part.records.len()).map(|index| part.records.get(index)) {
            if message.id.is_none_or(|id| ids.insert(id)) && passed >= stored {
                if bytes > 0
                    && bytes + (message.payload.len() + message.headers.map_or(0, <[u8]>::len)) as u64 > ROUND_BYTES
                {
                    check_memory(&piece)?;
                    positions.commit_piece(file, tenant, std::mem::take(&mut piece), place.start, passed)?;
                    (bytes, is_in_piece) = (0, false);
                }
                if !std::mem::replace(&mut is_in_piece, true) {
                    let (queue, partition) = (Arc::clone(&part.queue), Arc::clone(&part.partition));
                    piece.push(PushPart {
                        queue,
                        partition,
                        records: Records::default(),
                        batches: Vec::new(),
                        ..*part
                    });
                }
                let records = &mut piece.last_mut().expect("it has the part").records;
                let before = records.bytes.len();
                records.push(&message);
                bytes += (records.bytes.len() - before) as u64;
            }
            passed += 1;
            queen_coop::spend(1);
        }
    }
    drop(parts);
    check_memory(&piece)?;
    positions.commit(file, vec![(tenant, piece)], place.end)
}

/// Refuses a message that is too large for this process, which would otherwise end at each of its starts. A commit copies
/// it twice.
fn check_memory(piece: &[PushPart]) -> Result<(), DrainError> {
    let bytes: usize = piece.iter().map(|part| part.records.bytes.len()).sum();
    if bytes as u64 > LARGE_BYTES && !can_allocate(2 * bytes) {
        return Err(DrainError::Refused(format!(
            "a message of {bytes} bytes needs more memory than RLIMIT_DATA allows"
        )));
    }
    Ok(())
}

/// Fails if a copy of a record of this size would end the process. The record then waits for a broker with more memory.
pub(super) fn check_copy(bytes: usize) -> Result<(), String> {
    if bytes as u64 > LARGE_BYTES && !can_allocate(bytes + LARGE_BYTES as usize) {
        return Err(format!(
            "a push of {bytes} bytes needs more memory than RLIMIT_DATA allows: raise that until it is drained"
        ));
    }
    Ok(())
}

fn can_allocate(bytes: usize) -> bool {
    let mut probe = Vec::<u8>::new();
    // The compiler may leave out an allocation that nothing uses.
    std::hint::black_box(&mut probe).try_reserve_exact(bytes).is_ok()
}
