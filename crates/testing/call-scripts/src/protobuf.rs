//! Encodes the scripts' notation for protobuf messages. Every text is valid, so that a fuzzer can produce
//! malformed messages too.

use prost::encoding::encode_varint;

use crate::split_at_first;

const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

/// A message whose closing brace has not been reached.
struct OpenMessage {
    field: u64,
    /// The offset of its first field in the output.
    start: usize,
}

pub(crate) fn encode(mut text: &[u8]) -> Vec<u8> {
    let (mut out, mut open) = (Vec::new(), Vec::<OpenMessage>::new());
    while let Some(&first) = text.first() {
        let before = text;
        let field = take_integer(&mut text);
        match (field, text) {
            (Some(field), [b'{', rest @ ..]) => {
                open.push(OpenMessage { field, start: out.len() });
                text = rest;
            }
            (Some(field), [b':', quote @ (b'"' | b'\''), rest @ ..]) => {
                let (string, rest) = split_at_first(rest, *quote);
                put_bytes(field, string, &mut out);
                text = rest;
            }
            (Some(field), [b':', rest @ ..]) => {
                text = rest;
                encode_varint((field << 3) | VARINT, &mut out);
                encode_varint(take_integer(&mut text).unwrap_or_default(), &mut out);
            }
            (None, [b'\\', escaped, rest @ ..]) => {
                out.push(*escaped);
                text = rest;
            }
            _ => {
                text = &before[1..];
                if let Some(message) = open.pop_if(|_| first == b'}') {
                    let fields = out.split_off(message.start);
                    put_bytes(message.field, &fields, &mut out);
                } else if first != b' ' {
                    out.push(first);
                }
            }
        }
    }
    out
}

fn put_bytes(field: u64, bytes: &[u8], out: &mut Vec<u8>) {
    encode_varint((field << 3) | LENGTH_DELIMITED, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Removes a decimal integer from the start of `text`, and returns it modulo 2^64.
fn take_integer(text: &mut &[u8]) -> Option<u64> {
    let negated = text.strip_prefix(b"-");
    let unsigned = negated.unwrap_or(text);
    let (digits, rest) = unsigned.split_at(unsigned.iter().take_while(|byte| byte.is_ascii_digit()).count());
    if digits.is_empty() {
        return None;
    }
    *text = rest;
    let value =
        digits.iter().fold(0u64, |sum, digit| sum.wrapping_mul(10).wrapping_add(u64::from(digit - b'0')));
    Some(if negated.is_some() { value.wrapping_neg() } else { value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_encoded_and_other_bytes_are_copied() {
        assert_eq!(
            encode(br#"1:150 2{3:"a" 4{}} 5:'"'"#),
            b"\x08\x96\x01\x12\x05\x1a\x01a\x22\x00\x2a\x01\""
        );
        assert_eq!(encode(b"1:-1"), b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01");
        assert_eq!(encode(b"x7} \\ \xff"), b"x7} \xff");
    }
}
