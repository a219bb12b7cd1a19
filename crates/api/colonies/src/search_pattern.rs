//! The text of a log search. Colonies passes it to SQL's `LIKE`, so `%` matches any text, `_` matches any
//! character, and a backslash escapes the next character.
//!
//! Invariant: matching takes a few word operations per character of a message, whatever the pattern is. A
//! regular expression would not do: `a_____b` with more wildcards has too many states for its fast engine.

use std::collections::BTreeMap;

use super::error::ColoniesError;

/// The maximum length of a text that has wildcards or escapes.
const PATTERN_CHARS_MAX: usize = 500;
const ASCII_CHARS: usize = 128;

/// A set of offsets in a pattern, from 0 to its length.
type OffsetSet = [u64; PATTERN_CHARS_MAX / 64 + 1];

fn insert(set: &mut OffsetSet, offset: usize) {
    set[offset / 64] |= 1 << (offset % 64);
}

pub(super) enum SearchPattern<'a> {
    Literal(&'a str),
    Wildcards(Box<WildcardMatcher>),
}

impl<'a> SearchPattern<'a> {
    pub fn parse(text: &'a str) -> Result<Self, ColoniesError> {
        if !text.contains(['%', '_', '\\']) {
            return Ok(Self::Literal(text));
        }
        if text.chars().nth(PATTERN_CHARS_MAX).is_some() {
            return Err(ColoniesError::bad_request(format!(
                "a search text with %, _ or \\ can have at most {PATTERN_CHARS_MAX} characters"
            )));
        }
        Ok(Self::Wildcards(Box::new(WildcardMatcher::new(text))))
    }

    pub fn is_in(&self, message: &str) -> bool {
        match self {
            Self::Literal(text) => message.contains(text),
            Self::Wildcards(matcher) => matcher.is_in(message),
        }
    }
}

/// The Shift-And algorithm (Baeza-Yates and Gonnet, 1992), which tracks all partial matches as a set of bits.
pub(super) struct WildcardMatcher {
    /// The number of characters and `_` in the pattern.
    len: usize,
    /// For each character, the offsets that a partial match can reach by it.
    ascii: [OffsetSet; ASCII_CHARS],
    non_ascii: BTreeMap<char, OffsetSet>,
    /// The offsets that any character reaches, because they follow a `_`.
    any: OffsetSet,
    /// The offsets at which a partial match can stay: the start, and those of a `%`.
    gaps: OffsetSet,
}

impl WildcardMatcher {
    fn new(text: &str) -> Self {
        let empty = OffsetSet::default();
        let (ascii, non_ascii) = ([empty; ASCII_CHARS], BTreeMap::new());
        let mut matcher = Self { len: 0, ascii, non_ascii, any: empty, gaps: empty };
        insert(&mut matcher.gaps, 0);
        let mut characters = text.chars();
        while let Some(character) = characters.next() {
            matcher.len += usize::from(character != '%');
            let offset = matcher.len;
            let set = match character {
                '%' => &mut matcher.gaps,
                '_' => &mut matcher.any,
                '\\' => matcher.offsets_mut(characters.next().unwrap_or('%')),
                literal => matcher.offsets_mut(literal),
            };
            insert(set, offset);
        }
        matcher
    }

    fn offsets_mut(&mut self, character: char) -> &mut OffsetSet {
        match self.ascii.get_mut(character as usize) {
            Some(set) => set,
            None => self.non_ascii.entry(character).or_default(),
        }
    }

    fn is_in(&self, message: &str) -> bool {
        let (last_word, end_bit) = (self.len / 64, 1_u64 << (self.len % 64));
        let mut reached = OffsetSet::default();
        insert(&mut reached, 0);
        for character in message.chars() {
            if reached[last_word] & end_bit != 0 {
                break;
            }
            let offsets = self.ascii.get(character as usize).or_else(|| self.non_ascii.get(&character));
            let offsets = offsets.unwrap_or(&self.any);
            let mut carry = 0;
            for (index, word) in reached[..=last_word].iter_mut().enumerate() {
                let advanced = ((*word << 1) | carry) & (offsets[index] | self.any[index]);
                carry = *word >> 63;
                *word = advanced | (*word & self.gaps[index]);
            }
        }
        reached[last_word] & end_bit != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds(text: &str, message: &str) -> bool {
        SearchPattern::parse(text).expect("the pattern is valid").is_in(message)
    }

    #[test]
    fn search_has_the_wildcards_of_sql() {
        let finds = |text| finds(text, "step 1.\n50% done é");
        assert_eq!(["1.", "step%done", "step_1", "50\\% d", "", "%", "._5", "%e_é%"].map(finds), [true; 8]);
        assert_eq!(["st.p_", "done%step", "step\\_1", "Step", "é_", "_step", "e_ü"].map(finds), [false; 7]);
    }

    #[test]
    fn any_number_of_wildcards_up_to_the_limit_is_matched_exactly() {
        for count in [62, 63, 64, 127, PATTERN_CHARS_MAX - 2] {
            let text = format!("a{}c", "_".repeat(count));
            let finds_gap = |gap| finds(&text, &format!("xa{}cx", "b".repeat(gap)));
            assert_eq!([count - 1, count, count + 1].map(finds_gap), [false, true, false], "{count}");
        }
        assert!(SearchPattern::parse(&"_".repeat(PATTERN_CHARS_MAX + 1)).is_err());
    }
}
