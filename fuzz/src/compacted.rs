//! The row of a compacted segment: its layout, and the body that has to fit it.

use queen_model::{
    id::Uuid,
    row::SegmentRow,
    segment::{
        Format, Segment,
        compacted::{RowBuilder, Verdict, for_each_message, offset_at},
    },
    stored::{Packer, StoredBody},
};

const BASE: u64 = 10;
const NEXT: u64 = 1000;

/// Any index and body are read without a panic. What is accepted can be compacted again, and keeps its messages.
///
/// # Panics
/// If that does not hold.
pub fn compacted(data: &[u8]) {
    let [choice, ref rest @ ..] = *data else { return };
    let Some((index, content)) = rest.split_at_checked(usize::from(choice >> 1) % 8 * 8 + 9) else { return };
    let format = if choice & 1 == 0 { Format::Records } else { Format::Batches };
    assert!(offset_at(index, BASE..NEXT, 0).is_none_or(|offset| (BASE..=NEXT).contains(&offset)));
    let Some(segment) = unpack(index.into(), &StoredBody::plain(format, vec![content.to_vec().into()])) else { return };
    // Only the layout says where the records of a batch are. Compaction has written both, under one checksum.
    let (mut offsets, mut builder) = (Vec::new(), RowBuilder::default());
    let unreadable = for_each_message(&segment, |_| false, |message| offsets.push((message.offset, message.stamp_us)));
    if unreadable > 0 || !segment.messages_in(BASE..NEXT).eq(offsets.iter().copied()) {
        return;
    }
    assert!(builder.add(&segment, |_| false, |_| Verdict::Keep).is_none());
    let row = builder.finish().expect("a segment was added");
    let again = unpack(row.hashes, &row.data).expect("what was built can be read");
    assert!(again.messages_in(BASE..NEXT).eq(offsets));
}

fn unpack(hashes: Vec<u8>, body: &StoredBody) -> Option<Segment> {
    let data = body.contiguous().into_owned();
    let row = SegmentRow { partition: Uuid::default(), base: BASE, next: NEXT, stamp_us: 5, hashes, data };
    Packer::default().unpack(row).ok()
}
