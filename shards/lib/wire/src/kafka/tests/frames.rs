//! Hostile input, and the rules that the oracle cannot check.

use crate::kafka::*;

fn metadata_error(body: &[u8], version: i16) -> DecodeError {
    decode_request::<metadata::Request>(body, version).unwrap_err()
}

fn fetch_response<'a>(records: &[Records<'a>]) -> fetch::Response<'a> {
    let partitions = records.iter().map(|&records| fetch::ResponsePartition { records, ..Default::default() });
    let topic = fetch::ResponseTopic { partitions: partitions.collect(), ..Default::default() };
    fetch::Response { responses: vec![topic], ..Default::default() }
}

#[test]
fn a_bad_frame_length_is_rejected_before_the_frame_arrives() {
    for len in [i32::MIN, -1, 0, 3, i32::MAX] {
        assert_eq!(next_frame(&len.to_be_bytes(), 2), Err(DecodeError::FrameLength(len)));
    }
    assert_eq!(next_frame(b"\0\0\0", 2), Ok(None));
    assert_eq!(next_frame(b"\0\0\0\x02a", 2), Ok(None));
    assert_eq!(next_frame(b"\0\0\0\x02abc", 2), Ok(Some(&b"ab"[..])));
}

#[test]
fn a_large_response_takes_little_more_memory_than_its_size() {
    for (count, key_bytes) in [(0, 0), (3, 10), (45_000, 200), (300, 32_000)] {
        let key = "k".repeat(key_bytes);
        let coordinator = find_coordinator::Coordinator { key: key.as_str().into(), ..Default::default() };
        let response = find_coordinator::Response { coordinators: vec![coordinator; count], ..Default::default() };
        let mut whole = Vec::new();
        append_response(&mut whole, 4, 7, &response);
        let chunks: Vec<_> = response_chunks(4, 7, &response).collect();
        assert!(chunks.concat() == whole, "{count} keys");
        assert!(chunks.iter().map(Vec::capacity).sum::<usize>() < whole.len() * 8 / 7 + (2 << 20), "{count} keys");
    }
}

#[test]
fn an_unsupported_request_keeps_its_correlation_id() {
    for (key, version) in [(18, 5), (0, 2), (200, 0)] {
        let error = DecodeError::Unsupported { api_key: key.into(), version: version.into(), correlation_id: 9 };
        assert_eq!(RequestHeader::decode(&[0, key, 0, version, 0, 0, 0, 9]), Err(error));
    }
}

#[test]
fn malformed_fields_are_rejected() {
    assert_eq!(metadata_error(b"\x7f\xff\xff\xff", 1), DecodeError::Truncated);
    assert_eq!(metadata_error(b"\xff\xff\xff\xff\x0f", 9), DecodeError::Truncated);
    assert_eq!(metadata_error(b"\xff\xff\xff\xfe", 1), DecodeError::FieldLength);
    assert_eq!(metadata_error(b"\x02\x81\x80\x02", 9), DecodeError::FieldLength);
    assert_eq!(metadata_error(b"\xff\xff\xff\xff\x10", 9), DecodeError::VarintOverflow);
    assert_eq!(metadata_error(b"\x80\x80\x80\x80\x80\0", 9), DecodeError::VarintOverflow);
    assert_eq!(metadata_error(b"\0\0\0\x01\0\x01\xff", 1), DecodeError::InvalidUtf8);
    assert_eq!(metadata_error(b"\0\0\0\x41", 12), DecodeError::TooManyTaggedFields);
    assert_eq!(metadata_error(b"\0\0\0\x01\x07\x05ab", 12), DecodeError::Truncated);
}

#[test]
fn null_is_rejected_in_versions_that_do_not_allow_it() {
    assert_eq!(metadata_error(b"\xff\xff\xff\xff", 0), DecodeError::UnexpectedNull);
    assert_eq!(metadata_error(b"\0\0\0\x01\xff\xff", 1), DecodeError::UnexpectedNull);
    assert_eq!(decode_request::<delete_topics::Request>(&[0xff; 8], 1), Err(DecodeError::UnexpectedNull));
}

#[test]
fn tagged_fields_and_trailing_bytes_are_skipped() {
    let request: metadata::Request = decode_request(b"\x03\x02a\x02\0\x02xy\x09\0\x02b\0\0\0\0\0extra", 9).unwrap();
    let names: Vec<_> = request.topics.unwrap().iter().map(|topic| topic.name).collect();
    assert_eq!(names, [Some("a"), Some("b")]);
}

