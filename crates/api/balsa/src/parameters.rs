//! The parameters of a request, from the query string and from a form body. The first value of a name wins,
//! and the form takes precedence over the query string.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use quorate_net::forms::{PAIRS_MAX, media_type, pairs, unescape};

use super::BalsaResponse;

const FORM: &str = "application/x-www-form-urlencoded";
/// The maximum number of distinct parameter names in a request.
const NAMES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Parameters {
    values: BTreeMap<String, Vec<u8>>,
    includes_form: bool,
}

pub(super) fn has_form(headers: &HeaderMap) -> bool {
    media_type(headers) == FORM
}

/// Returns whether the body is a URL-encoded form. A multipart form is rejected instead of being silently
/// ignored.
pub(super) fn is_form(headers: &HeaderMap) -> Result<bool, BalsaResponse> {
    match media_type(headers) {
        content_type if content_type.starts_with("multipart/") => Err(BalsaResponse::error(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!(
                "a {content_type} body is not supported; send parameters in the query string or as {FORM}"
            ),
        )),
        _ => Ok(has_form(headers)),
    }
}

impl Parameters {
    /// Adds the parameters of a query string or form.
    pub fn add(&mut self, text: &[u8]) -> Result<(), BalsaResponse> {
        if pairs(text).nth(PAIRS_MAX).is_some() {
            return Err(BalsaResponse::bad_request(&format!("more than {PAIRS_MAX} parameters")));
        }
        for (name, value) in pairs(text) {
            let name = String::from_utf8(decode(name)?)
                .map_err(|_| BalsaResponse::bad_request("a parameter name is not valid UTF-8"))?;
            let value = decode(value)?;
            if self.values.len() >= NAMES_MAX && !self.values.contains_key(&name) {
                return Err(BalsaResponse::bad_request(&format!("more than {NAMES_MAX} parameters")));
            }
            self.values.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// Adds the parameters of a form, which override those of the query string.
    pub fn add_form(&mut self, body: &[u8]) -> Result<(), BalsaResponse> {
        let mut form = Self::default();
        form.add(body)?;
        self.values.extend(form.values);
        self.includes_form = true;
        Ok(())
    }

    pub fn includes_form(&self) -> bool {
        self.includes_form
    }

    /// Rejects any parameter that is not in `allowed`.
    pub fn allow_only(&self, allowed: &[&str]) -> Result<(), BalsaResponse> {
        match self.values.keys().find(|name| *name != "token" && !allowed.contains(&name.as_str())) {
            None => Ok(()),
            Some(name) if allowed.is_empty() => Err(BalsaResponse::bad_request(&format!(
                "unknown parameter {name:?}; this endpoint takes no parameters"
            ))),
            Some(name) => Err(BalsaResponse::bad_request(&format!(
                "unknown parameter {name:?}; the parameters are: {}",
                allowed.join(", ")
            ))),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.values.get(name).map(Vec::as_slice)
    }

    /// Returns a required, non-empty parameter.
    pub fn required(&self, name: &str) -> Result<&[u8], BalsaResponse> {
        match self.get(name) {
            Some(value) if !value.is_empty() => Ok(value),
            _ => Err(BalsaResponse::bad_request(&format!("the parameter {name:?} is missing"))),
        }
    }

    pub fn text(&self, name: &str) -> Result<Option<&str>, BalsaResponse> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let text = std::str::from_utf8(value);
        text.map(Some)
            .map_err(|_| BalsaResponse::bad_request(&format!("{name}: the value is not valid UTF-8")))
    }

    pub fn required_text(&self, name: &str) -> Result<&str, BalsaResponse> {
        self.required(name)?;
        Ok(self.text(name)?.unwrap_or(""))
    }

    pub fn flag(&self, name: &str, default: bool) -> Result<bool, BalsaResponse> {
        match self.text(name)? {
            None => Ok(default),
            Some("" | "true" | "1" | "yes") => Ok(true),
            Some("false" | "0" | "no") => Ok(false),
            Some(other) => {
                Err(BalsaResponse::bad_request(&format!("{name}: {other:?} is neither true nor false")))
            }
        }
    }

    /// Returns a duration parameter.
    pub fn duration(&self, name: &str) -> Result<Option<Duration>, BalsaResponse> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        match parse_duration(text) {
            Some(duration) => Ok(Some(duration)),
            None => Err(BalsaResponse::bad_request(&format!(
                "{name}: {text:?} is not a duration: use an integer followed by ms, s, m or h, such as 5s"
            ))),
        }
    }

    /// Returns an integer parameter between `low` and `high`, inclusive.
    pub fn number(&self, name: &str, low: u64, high: u64) -> Result<Option<u64>, BalsaResponse> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let number = digits.then(|| text.parse().ok()).flatten();
        match number.filter(|number| (low..=high).contains(number)) {
            Some(number) => Ok(Some(number)),
            None => Err(BalsaResponse::bad_request(&format!(
                "{name}: {text:?} is not a number between {low} and {high}"
            ))),
        }
    }
}

