//! Tests of keys and of the sealed forms.

use super::*;
use crate::{
    record::{Record, Records},
    segment::Format,
    stored::{Packer, is_encrypted},
};

const PARTITION: Uuid = Uuid([9; 16]);

/// Its keys consist of one repeated byte each.
fn ring(present: u8, previous: &[u8], salt: u8) -> KeyRing {
    let key = |&byte: &u8| Key::new(&[byte; 32]);
    KeyRing::new(key(&present), previous.iter().map(key), move || [salt; 16])
}

fn sealed_row(keys: &KeyRing, payload: &[u8]) -> SegmentRow {
    let mut records = Records::default();
    records.push(&Record { payload, ..Record::default() });
    let mut body = StoredBody::plain(Format::Records, vec![records.bytes.into()]).encrypted_if(true);
    Packer::default().compress(&mut body);
    assert!(body.wants_encryption());
    keys.seal_body(keys.present().expect("a key"), PARTITION, 5, &mut body);
    assert!(!body.wants_encryption());
    let data = body.contiguous().into_owned();
    SegmentRow { partition: PARTITION, base: 5, next: 6, stamp_us: 0, hashes: Vec::new(), data }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Stores have such bytes. These were computed with OpenSSL, from the description of the form.
#[test]
fn the_sealed_forms_are_stable() {
    let (keys, id_and_salt) = (ring(1, &[], 7), "992a195407070707070707070707070707070707");
    let body = format!("01800530d613b40a{id_and_salt}0000000000000000c1f3c023f91c57c51e6f04b8a7ce5b9b");
    assert_eq!(hex(&sealed_row(&keys, b"abc").data), body);
    let mut letter = b"abc".to_vec();
    keys.seal(Purpose::Letter(PARTITION), &mut letter);
    assert_eq!(hex(&letter), format!("ffff3f24a6{id_and_salt}0000000000000001c876e77cf0fa05349fd061fe748fdf8a"));
}

#[test]
fn a_body_is_compressed_first_and_opens_in_another_process_with_a_previous_key() {
    let (writer, payload) = (ring(1, &[], 7), vec![b'x'; 100_000]);
    let mut row = sealed_row(&writer, &payload);
    assert!(row.data.len() < 1000 && key_of_body(&row.data) == writer.present());
    assert_eq!(ring(2, &[1], 8).open_row(&mut row), Ok(writer.present()));
    Packer::default().decompress(&mut row);
    assert!(is_encrypted(&row) && key_of_body(&row.data).is_none());
    assert_eq!(Packer::default().unpack(row).expect("a segment").record(5).payload, payload);
}

#[test]
fn a_missing_key_is_named_and_leaves_the_row_as_it_is() {
    let sealed = sealed_row(&ring(1, &[], 7), b"abc");
    for keys in [KeyRing::default(), ring(2, &[3], 7)] {
        let mut row = sealed.clone();
        assert!(keys.open_row(&mut row).expect_err("no key").to_string().contains("992a1954"));
        assert_eq!(row, sealed);
    }
}

#[test]
fn a_body_in_another_row_or_with_any_bit_flipped_is_no_segment() {
    let keys = ring(1, &[], 7);
    let sealed = sealed_row(&keys, b"abc");
    let flipped = (0..8 * sealed.data.len()).map(|bit| {
        let mut row = sealed.clone();
        row.data[bit / 8] ^= 1 << (bit % 8);
        row
    });
    let moved =
        [SegmentRow { partition: Uuid([8; 16]), ..sealed.clone() }, SegmentRow { base: 6, next: 7, ..sealed.clone() }];
    for mut row in flipped.chain(moved) {
        assert!(!matches!(keys.open_row(&mut row), Ok(Some(_))));
        assert!(Packer::default().unpack(row).is_err());
    }
}

#[test]
fn sealed_bytes_open_only_for_their_purpose() {
    let keys = ring(1, &[], 7);
    let timer = |queue, key| Purpose::Timer { tenant: TenantId::DEFAULT, queue, key };
    let purposes = [
        Purpose::Spool,
        Purpose::Letter(PARTITION),
        Purpose::Letter(Uuid([1; 16])),
        timer("a", "bc"),
        timer("ab", "c"),
    ];
    for (sealed_for, purpose) in purposes.into_iter().enumerate() {
        let mut sealed = b"abc".to_vec();
        keys.seal(purpose, &mut sealed);
        for (opened_for, purpose) in purposes.into_iter().enumerate() {
            let mut bytes = sealed.clone();
            let opened = keys.open(purpose, &mut bytes).map(|_| bytes);
            assert_eq!(opened, if sealed_for == opened_for { Ok(b"abc".to_vec()) } else { Err(OpenError::Damaged) });
        }
    }
}

#[test]
fn neither_a_clone_nor_another_process_repeats_a_key_stream() {
    let keys = ring(1, &[], 7);
    let streams = [keys.clone(), keys, ring(1, &[], 8)].map(|keys| sealed_row(&keys, &[0; 16]).data[..21].to_vec());
    assert!(streams[0] != streams[1] && streams[0] != streams[2]);
}

#[test]
fn no_subkey_seals_twice() {
    let drawn = AtomicU64::new(0);
    let keys = KeyRing::new(Key::new(&[1; 32]), [], move || [drawn.fetch_add(1, Ordering::Relaxed) as u8; 16]);
    let mut rows = [(); 2].map(|()| sealed_row(&keys, b"abc"));
    assert_eq!(rows.each_ref().map(|row| Trailer::at_end_of(&row.data).expect("sealed").salt), [[0; 16], [1; 16]]);
    assert!(rows.iter_mut().all(|row| keys.open_row(row) == Ok(keys.present())));
}

#[test]
fn a_key_is_64_hex_digits_and_shows_only_its_id() {
    let parse = |text: &str| text.parse::<Key>().map(|key| format!("{key:?}"));
    assert_eq!(parse(&format!(" {}\n", "01".repeat(32))).as_deref(), Ok("Key { id: 992a1954, .. }"));
    assert_eq!(parse(&"aB".repeat(32)), parse(&"Ab".repeat(32)));
    assert_eq!(parse(&"1".repeat(63)), Err(MalformedKey::Length(63)));
    assert_eq!(parse(&format!("0x{}", "1".repeat(62))), Err(MalformedKey::Character(2)));
    assert_eq!(ring(1, &[2, 1, 2], 0).ids().count(), 2);
}
