use super::*;

fn refusal(body: &[u8]) -> ApiError {
    Fields::from_body(body).unwrap_err()
}

#[test]
fn what_is_not_one_json_object_is_refused() {
    let cases: [&[u8]; 9] = [
        b"",
        b"  ",
        b"{",
        b"{\"a\":NaN}",
        b"{\"a\":1} x",
        b"{\"a\":1}{}",
        b"{\"a\":\"\xff\"}",
        b"{'a':1}",
        b"{\"a\":01}",
    ];
    for body in cases {
        assert_eq!(refusal(body).code, Code::InvalidJson, "{}", String::from_utf8_lossy(body));
    }
    assert_eq!(refusal(b"[]").code, Code::InvalidArgument);
    assert_eq!(refusal(b"1").details["field"], "body");
    assert_eq!(refusal(b"[]").error, "`body` must be a JSON object.");
}

#[test]
fn a_field_given_twice_is_refused_by_name() {
    let error = refusal(br#"{"queue":"a","queue":"b"}"#);
    assert_eq!((error.code, &error.details["field"]), (Code::InvalidArgument, &"queue".into()));
    assert_eq!(error.error, "`queue` was sent twice; send it once.");
}

#[test]
fn deep_json_is_refused_without_recursion() {
    let deep = |levels: usize| {
        format!("{{\"payload\":{}{}}}", "[".repeat(levels), "]".repeat(levels)).into_bytes()
    };
    assert_eq!(refusal(&deep(20_000)).code, Code::InvalidJson);
    assert_eq!(refusal(&deep(JSON_DEPTH_MAX)).code, Code::InvalidJson);
    assert!(Fields::from_body(&deep(JSON_DEPTH_MAX - 1)).is_ok());
    assert!(Fields::from_body(br#"{"payload":"[[[[\"[[["}"#).is_ok());
}

#[test]
fn integers_and_durations_say_their_range() {
    let mut fields =
        Fields::from_body(br#"{"a":101,"b":"1h 5m","c":1.5,"d":"soon","e":7}"#).unwrap();
    let error = fields.integer("a", 0..=100).unwrap_err();
    assert_eq!(error.error, "`a` must be an integer from 0 to 100.");
    assert_eq!(fields.duration_ms("b", 0..=u64::MAX).unwrap(), Some(3_900_000));
    assert!(fields.integer("c", 0..=100).is_err());
    assert!(fields.duration_ms("d", 0..=100).unwrap_err().error.contains("\"30s\""));
    assert_eq!(fields.duration_seconds("e", 0..=10_000).unwrap(), Some(7000));
    assert!(fields.finish().is_ok());
}

#[test]
fn what_was_not_taken_is_kept_as_it_came() {
    let mut fields = Fields::from_body(br#"{"z": 1.50, "queue":"q", "a\n":[ 1 ]}"#).unwrap();
    assert!(fields.raw("queue").is_some());
    assert_eq!(fields.into_rest(), r#"{"z":1.50,"a\n":[ 1 ]}"#);
}

#[test]
fn a_byte_order_mark_is_passed_over_and_utf_16_named() {
    assert!(Fields::from_body(b"\xef\xbb\xbf{\"a\":1}\r\n").unwrap().has("a"));
    assert!(!Fields::from_optional_body(b"\xef\xbb\xbf").unwrap().has("a"));
    assert_eq!(refusal(b"\xef\xbb\xbf").error, "The body is empty; send a JSON object.");
    for body in [&b"\xff\xfe{\0}\0"[..], b"\xfe\xff\0{\0}", b"{\0}\0", b"\0{\0}"] {
        assert_eq!(refusal(body).error, "The body is UTF-16; send it as UTF-8.");
    }
    assert!(refusal(b"\x1f\x8b\x08").error.contains("`Content-Encoding: gzip`"));
}

#[test]
fn a_whole_number_may_have_a_point() {
    let mut fields =
        Fields::from_body(br#"{"a":4712.0,"b":4.712e3,"c":-1.0,"d":"5","e":1e300}"#).unwrap();
    assert_eq!(fields.integer("a", 0..=9999).unwrap(), Some(4712));
    assert_eq!(fields.duration_ms("b", 0..=9999).unwrap(), Some(4712));
    for name in ["c", "d", "e"] {
        assert_eq!(fields.integer(name, 0..=u64::MAX).unwrap_err().details["field"], name);
    }
}

#[test]
fn brackets_in_long_strings_are_no_nesting() {
    for length in 0..200 {
        let text = "[".repeat(length);
        let json = format!(r#"["{text}\"{text}\\",["{text}",[]]]"#);
        assert_eq!(depth(json.as_bytes()), 3, "{json}");
    }
}

#[test]
fn a_duplicate_is_found_among_few_fields_and_among_many() {
    for count in 1..30 {
        let fields: Vec<_> = (0..count).map(|index| format!(r#""f{index}":1"#)).collect();
        assert!(Fields::from_body(format!("{{{}}}", fields.join(",")).as_bytes()).is_ok());

        let twice = format!(r#"{{{},"f0":2}}"#, fields.join(","));
        assert_eq!(refusal(twice.as_bytes()).details["field"], "f0");
    }
}

#[test]
fn a_name_may_have_escapes() {
    let mut fields =
        Fields::from_body(br#"{"a":"x\u0079","b":"xy","c":["x\u0079"],"d":7}"#).unwrap();
    let expected = RequestId::parse("xy").unwrap();
    assert_eq!(fields.name("a", RequestId::parse).unwrap().as_ref(), Some(&expected));
    assert_eq!(fields.name("b", RequestId::parse).unwrap().as_ref(), Some(&expected));
    assert_eq!(fields.names("c", RequestId::parse).unwrap(), [expected]);
    assert_eq!(fields.name("d", RequestId::parse).unwrap_err().error, "`d` must be a string.");
}

#[test]
fn a_batch_has_items_once_and_an_invalid_item_leaves_the_others_valid() {
    let validity = |body: &[u8]| {
        let items = Batch::from_body(body)?.items.unwrap().into_iter();
        Ok::<Vec<_>, ApiError>(items.map(|item| item.into_fields().is_ok()).collect())
    };
    assert_eq!(validity(br#"{"items":[{},{"a":1}]}"#).unwrap(), [true, true]);
    assert_eq!(validity(br#"{"items":[{},7,{"a":1,"a":2}]}"#).unwrap(), [true, false, false]);
    assert_eq!(validity(br#"{"items":[],"items":[]}"#).unwrap_err().details["field"], "items");
}
