//! The files of a spool.

use queen_store::spool_format::{BufferedIds, FileName, Frame, Item, PLAIN, decode_push, encode_push, for_each_queue};

const NAME: FileName = FileName { number: 1, store: 0, id: 7 };

/// Any bytes are read without a panic: as a name, as a file, and as the body of a record. Between two records they cost
/// neither of them. A body that is accepted keeps its meaning when it is written again.
///
/// # Panics
/// If that does not hold.
pub fn spool_file(data: &[u8]) {
    if let Some(name) = FileName::parse(&String::from_utf8_lossy(data)) {
        assert_eq!(name.to_string().as_bytes(), data);
    }
    let covered = NAME.items(data, 0).fold(0, |end, (place, _)| {
        assert!(place.start == end && !place.is_empty());
        place.end
    });
    assert_eq!(covered, data.len() as u64);
    between_records(data);
    body(data);
}

fn between_records(data: &[u8]) {
    let frame = Frame { form: PLAIN, messages: 1, body: data };
    let mut file = Vec::new();
    NAME.append(&mut file, 0, frame);
    file.extend_from_slice(data);
    let offset = file.len() as u64;
    NAME.append(&mut file, offset, frame);
    let mut expected = vec![Item::Intact(frame), Item::Damaged { messages: 0 }, Item::Intact(frame)];
    expected.retain(|item| !data.is_empty() || matches!(item, Item::Intact(_)));
    assert_eq!(NAME.items(&file, 0).map(|(_, item)| item).collect::<Vec<_>>(), expected);
}

fn body(data: &[u8]) {
    let mut queues = Vec::new();
    for_each_queue(data, |_, queue| queues.push(queue));
    let Some(push) = decode_push(data) else { return };
    assert!(queues.iter().eq(push.parts.iter().map(|part| &part.queue)));
    let ids = BufferedIds { time_ms: 1, random: 2 };
    let again = decode_push(&encode_push(&push, ids)).expect("what was written is read");
    assert_eq!((again.tenant, again.parts.len()), (push.tenant, push.parts.len()));
    for (index, (was, is)) in push.parts.iter().zip(&again.parts).enumerate() {
        assert_eq!((&is.queue, &is.partition, is.time_max_ms), (&was.queue, &was.partition, was.time_max_ms));
        assert_eq!(is.records.len(), was.records.len());
        for at in 0..was.records.len() {
            let (mut expected, id) = (was.records.get(at), ids.of(index, at).text());
            expected.time_ms = expected.id.map(|_| 1);
            expected.id.get_or_insert(&id);
            assert_eq!(is.records.get(at), expected);
        }
    }
}