/// Parses `5`, `5s`, `250ms`, `2m` or `1h`. A number without a unit means seconds.
fn parse_duration(text: &str) -> Option<Duration> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let number: u64 = text[..digits].parse().ok()?;
    let unit_millis = match &text[digits..] {
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60 * 1000,
        "h" => 60 * 60 * 1000,
        _ => return None,
    };
    number.checked_mul(unit_millis).map(Duration::from_millis)
}

/// Decodes percent escapes, and `+` as a space.
fn decode(text: &[u8]) -> Result<Vec<u8>, BalsaResponse> {
    unescape(text, true)
        .map_err(|_| BalsaResponse::bad_request("a '%' is not followed by two hexadecimal digits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(query: &str) -> Parameters {
        let mut parameters = Parameters::default();
        parameters.add(query.as_bytes()).expect("the query string is well-formed");
        parameters
    }

    #[test]
    fn values_are_bytes_and_the_first_value_of_a_name_wins() {
        let parsed = parameters("key=a%2Fb+c&value=%00%ff&key=other&empty&&also=");
        assert_eq!(parsed.get("key"), Some(&b"a/b c"[..]));
        assert_eq!(parsed.get("value"), Some(&b"\0\xff"[..]));
        assert_eq!((parsed.get("empty"), parsed.get("also")), (Some(&b""[..]), Some(&b""[..])));
        assert!(parsed.text("value").is_err());
        assert!(parsed.required("also").is_err());
    }

    #[test]
    fn form_overrides_the_query_string() {
        let mut parsed = parameters("key=query&other=1");
        parsed.add_form(b"key=form").expect("the form is well-formed");
        assert_eq!((parsed.get("key"), parsed.get("other")), (Some(&b"form"[..]), Some(&b"1"[..])));
    }

    #[test]
    fn durations_have_a_unit_or_default_to_seconds() {
        for (text, millis) in [("5", 5000), ("5s", 5000), ("250ms", 250), ("2m", 120_000), ("1h", 3_600_000)]
        {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for invalid in ["", "s", "-1s", "1.5s", "5 s", "5d", "99999999999999999999s", "18446744073709551615h"]
        {
            assert_eq!(parse_duration(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn malformed_parameters_are_rejected() {
        for broken in ["%", "a=%4", "a=%zz", "%ff=1"] {
            assert!(Parameters::default().add(broken.as_bytes()).is_err(), "{broken}");
        }
        let many: Vec<String> = (0..=NAMES_MAX).map(|number| format!("n{number}=1")).collect();
        assert!(Parameters::default().add(many.join("&").as_bytes()).is_err());
        let parsed = parameters("port=90x&big=70000&neg=-1&flag=maybe");
        for name in ["port", "big", "neg"] {
            assert!(parsed.number(name, 0, 65_535).is_err(), "{name}");
        }
        assert!(parsed.flag("flag", true).is_err());
        assert!(parsed.allow_only(&["port"]).is_err());
    }
}
