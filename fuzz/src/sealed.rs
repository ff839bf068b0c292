//! The sealed forms of encrypted bodies and bytes, and the text of a key.

use std::sync::LazyLock;

use queen_model::{
    encryption::{Key, KeyRing, OpenError, Purpose, TRAILER_BYTES, is_sealed, key_of, key_of_body},
    id::Uuid,
    row::SegmentRow,
    segment::Format,
    stored::{Packer, StoredBody},
};

/// The key's id is 992a1954.
static KEYS: LazyLock<KeyRing> = LazyLock::new(|| KeyRing::new(Key::new(&[1; 32]), [], || [7; 16]));

/// Any bytes are read without a panic, and none opens: that would be a forgery. Once they are sealed, they open as they
/// were, but not with one byte less.
///
/// # Panics
/// If that does not hold.
pub fn sealed(data: &[u8]) {
    as_bytes(data);
    as_body(data);
    if let Ok(text) = str::from_utf8(data) {
        let is_key = text.trim().len() == 64 && text.trim().bytes().all(|byte| byte.is_ascii_hexdigit());
        assert_eq!(text.parse::<Key>().is_ok(), is_key);
    }
}

fn as_bytes(data: &[u8]) {
    let mut bytes = data.to_vec();
    match KEYS.open(Purpose::Spool, &mut bytes) {
        Ok(key) => assert!(key.is_none() && !is_sealed(data) && bytes == data),
        Err(OpenError::Missing(missing)) => assert!(key_of(data) == Some(missing.0) && bytes == data),
        Err(OpenError::Damaged) => assert!(is_sealed(data)),
    }
    let mut bytes = data.to_vec();
    KEYS.seal(Purpose::Spool, &mut bytes);
    assert!(KEYS.open(Purpose::Spool, &mut bytes[..bytes.len() - 1].to_vec()).is_err());
    assert_eq!((KEYS.open(Purpose::Spool, &mut bytes), &bytes[..]), (Ok(KEYS.present()), data));
}

fn as_body(data: &[u8]) {
    let mut forged = row(data.to_vec());
    match KEYS.open_row(&mut forged) {
        Ok(key) => assert_eq!(key, None),
        Err(missing) => assert!(key_of_body(data) == Some(missing.0) && forged.data == data),
    }
    assert!(key_of_body(data).is_none() || Packer::default().unpack(forged).is_err());

    let mut body = StoredBody::plain(Format::Records, vec![data.to_vec().into()]);
    let plain = body.contiguous().into_owned();
    KEYS.seal_body(KEYS.present().expect("a key"), Uuid::default(), 0, &mut body);
    assert_eq!((body.len(), body.raw_bytes()), (plain.len() + TRAILER_BYTES, data.len()));
    let mut opened = row(body.contiguous().into_owned());
    assert_eq!((KEYS.open_row(&mut opened), &opened.data[2..]), (Ok(KEYS.present()), &plain[2..]));
}

fn row(data: Vec<u8>) -> SegmentRow {
    SegmentRow { partition: Uuid::default(), base: 0, next: 1, stamp_us: 0, hashes: Vec::new(), data }
}
