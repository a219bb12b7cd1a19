//! Changes a script so that its calls remain well-formed but carry extreme values in an unexpected order.

use rand::Rng;
use rand::seq::IndexedRandom as _;

const NUMBERS: [&str; 14] = [
    "0",
    "1",
    "-1",
    "-2",
    "255",
    "65536",
    "2147483647",
    "-2147483648",
    "4294967295",
    "9223372036",
    "9223372036854775806",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
];
const STRINGS: [&str; 9] = ["", " ", "*", "$", "$$", "$all", "/", "é😀", "99999999999999999999Gi"];
const LONG_STRING_BYTES: [usize; 4] = [255, 256, 4096, 70_000];

/// Returns `script` with some values replaced, and with some calls omitted, repeated or moved.
#[must_use]
pub fn with_extreme_values(script: &str, rng: &mut impl Rng) -> String {
    let lines: Vec<&str> = script.lines().collect();
    let mut changed = Vec::new();
    for line in &lines {
        match rng.random_range(0..30) {
            0 => {}
            1 => changed.extend(std::iter::repeat_n((*line).to_owned(), rng.random_range(2..8))),
            2 => changed.extend([*line, *lines.choose(rng).unwrap_or(line)].map(str::to_owned)),
            // The original call follows, so that the rest of the script finds the state that it needs.
            3..13 => changed.extend([replace_value(line, rng), (*line).to_owned()]),
            _ => changed.push((*line).to_owned()),
        }
    }
    changed.join("\n")
}

/// Replaces one number or quoted string that follows a field name, a parameter name or a slash.
fn replace_value(line: &str, rng: &mut impl Rng) -> String {
    let is_value =
        |start: &usize| line[*start..].starts_with(|c: char| c == '"' || c == '-' || c.is_ascii_digit());
    let starts = line.match_indices([':', '=', '/']).map(|(offset, _)| offset + 1);
    let starts: Vec<usize> = starts.filter(is_value).collect();
    let Some(&start) = starts.choose(rng) else { return line.to_owned() };
    let (before, rest) = (&line[..start], &line[start + 1..]);
    if line[start..].starts_with('"') {
        let after = rest.split_once('"').map_or("", |(_, after)| after);
        let string = if rng.random() {
            STRINGS[rng.random_range(0..STRINGS.len())].to_owned()
        } else {
            "x".repeat(LONG_STRING_BYTES[rng.random_range(0..LONG_STRING_BYTES.len())])
        };
        format!("{before}\"{string}\"{after}")
    } else {
        let after = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        format!("{before}{}{after}", NUMBERS[rng.random_range(0..NUMBERS.len())])
    }
}
