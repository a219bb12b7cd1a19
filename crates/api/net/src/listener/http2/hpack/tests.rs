use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use super::decode::Name;
use super::*;

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |two: &[u8]| u8::from_str_radix(std::str::from_utf8(two).expect("digits"), 16).expect("hex");
    digits.chunks(2).map(byte).collect()
}

fn decoded(decoder: &mut Decoder, block: &[u8]) -> Result<Vec<Field>, Malformed> {
    let mut fields = Vec::new();
    decoder.decode(block, |field, _| fields.push(field.clone()))?;
    Ok(fields)
}

fn request(path: &'static str, more: &[(HeaderName, &'static str)]) -> Vec<Field> {
    let mut fields = vec![
        Field::Method(Method::GET),
        Field::Scheme,
        Field::Path(path.parse().expect("a path")),
        Field::Authority(HeaderValue::from_static("www.example.com")),
    ];
    fields.extend(
        more.iter().map(|(name, value)| Field::Header(name.clone(), HeaderValue::from_static(value))),
    );
    fields
}

/// RFC 7541, appendix C.3 and C.4: three requests on one connection, without and with Huffman's code.
#[test]
fn the_examples_of_the_standard_are_read() {
    let custom = HeaderName::from_static("custom-key");
    let expected = [
        request("/", &[]),
        request("/", &[(CACHE_CONTROL, "no-cache")]),
        request("/index.html", &[(custom, "custom-value")]),
    ];
    let plain = [
        "8286 8441 0f77 7777 2e65 7861 6d70 6c65 2e63 6f6d",
        "8286 84be 5808 6e6f 2d63 6163 6865",
        "8287 85bf 400a 6375 7374 6f6d 2d6b 6579 0c63 7573 746f 6d2d 7661 6c75 65",
    ];
    let packed = [
        "8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff",
        "8286 84be 5886 a8eb 1064 9cbf",
        "8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf",
    ];
    for blocks in [plain, packed] {
        let mut decoder = Decoder::new();
        for (block, expected) in blocks.iter().zip(&expected) {
            assert_eq!(decoded(&mut decoder, &hex(block)).as_ref(), Ok(expected), "{block}");
        }
    }
}

#[test]
fn every_byte_has_a_code_and_the_end_is_none() {
    // The codes of 0xff (26 bits), and of the symbol that ends a text (30 bits).
    let mut text = Vec::new();
    assert_eq!(huffman::decode(&hex("ffff fbbf"), &mut text), Ok(()));
    assert_eq!(text, [0xff]);
    assert_eq!(huffman::decode(&hex("ffff ffff"), &mut text), Err(Malformed), "the end");
    assert_eq!(
        huffman::decode(&hex("1fff"), &mut Vec::new()),
        Err(Malformed),
        "more than seven bits of padding"
    );
    assert_eq!(huffman::decode(&hex("18"), &mut Vec::new()), Err(Malformed), "padded with zeros");
}

#[test]
fn what_no_request_may_have_is_told_apart_and_keeps_the_tables_in_step() {
    let mut decoder = Decoder::new();
    // "Ab: c" is kept in the table, then asked for by name and by index.
    let fields = decoded(&mut decoder, &hex("40 02 4162 01 63  7e 01 64  bf be"));
    assert_eq!(fields, Ok(vec![Field::Wrong(Name::Wrong); 4]));
    assert_eq!(decoded(&mut decoder, &hex("c0")), Err(Malformed), "two entries, not three");
    assert_eq!(decoded(&mut decoder, &hex("80")), Err(Malformed), "index 0");
    assert_eq!(decoded(&mut decoder, &hex("3fe2 1f")), Err(Malformed), "a larger table than was agreed on");
    assert_eq!(decoded(&mut decoder, &hex("20 be")), Err(Malformed), "an empty table has no entries");
    assert_eq!(decoded(&mut decoder, &hex("82 20")), Err(Malformed), "a table changes before all headers");
    assert_eq!(
        decoded(&mut decoder, &hex("7fff ffff ffff ffff ff0f")),
        Err(Malformed),
        "a number without end"
    );
}

#[test]
fn what_each_answer_has_costs_a_byte_from_the_second_on() {
    let mut encoder = Encoder::new();
    let mut decoder = Decoder::new();
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut block = |encoder: &mut Encoder| {
        let mut out = Vec::new();
        encoder.put_status(&mut out, StatusCode::OK);
        encoder.put(&mut out, &headers);
        let fields = decoded(&mut decoder, &out).expect("a block");
        let kind = Field::Header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        assert_eq!(fields, [Field::Wrong(Name::Wrong), kind], "a status is for clients alone");
        out.len()
    };
    assert!(block(&mut encoder) > 10);
    assert_eq!(block(&mut encoder), 2);
    encoder.set_table_bytes_max(100);
    assert!(block(&mut encoder) > 10, "a client that wants a smaller table has none");
    assert!(block(&mut encoder) > 10);
}
