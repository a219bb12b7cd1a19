//! .NET regular expressions, matched in linear time.
//!
//! The `regex` crate has no look-around. But a look-ahead at a fixed distance from the start of the text is a
//! separate condition on the whole text: `^ab(?!c).+` matches if `^ab.+` does and `^abc` does not.

use regex::{Regex, RegexBuilder};

/// The maximum memory for one compiled expression, and for all those of a pattern.
const REGEX_BYTES_MAX: usize = 1 << 20;
const PATTERN_BYTES_MAX: usize = 4 << 20;
/// The maximum length of a pattern. Parsing can take thousands of times as much memory before the compiled
/// size limit applies.
pub(super) const TEXT_BYTES_MAX: usize = 8 << 10;
/// The maximum number of expressions that a pattern with look-aheads is split into.
const CONDITIONS_MAX: usize = 16;

const IF_NEXT: &str = "(?=";
const UNLESS_NEXT: &str = "(?!";
const QUANTIFIERS: [&str; 4] = ["*", "+", "?", "{"];

#[derive(Debug, thiserror::Error)]
pub(super) enum PatternError {
    #[error("it exceeds {TEXT_BYTES_MAX} bytes; a list of prefixes may be longer")]
    TooLong,
    #[error("it has more than {CONDITIONS_MAX} look-aheads and alternatives")]
    TooManyConditions,
    #[error("a look-ahead must be at a fixed distance from a leading ^, as in ^order-(?!test)")]
    UnsupportedLookAhead,
    #[error("subtraction in a character class is not supported")]
    ClassSubtraction,
    #[error("{0}")]
    Invalid(#[from] regex::Error),
}

/// An expression that a text must match, or must not match.
#[derive(Debug)]
struct Condition<R> {
    regex: R,
    is_required: bool,
}

/// A compiled pattern. It matches if all conditions of any alternative hold.
#[derive(Debug)]
pub(super) struct Pattern(Vec<Vec<Condition<Regex>>>);

impl Pattern {
    pub fn new(text: &str) -> Result<Self, PatternError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(PatternError::TooLong);
        }
        let (flags, text) = text.strip_prefix("(?i)").map_or(("", text), |rest| ("(?i)", rest));
        let tokens = tokenize(text)?;
        let tokens: Vec<&str> = tokens.iter().map(String::as_str).collect();
        let alternatives = if tokens.iter().any(|token| is_look_ahead(token)) {
            split_alternatives(&tokens).into_iter().map(conditions).collect::<Result<_, _>>()?
        } else {
            vec![vec![Condition { regex: tokens.concat(), is_required: true }]]
        };
        let count: usize = alternatives.iter().map(Vec::len).sum();
        if count > CONDITIONS_MAX {
            return Err(PatternError::TooManyConditions);
        }
        let bytes_max = REGEX_BYTES_MAX.min(PATTERN_BYTES_MAX / count);
        let compile = |Condition { regex, is_required }: Condition<String>| {
            let regex = RegexBuilder::new(&format!("{flags}{regex}")).size_limit(bytes_max).build()?;
            Ok(Condition { regex, is_required })
        };
        let compiled =
            alternatives.into_iter().map(|conditions| conditions.into_iter().map(compile).collect());
        Ok(Self(compiled.collect::<Result<_, PatternError>>()?))
    }

    pub fn is_match(&self, text: &str) -> bool {
        let holds = |condition: &Condition<Regex>| condition.regex.is_match(text) == condition.is_required;
        self.0.iter().any(|conditions| conditions.iter().all(holds))
    }
}

fn is_look_ahead(token: &str) -> bool {
    [IF_NEXT, UNLESS_NEXT].contains(&token)
}

/// Splits a pattern into characters, escapes, character classes and the openings of look-aheads. What is a
/// literal in .NET and an operator in the `regex` crate is rewritten.
fn tokenize(text: &str) -> Result<Vec<String>, PatternError> {
    let (mut tokens, mut chars) = (Vec::new(), text.chars());
    let escape = |next: Option<char>| match next {
        Some(literal @ ('<' | '>')) => literal.to_string(),
        next => std::iter::once('\\').chain(next).collect(),
    };
    while let Some(first) = chars.next() {
        let mut token = first.to_string();
        match first {
            '\\' => token = escape(chars.next()),
            '(' if ["?=", "?!"].iter().any(|opening| chars.as_str().starts_with(opening)) => {
                token.extend(chars.by_ref().take(2));
            }
            '[' => {
                while let Some(next) = chars.next() {
                    let is_first = token == "[" || token == "[^";
                    match next {
                        '-' if !is_first && chars.as_str().starts_with(['[', '-']) => {
                            return Err(PatternError::ClassSubtraction);
                        }
                        '\\' => token += &escape(chars.next()),
                        '[' | '&' | '~' => token.extend(['\\', next]),
                        _ => token.push(next),
                    }
                    if next == ']' && !is_first {
                        break;
                    }
                }
            }
            _ => {}
        }
        tokens.push(token);
    }
    Ok(tokens)
}

