//! The error for a file whose format version this binary does not read.

use std::fmt;

/// A file is intact, but has a format version other than the one that this binary reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsupportedFormat {
    /// The path of the file, or a description of it if the path is not known.
    pub file: String,
    /// The version in the file.
    pub found: u32,
    /// The only version that this binary reads.
    pub supported: u32,
}

impl fmt::Display for UnsupportedFormat {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, found, supported } = self;
        let advice = if found < supported {
            "It was written by an unreleased build and cannot be upgraded: keep using that build, or start again with an \
             empty data directory"
        } else {
            "It was written by a newer version of Quorate: use that version"
        };
        write!(
            out,
            "{file} has format version {found}, but this version of Quorate reads only version {supported}. Nothing was \
             changed. {advice}"
        )
    }
}

impl std::error::Error for UnsupportedFormat {}