#[test]
fn all_arrays_of_a_request_share_one_budget() {
    let decode_two_topics = |partitions| {
        let topic = fetch::ForgottenTopic { partitions: vec![0; partitions], ..Default::default() };
        let mut out = Vec::new();
        let request = fetch::Request { forgotten_topics_data: vec![topic; 2], ..Default::default() };
        append_request(&mut out, 12, 0, None, &request);
        let (_, body) = RequestHeader::decode(&out[LENGTH_BYTES..])?;
        decode_request::<fetch::Request>(body, 12).map(drop)
    };
    assert_eq!(decode_two_topics(REQUEST_ELEMENTS_MAX / 2 - 1), Ok(()));
    assert_eq!(decode_two_topics(REQUEST_ELEMENTS_MAX / 2), Err(DecodeError::TooManyElements(REQUEST_ELEMENTS_MAX)));
}

#[test]
fn an_offset_fetch_may_name_more_partitions_than_other_requests_have_elements() {
    let topic = offset_fetch::RequestTopic { name: "a", partition_indexes: vec![0; 10_000] };
    let mut out = Vec::new();
    append_request(&mut out, 7, 0, None, &offset_fetch::Request { topics: Some(vec![topic]), ..Default::default() });
    let (_, body) = RequestHeader::decode(&out[LENGTH_BYTES..]).unwrap();
    assert_eq!(decode_request_within::<offset_fetch::Request>(body, 7, 101).unwrap().1, 101);
}

#[test]
fn invalid_bytes_in_the_strings_of_header_and_body_are_replaced() {
    let frame = b"\0\x03\0\x01\0\0\0\0\0\x02m\xfc\0\0\0\x03\0\x03\x08\x96\x01\0\x01a\0\x02\xff\xfe";
    let replacements = Replacements::default();
    let (header, body) = RequestHeader::decode_lossy(frame, &replacements).unwrap();
    let request: metadata::Request = decode_request_lossy(body, 1, &replacements).unwrap();
    let names: Vec<_> = request.topics.unwrap().iter().map(|topic| topic.name.unwrap()).collect();
    assert_eq!((header.client_id, names), (Some("m\u{fffd}"), vec!["\x08\u{fffd}\x01", "a", "\u{fffd}\u{fffd}"]));
}

#[test]
fn replacements_count_as_elements_and_may_be_many() {
    let names = |count: usize, name: &[u8]| {
        let name = [&(name.len() as u16).to_be_bytes(), name].concat();
        [&(count as u32).to_be_bytes()[..], &name.repeat(count)].concat()
    };
    let long = names(2, &[0xff; 1280]);
    assert_eq!(count_elements_lossy::<metadata::Request>(&long, 1, 22), Ok(22));
    assert_eq!(count_elements_lossy::<metadata::Request>(&long, 1, 21), Err(DecodeError::TooManyElements(21)));
    let (many, replacements) = (names(100_000, b"\xff"), Replacements::default());
    let request: metadata::Request = decode_request_lossy(&many, 1, &replacements).unwrap();
    assert_eq!(request.topics.unwrap().len(), 100_000);
}

#[test]
fn external_records_inserted_at_their_positions_complete_the_frame() {
    let batches: [&[u8]; 3] = [b"first", b"", &[7; 20_000]];
    let external = fetch_response(&batches.map(|batch| Records::External(batch.len())));
    for version in Api::Fetch.served_versions() {
        let mut out = b"an earlier response".to_vec();
        let mut expected = out.clone();
        append_response(&mut expected, version, 1, &fetch_response(&batches.map(Records::Inline)));
        let positions = append_fetch_response(&mut out, version, 1, &external);
        for (at, batch) in positions.into_iter().zip(batches).rev() {
            out.splice(at..at, batch.iter().copied());
        }
        assert_eq!(out, expected, "version {version}");
    }
}

#[test]
fn null_records_and_arrays_in_a_response_are_read_as_empty() {
    let (response, mut out) = (fetch_response(&[Records::default()]), Vec::new());
    append_response(&mut out, 4, 1, &response);
    // Version 4 ends with the lengths of the aborted transactions and of the records.
    out.last_chunk_mut::<8>().unwrap().fill(0xff);
    assert_eq!(decode_response(&out[LENGTH_BYTES..], 4), Ok((1, response)));
}

#[test]
fn error_messages_are_short_and_printable() {
    assert_eq!(error_message("a\nb\0c\u{9b}d"), "a b c d");
    assert_eq!(error_message("é".repeat(200)), "é".repeat(127));
}

#[test]
fn the_topics_of_a_subscription_are_read_in_any_version() {
    assert_eq!(consumer_protocol::subscribed_topics(b"\0\x09\0\0\0\x02\0\x01a\0\x02bcmore"), Ok(vec!["a", "bc"]));
    assert_eq!(consumer_protocol::subscribed_topics(b"\0\0\0\0\0\x02\0\x01a"), Err(DecodeError::Truncated));
}