/// Returns the nesting depth after each token.
fn depths<'a>(tokens: &'a [&str]) -> impl Iterator<Item = isize> + 'a {
    tokens.iter().scan(0, |depth, token| {
        *depth += isize::from(token.starts_with('(')) - isize::from(*token == ")");
        Some(*depth)
    })
}

fn split_alternatives<'a>(tokens: &'a [&'a str]) -> Vec<&'a [&'a str]> {
    let (mut alternatives, mut start) = (Vec::new(), 0);
    for (index, depth) in depths(tokens).enumerate() {
        if depth == 0 && tokens[index] == "|" {
            alternatives.push(&tokens[start..index]);
            start = index + 1;
        }
    }
    alternatives.push(&tokens[start..]);
    alternatives
}

/// Splits tokens that start with a group into the group's content and what follows it.
fn split_group<'a>(tokens: &'a [&'a str]) -> Result<(String, &'a [&'a str]), PatternError> {
    let end = depths(tokens).position(|depth| depth == 0).ok_or(PatternError::UnsupportedLookAhead)?;
    Ok((tokens[1..end].concat(), &tokens[end + 1..]))
}

/// Converts one alternative to conditions.
fn conditions<'a>(mut rest: &'a [&'a str]) -> Result<Vec<Condition<String>>, PatternError> {
    let is_anchored = matches!(rest, ["^" | "\\A", ..]);
    // `prefix` has no groups or repetitions, so it can end at only one place in a text.
    let (mut conditions, mut prefix) = (Vec::new(), String::new());
    while rest.iter().any(|token| is_look_ahead(token)) {
        if !is_anchored || QUANTIFIERS.contains(&rest[0]) {
            return Err(PatternError::UnsupportedLookAhead);
        }
        if conditions.len() == CONDITIONS_MAX {
            return Err(PatternError::TooManyConditions);
        }
        match rest {
            [opening, ..] if is_look_ahead(opening) => {
                let (inner, after) = split_group(rest)?;
                if after.first().is_some_and(|token| QUANTIFIERS.contains(token)) {
                    return Err(PatternError::UnsupportedLookAhead);
                }
                conditions.push(Condition {
                    regex: format!("{prefix}(?:{inner})"),
                    is_required: *opening == IF_NEXT,
                });
                rest = after;
            }
            // `((?!x).)*$` is the usual way to write that the remaining text does not contain x.
            ["(", "?", ":", group @ ..] | ["(", group @ ..] => {
                if group.first() != Some(&UNLESS_NEXT) {
                    return Err(PatternError::UnsupportedLookAhead);
                }
                let (inner, [".", ")", repetition @ ("*" | "+"), "$"]) = split_group(group)? else {
                    return Err(PatternError::UnsupportedLookAhead);
                };
                conditions.push(Condition { regex: format!("{prefix}.*(?:{inner})"), is_required: false });
                prefix += &format!(".{repetition}$");
                rest = &[];
            }
            _ => {
                prefix += rest[0];
                rest = &rest[1..];
            }
        }
    }
    conditions.push(Condition { regex: prefix + &rest.concat(), is_required: true });
    Ok(conditions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_look_aheads_match_as_in_dotnet() {
        for (pattern, matching, other) in [
            (r"^(?!\$).+", "a$", &["$a", ""][..]),
            (r"^(?!\$)(?!Snapshot).*$", "ASnapshot", &["$a", "Snapshot1"]),
            (r"^(?!.*Snapshot$)", "Snapshots", &["ASnapshot"]),
            (r"^(?!\$)order-\d+$", "order-1", &["order-x"]),
            (r"^order-(?!test|[(]demo)", "order-1", &["order-test", "order-(demo", "bill-1"]),
            (r"^(?=.*a)(?=.*b)", "ba", &["a", "b"]),
            (r"^((?!tmp).)*$", "a-tm", &["a-tmp-1"]),
            (r"^a(?:(?!a).)+$", "ab", &["a", "aba"]),
            (r"^(?!\$)|^\$metadata$", "$metadata", &["$other"]),
            (r"(?i)^(?!test)\w+", "a", &["TEST1"]),
            (r"^\$\>$", "$>", &["$"]),
            (r"^[a&&b[]+$", "a&[", &["c"]),
        ] {
            let compiled = Pattern::new(pattern).expect(pattern);
            assert!(compiled.is_match(matching), "{pattern} {matching}");
            assert!(!other.iter().any(|text| compiled.is_match(text)), "{pattern}");
        }
    }

    #[test]
    fn patterns_that_would_match_differently_are_rejected() {
        let many = format!("^{}", "(?!a)".repeat(CONDITIONS_MAX));
        for pattern in [
            "(?!a)",
            "^a*(?!b)",
            "^(a|bc)(?!d)",
            "^(?!a)*",
            "^(?!(?!a))",
            "^(?!a",
            "^((?!a).)*b",
            "[a-z-[e]]",
            &many,
        ] {
            assert!(Pattern::new(pattern).is_err(), "{pattern}");
        }
    }
}
