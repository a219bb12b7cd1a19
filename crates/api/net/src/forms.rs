//! Parsing of URL query strings and form bodies.

use http::header::{CONTENT_TYPE, HeaderMap};

/// The maximum number of parameters in a form or query string. Each takes many times its two bytes once
/// parsed.
pub const PAIRS_MAX: usize = 1024;

/// Returns the media type of a request's body, in lower case and without parameters. It is empty if there is
/// no `Content-Type`.
pub fn media_type(headers: &HeaderMap) -> String {
    let content_type =
        headers.get(CONTENT_TYPE).and_then(|content_type| content_type.to_str().ok()).unwrap_or("");
    content_type.split(';').next().unwrap_or("").trim().to_ascii_lowercase()
}

/// Splits text such as `a=1&b` into names and values, which remain percent-encoded.
pub fn pairs(text: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    text.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()).map(|pair| {
        let mut parts = pair.splitn(2, |byte| *byte == b'=');
        (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
    })
}

/// An invalid percent escape. It holds the text that follows the `%` instead of two hexadecimal digits.
pub struct BadEscape(pub String);

/// Decodes percent escapes. In forms, `plus_is_space` also decodes `+` as a space.
pub fn unescape(text: &[u8], plus_is_space: bool) -> Result<Vec<u8>, BadEscape> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let [first, tail @ ..] = rest {
        rest = tail;
        match first {
            b'%' => {
                let digit = |index: usize| tail.get(index).and_then(|byte| char::from(*byte).to_digit(16));
                let (Some(high), Some(low)) = (digit(0), digit(1)) else {
                    let invalid = String::from_utf8_lossy(&tail[..tail.len().min(2)]).into_owned();
                    return Err(BadEscape(invalid));
                };
                out.push((high * 16 + low) as u8);
                rest = &tail[2..];
            }
            b'+' if plus_is_space => out.push(b' '),
            byte => out.push(*byte),
        }
    }
    Ok(out)
}
