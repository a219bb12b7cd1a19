use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use super::decode::FieldName;
use super::*;

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |pair: &[u8]| {
        u8::from_str_radix(std::str::from_utf8(pair).expect("the digits are ASCII"), 16)
            .expect("the digits are hexadecimal")
    };
    digits.chunks(2).map(byte).collect()
}

fn decoded(decoder: &mut HpackDecoder, block: &[u8]) -> Result<Vec<HeaderField>, MalformedHeaderBlock> {
    let mut fields = Vec::new();
    decoder.decode(block, |field, _| fields.push(field.clone()))?;
    Ok(fields)
}

fn request(path: &'static str, more: &[(HeaderName, &'static str)]) -> Vec<HeaderField> {
    let mut fields = vec![
        HeaderField::Method(Method::GET),
        HeaderField::Scheme,
        HeaderField::Path(path.parse().expect("the path is valid")),
        HeaderField::Authority(HeaderValue::from_static("www.example.com")),
    ];
    fields.extend(
        more.iter().map(|(name, value)| HeaderField::Header(name.clone(), HeaderValue::from_static(value))),
    );
    fields
}

/// RFC 7541, appendices C.3 and C.4: three requests on one connection, without and with Huffman coding.
#[test]
fn rfc_examples_are_decoded() {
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
    let huffman_coded = [
        "8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff",
        "8286 84be 5886 a8eb 1064 9cbf",
        "8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf",
    ];
    for blocks in [plain, huffman_coded] {
        let mut decoder = HpackDecoder::new();
        for (block, expected) in blocks.iter().zip(&expected) {
            assert_eq!(decoded(&mut decoder, &hex(block)).as_ref(), Ok(expected), "{block}");
        }
    }
}

#[test]
fn huffman_decodes_long_codes_and_rejects_eos_and_bad_padding() {
    // The codes of 0xff (26 bits) and of the EOS symbol (30 bits).
    let mut text = Vec::new();
    assert_eq!(huffman::decode(&hex("ffff fbbf"), &mut text), Ok(()));
    assert_eq!(text, [0xff]);
    assert_eq!(
        huffman::decode(&hex("ffff ffff"), &mut text),
        Err(MalformedHeaderBlock),
        "the EOS symbol is rejected"
    );
    assert_eq!(
        huffman::decode(&hex("1fff"), &mut Vec::new()),
        Err(MalformedHeaderBlock),
        "more than seven bits of padding"
    );
    assert_eq!(huffman::decode(&hex("18"), &mut Vec::new()), Err(MalformedHeaderBlock), "padded with zeros");
}

#[test]
fn invalid_headers_are_flagged_and_keep_tables_in_sync() {
    let mut decoder = HpackDecoder::new();
    // "Ab: c" is added to the dynamic table, then referenced by name and by index.
    let fields = decoded(&mut decoder, &hex("40 02 4162 01 63  7e 01 64  bf be"));
    assert_eq!(fields, Ok(vec![HeaderField::Invalid(FieldName::Invalid); 4]));
    assert_eq!(
        decoded(&mut decoder, &hex("c0")),
        Err(MalformedHeaderBlock),
        "the table has only two entries"
    );
    assert_eq!(decoded(&mut decoder, &hex("80")), Err(MalformedHeaderBlock), "index 0");
    assert_eq!(
        decoded(&mut decoder, &hex("3fe2 1f")),
        Err(MalformedHeaderBlock),
        "the table size exceeds the negotiated limit"
    );
    assert_eq!(
        decoded(&mut decoder, &hex("20 be")),
        Err(MalformedHeaderBlock),
        "an empty table has no entries"
    );
    assert_eq!(
        decoded(&mut decoder, &hex("82 20")),
        Err(MalformedHeaderBlock),
        "a table size update must precede all headers"
    );
    assert_eq!(
        decoded(&mut decoder, &hex("7fff ffff ffff ffff ff0f")),
        Err(MalformedHeaderBlock),
        "the integer is too long"
    );
}

#[test]
fn repeated_response_headers_take_one_byte_each() {
    let mut encoder = HpackEncoder::new();
    let mut decoder = HpackDecoder::new();
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut block = |encoder: &mut HpackEncoder| {
        let mut out = Vec::new();
        encoder.put_status(&mut out, StatusCode::OK);
        encoder.put(&mut out, &headers);
        let fields = decoded(&mut decoder, &out).expect("the block can be decoded");
        let kind = HeaderField::Header(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        assert_eq!(
            fields,
            [HeaderField::Invalid(FieldName::Invalid), kind],
            "`:status` is not valid in a request"
        );
        out.len()
    };
    assert!(block(&mut encoder) > 10);
    assert_eq!(block(&mut encoder), 2);
    encoder.set_table_bytes_max(100);
    assert!(block(&mut encoder) > 10, "the encoder stops using the table when the client shrinks it");
    assert!(block(&mut encoder) > 10);
}
