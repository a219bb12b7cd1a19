//! The JSON syntax that an event must have for Event Store's system projections to list it. It differs from
//! what `serde_json` accepts: comments and trailing commas are allowed, and the depth is limited.
//!
//! Each `skip_` function returns the text after one element, or `None` if that element is invalid.

use serde::de::IgnoredAny;

/// The maximum number of nested objects and arrays.
const DEPTH_MAX: usize = 64;

/// Returns whether `text` is exactly one value. It takes linear time.
pub(super) fn is_valid(text: &[u8]) -> bool {
    let rest = skip_blank(text).and_then(|text| skip_value(text, 0)).and_then(skip_blank);
    rest.is_some_and(<[u8]>::is_empty)
}

fn skip_while(text: &[u8], is_skipped: impl Fn(&u8) -> bool) -> &[u8] {
    &text[text.iter().position(|byte| !is_skipped(byte)).unwrap_or(text.len())..]
}

/// Skips white space and comments.
fn skip_blank(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        text = match text {
            [b' ' | b'\t' | b'\r' | b'\n', rest @ ..] => rest,
            [b'/', b'/', rest @ ..] => skip_while(rest, |byte| !matches!(byte, b'\r' | b'\n')),
            [b'/', b'*', rest @ ..] => &rest[rest.windows(2).position(|pair| pair == b"*/")? + 2..],
            _ => return Some(text),
        };
    }
}

fn skip_value(text: &[u8], depth: usize) -> Option<&[u8]> {
    match text {
        [b'{', rest @ ..] if depth < DEPTH_MAX => skip_members(rest, b'}', depth + 1),
        [b'[', rest @ ..] if depth < DEPTH_MAX => skip_members(rest, b']', depth + 1),
        [b'"', ..] => skip_string(text),
        _ => {
            // A number, `true`, `false` or `null`.
            let rest = skip_while(text, |byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte));
            serde_json::from_slice::<IgnoredAny>(&text[..text.len() - rest.len()]).ok().map(|_| rest)
        }
    }
}

/// Skips the members of an object or array, and the bracket that closes it.
fn skip_members(mut text: &[u8], closing: u8, depth: usize) -> Option<&[u8]> {
    loop {
        text = skip_blank(text)?;
        if let Some(rest) = text.strip_prefix(&[closing]) {
            return Some(rest);
        }
        if closing == b'}' {
            text = skip_blank(skip_blank(skip_string(text)?)?.strip_prefix(b":")?)?;
        }
        text = skip_blank(skip_value(text, depth)?)?;
        match text.strip_prefix(b",") {
            Some(rest) => text = rest,
            None => return text.strip_prefix(&[closing]),
        }
    }
}

fn skip_string(text: &[u8]) -> Option<&[u8]> {
    let mut text = text.strip_prefix(b"\"")?;
    loop {
        text = match skip_while(text, |byte| !matches!(byte, b'"' | b'\\' | 0..0x20)) {
            [b'"', rest @ ..] => return Some(rest),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', rest @ ..] => rest,
            [b'\\', b'u', rest @ ..] if rest.get(..4)?.iter().all(u8::is_ascii_hexdigit) => &rest[4..],
            _ => return None,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_trailing_commas_are_valid_and_deep_nesting_is_not() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        let (deepest, too_deep) = (nested(DEPTH_MAX), nested(DEPTH_MAX + 1));
        let (object, commented) =
            (r#" {"a" : [1, null, {}], "é\"\u00e9": true,} "#, "/**/[1, // one\n]// end");
        for text in ["0", "-1.5e+999", r#""""#, object, commented, &deepest] {
            assert!(is_valid(text.as_bytes()), "{text}");
        }
        let strings = [r#""a"#, r#""\x""#, r#""\u12""#, r#""\u"#, "\"\n\""];
        let containers = [r#"{"n":"#, r#"{"n"}"#, "{n:1}", "[,]", "[1,,]", "[1 2]", "[1}", &too_deep];
        for text in
            ["", " ", "01", "NaN", "1 2", "1 /*", "\u{feff}1"].iter().chain(&strings).chain(&containers)
        {
            assert!(!is_valid(text.as_bytes()), "{text}");
        }
    }
}
