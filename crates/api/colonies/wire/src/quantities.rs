//! Parses and formats CPU and memory quantities. `1500m` is one and a half CPUs, and `64Mi` is 64 mebibytes.

/// The error for a string that is not a valid quantity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid {what}")]
pub struct QuantityError {
    text: String,
    what: &'static str,
}

/// Parses a CPU quantity into millicores. A value without the `m` suffix is ignored and yields 0.
pub fn cpu_millis(text: &str) -> Result<u64, QuantityError> {
    let Some(number) = text.strip_suffix('m') else { return Ok(0) };
    number.parse().map_err(|_| QuantityError { text: text.to_owned(), what: "number of processors" })
}

#[must_use]
pub fn cpu_text(millis: u64) -> String {
    format!("{millis}m")
}

/// Parses a memory quantity into bytes. An empty string yields 0.
pub fn memory_bytes(text: &str) -> Result<u64, QuantityError> {
    let invalid = || QuantityError { text: text.to_owned(), what: "amount of memory" };
    if text.is_empty() {
        return Ok(0);
    }
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let (base, power) = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "ki" | "kib" => (1024, 1),
        "mi" | "mib" => (1024, 2),
        "gi" | "gib" => (1024, 3),
        "ti" | "tib" => (1024, 4),
        "k" | "kb" => (1000, 1),
        "m" | "mb" => (1000, 2),
        "g" | "gb" => (1000, 3),
        "t" | "tb" => (1000, 4),
        _ => return Err(invalid()),
    };
    let number: u64 = digits.parse().map_err(|_| invalid())?;
    number.checked_mul(u64::pow(base, power)).ok_or_else(invalid)
}

#[must_use]
pub fn memory_text(bytes: u64) -> String {
    format!("{}Mi", bytes >> 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_quantity_formats_parse() {
        assert_eq!((cpu_millis("1500m"), cpu_millis("2"), cpu_millis("")), (Ok(1500), Ok(0), Ok(0)));
        assert!(cpu_millis("xm").is_err() && cpu_millis("-1m").is_err());
        for (text, bytes) in
            [("", 0), ("10Gi", 10 << 30), ("64MiB", 64 << 20), ("1K", 1000), ("2GB", 2_000_000_000)]
        {
            assert_eq!(memory_bytes(text), Ok(bytes), "{text}");
        }
        for text in ["12", "Mi", "1.5Gi", "99999999999Ti", "é"] {
            assert!(memory_bytes(text).is_err(), "{text}");
        }
        assert_eq!((cpu_text(1500), memory_text(64 << 20)), ("1500m".to_owned(), "64Mi".to_owned()));
    }
}
