use super::*;

fn cycle(members: &str) -> String {
    format!(r#"{{"query_id":"q","partition_id":"p",{members}}}"#)
}

#[test]
fn a_value_keeps_its_text_and_tells_its_own_window_end() {
    for (value, window_end) in [
        (r#"{ "acc" : {"windowEnd":1} , "windowEnd" : 9007199254740993 }"#, Some(9_007_199_254_740_993)),
        (r#"{"windowEnd":1.5}"#, Some(2)),
        (r#"{"windowEnd":-1e3}"#, Some(-1000)),
        (r#"{"windowEnd":"7"}"#, None),
        (r#"{"acc":{"windowEnd":1}}"#, None),
        ("{}", None),
        ("null", None),
    ] {
        let body = cycle(&format!(r#""state_ops":[{{"value": {value} ,"key":"a\u001fb","type":"upsert"}}]"#));
        let expected = StateOp { key: "a\u{1f}b".into(), value: Some(value), window_end };
        assert_eq!(parse_cycle(body.as_bytes(), 8).expect(value).state_ops, [expected]);
    }
}

#[test]
fn a_value_is_nested_no_deeper_than_a_payload() {
    let body = cycle(r#""state_ops":[{"type":"upsert","key":"k","value":{"a":[1]}}]"#);
    assert!(parse_cycle(body.as_bytes(), 2).is_ok());
    assert!(matches!(parse_cycle(body.as_bytes(), 1), Err(BodyError::Json(_))));
}

#[test]
fn a_mistake_in_a_cycle_is_named() {
    for (members, expected) in [
        (r#""state_ops":[{"type":"merge","key":"k"}]"#, r#"in `state_ops[0]`: `type` must be "upsert" or "delete""#),
        (r#""state_ops":[{"type":"upsert","key":"k"}]"#, "in `state_ops[0]`: `value` is missing"),
        (r#""push_items":[{},{"queue":""}]"#, "in `push_items[1]`: `queue` is empty"),
        (r#""ack":{"count":-1}"#, "in `ack`: `count` must be a non-negative integer"),
        (r#""ack":{},"release_lease":false"#, "`ack.count` is missing"),
    ] {
        let error = parse_cycle(cycle(members).as_bytes(), 8).expect_err(members).to_string();
        assert!(error.starts_with(expected), "{members}: {error}");
    }
}

#[test]
fn limits_are_clamped_and_lists_are_bounded() {
    let page = parse_partition_page(br#"{"query_id":"q","limit":20000}"#, 8).expect("a page");
    assert_eq!((page.limit, page.untouched_for_ms), (10_000, 0));
    let claim = |ids: usize| format!(r#"{{"query_id":"q","lease_seconds":601,"partition_ids":{:?}}}"#, vec!["p"; ids]);
    assert_eq!(parse_claim(claim(1000).as_bytes(), 8).expect("a claim").lease_s, 600);
    assert_eq!(parse_claim(claim(1001).as_bytes(), 8), Err(BodyError::TooMany { field: "partition_ids", max: 1000 }));
}
