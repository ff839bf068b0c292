//! A value means the same after it was converted between JSON and CBOR, or the conversion says why it cannot be done.

use queen_rembus::{
    cbor::DEPTH_MAX,
    frame::{self, Flags, Frame, FrameId, Publication, Status},
    json::{DIGITS_MAX, Error, from_frame, from_payload, to_frame, to_payload},
};
use queen_testing::{Random, seeds, values::Value};

const ID: FrameId = FrameId([7, 0, 0, 0, 0, 0, 0, 0]);

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
}

fn to_json(item: &[u8]) -> String {
    to_payload(&[&[0x81], item].concat()).expect("a payload").0
}

fn to_cbor(json: &str) -> Result<Vec<u8>, Error> {
    from_payload(json.as_bytes(), true)
}

#[test]
fn any_json_value_becomes_the_same_value_in_cbor() {
    for seed in seeds(500) {
        let mut random = Random::new(seed);
        let value = Value::random(&mut random, 3);
        let json = value.any_json(&mut random);
        assert_eq!(Value::from_json(&json), value, "seed {seed}: the oracle");
        assert_eq!(to_cbor(&json), Ok(value.shortest_cbor()), "seed {seed}: {json}");
        let call = to_frame(&format!(r#"{{"params":[{json}],"method":"t","id":7}}"#));
        assert_eq!(call, Ok(frame::call(ID, "t", &Value::List(vec![value]).shortest_cbor())), "seed {seed}: {json}");
    }
}

#[test]
fn any_cbor_value_becomes_the_same_value_in_json() {
    for seed in seeds(500) {
        let mut random = Random::new(seed);
        let value = Value::random(&mut random, 3);
        let item = value.any_cbor(&mut random);
        assert_eq!(Value::from_json(&to_json(&item)), value, "seed {seed}: {item:x?}");
        let response = from_frame(&frame::response(ID, Status::OK, &item)).expect("a text");
        assert_eq!(*Value::from_json(&response).member("result").member("data"), value, "seed {seed}: {item:x?}");
    }
}

#[test]
fn arguments_stay_apart_however_their_list_is_written() {
    for seed in seeds(500) {
        let mut random = Random::new(seed);
        let elements: Vec<_> = (0..random.below(4)).map(|_| Value::random(&mut random, 1)).collect();
        let list = Value::List(elements.clone());
        let args = list.any_cbor(&mut random);
        let (payload, is_list) = to_payload(&args).expect("a payload");
        let expected = if let [only] = &elements[..] { only } else { &list };
        assert_eq!(Value::from_json(&payload), *expected, "seed {seed}: {args:x?}");
        assert_eq!(from_payload(payload.as_bytes(), is_list), Ok(list.shortest_cbor()), "seed {seed}: {args:x?}");
        let publication = frame::publication(&Publication { id: None, flags: Flags(0), topic: "t", args: &args });
        let text = Value::from_json(&from_frame(&publication).expect("a text"));
        assert_eq!([text.member("params"), text.member("data")], [&list; 2], "seed {seed}: {args:x?}");
    }
}

#[test]
fn every_way_to_write_a_plain_value_gives_plain_json() {
    for (item, json) in [
        ("f93e00", "1.5"),
        ("f98000", "-0.0"),
        ("f97bff", "65504.0"),
        ("f90001", "5.960464477539063e-8"),
        ("fa47c35000", "100000.0"),
        ("1b0000000000000001", "1"),
        ("3bffffffffffffffff", "-18446744073709551616"),
        ("c249010000000000000001", "18446744073709551617"),
        ("c349010000000000000000", "-18446744073709551617"),
        ("c240", "0"),
        ("c35f41004101ff", "-2"),
        ("7f61616162ff", r#""ab""#),
        ("9f019fffff", "[1,[]]"),
        ("bf7f6162ff01d9d9f7616102ff", r#"{"b":1,"a":2}"#),
        ("d9d9f7d9d9f7f5", "true"),
    ] {
        assert_eq!(to_json(&bytes(item)), json, "{item}");
    }
}

#[test]
fn a_number_outside_the_range_of_doubles_is_a_decimal_fraction() {
    for (json, item, back) in [
        ("1e400", "c48219019001", "1e400"),
        ("-1.50E+400", "c48219018e3895", "-150e398"),
        ("0.01e-400", "c48239019101", "1e-402"),
        ("18446744073709551617e400", "c482190190c249010000000000000001", "18446744073709551617e400"),
        ("0.0e400", "fb0000000000000000", "0.0"),
        ("-0", "fb8000000000000000", "-0.0"),
    ] {
        assert_eq!(to_cbor(json), Ok(bytes(item)), "{json}");
        assert_eq!(to_json(&bytes(item)), back);
    }
}

#[test]
fn a_peer_that_writes_json_gets_no_number_that_its_parser_would_refuse() {
    for json in ["1e400".to_owned(), "9".repeat(400)] {
        let item = to_cbor(&json).expect("an item");
        let message = frame::response(ID, Status::OK, &item);
        let text = from_frame(&message).expect("a text");
        assert_eq!(*Value::from_json(&text).member("result").member("data"), Value::Opaque(item));
        assert_eq!(to_frame(&text), Ok(message));
    }
}

#[test]
fn integers_are_exact_up_to_their_limit_and_opaque_or_refused_beyond() {
    for sign in ["", "-"] {
        let longest = format!("{sign}{}", "9".repeat(DIGITS_MAX));
        assert_eq!(to_json(&to_cbor(&longest).expect("an item")), longest);
        let longer = Value::Integer(format!("{sign}1{}", "0".repeat(DIGITS_MAX))).shortest_cbor();
        assert_eq!(Value::from_json(&to_json(&longer)), Value::Opaque(longer));
        assert_eq!(to_cbor(&(longest + "0")), Err(Error::Number));
    }
    assert_eq!(to_cbor("1e99999999999"), Err(Error::Number));
}

#[test]
fn half_of_a_surrogate_pair_is_named() {
    for json in [r#""\ud83d""#, r#"["\ude00"]"#, r#"{"\ud83dx":1}"#, r#"{"$cbor":"\ud83d\ud83d"}"#] {
        assert_eq!(to_cbor(json), Err(Error::LoneSurrogate), "{json}");
        assert_eq!(to_frame(&format!(r#"{{"method":"t","params":[{json}]}}"#)), Err(Error::LoneSurrogate), "{json}");
    }
}

#[test]
fn a_value_is_converted_as_deep_as_a_frame_may_be_and_named_beyond() {
    // Each with the levels that it takes in CBOR.
    for (inner, levels) in [("1", 1), ("[]", 1), ("18446744073709551617", 2), ("1e400", 3), (r#"{"$cbor":"wQE="}"#, 2)]
    {
        let nested = |lists: u32| format!("{}{inner}{}", "[".repeat(lists as usize), "]".repeat(lists as usize));
        let deepest = nested(DEPTH_MAX - 1 - levels);
        let args = from_payload(deepest.as_bytes(), false).expect("arguments");
        assert!(Frame::read(&frame::call(ID, "t", &args)).is_ok(), "{inner}");
        assert_eq!(to_payload(&args), Ok((deepest, false)));
        for lists in [DEPTH_MAX - levels, 100_000] {
            assert_eq!(from_payload(nested(lists).as_bytes(), false), Err(Error::TooDeep), "{inner}");
        }
    }
}

#[test]
fn a_call_stays_a_call_whatever_its_only_argument_has() {
    let text = from_frame(&frame::call(ID, "t", b"\xa1\x64type\x05")).expect("a text");
    assert_eq!(to_frame(&text), Ok(frame::call(ID, "t", b"\x81\xa1\x64type\x05")));
}

#[test]
fn a_byte_order_mark_before_a_message_is_skipped() {
    assert_eq!(to_frame("\u{feff}{\"id\":7,\"result\":{\"type\":5}}"), Ok(frame::ack(ID)));
}
