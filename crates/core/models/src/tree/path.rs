//! Normalized node paths.
//!
//! Invariants:
//!
//! - A [`Path`] starts with a slash, has no empty, `.` or `..` part, and does not end with a slash unless it
//!   is the root, `/`.
//! - It is within [`PATH_BYTES_MAX`] and [`DEPTH_MAX`].
//! - Paths sort in depth-first order: a directory comes immediately before its contents.

use std::cmp::Ordering;
use std::fmt;

use bytes::Bytes;

/// The maximum length of a path.
pub const PATH_BYTES_MAX: usize = 32 * 1024;
/// The maximum number of parts in a path.
pub const DEPTH_MAX: usize = 1024;

/// The normalized path of a node.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Path(Bytes);

/// The reason why a key is not a valid path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    #[error("the key is {len} bytes long; the limit is {PATH_BYTES_MAX}")]
    TooLong { len: usize },
    #[error("the key has {depth} path components; the limit is {DEPTH_MAX}")]
    TooDeep { depth: usize },
}

impl Path {
    /// Returns the root path.
    #[must_use]
    pub fn root() -> Self {
        Self(Bytes::from_static(b"/"))
    }

    /// Normalizes `key`, which may or may not start with a slash. Empty parts and `.` are ignored, and `..`
    /// removes the preceding part, if any.
    pub fn clean(key: &[u8]) -> Result<Self, PathError> {
        let mut parts: Vec<&[u8]> = Vec::new();
        for part in key.split(|byte| *byte == b'/') {
            match part {
                b"" | b"." => {}
                b".." => {
                    parts.pop();
                }
                part => parts.push(part),
            }
        }
        Self::from_parts(&parts)
    }

    fn from_parts(parts: &[&[u8]]) -> Result<Self, PathError> {
        if parts.len() > DEPTH_MAX {
            return Err(PathError::TooDeep { depth: parts.len() });
        }
        let len = parts.iter().map(|part| part.len() + 1).sum::<usize>();
        if len > PATH_BYTES_MAX {
            return Err(PathError::TooLong { len });
        }
        if parts.is_empty() {
            return Ok(Self::root());
        }
        let mut bytes = Vec::with_capacity(len);
        for part in parts {
            bytes.push(b'/');
            bytes.extend_from_slice(part);
        }
        Ok(Self(bytes.into()))
    }

    /// Wraps bytes that are already a normalized path. Returns `None` if they are not.
    pub(super) fn from_normalized(bytes: Bytes) -> Option<Self> {
        let path = Self::clean(&bytes).ok()?;
        (path.0 == bytes).then_some(Self(bytes))
    }

    /// Returns the path of the node `name` in this directory. `name` must not contain a slash.
    pub fn child(&self, name: &[u8]) -> Result<Self, PathError> {
        let parts: Vec<&[u8]> = self.parts().chain(std::iter::once(name)).collect();
        Self::from_parts(&parts)
    }

    /// Like `child`, but without checking the limits. Used for names read from the tables.
    pub(super) fn child_unchecked(&self, name: &[u8]) -> Self {
        let parent: &[u8] = if self.is_root() { b"" } else { &self.0 };
        let mut bytes = Vec::with_capacity(parent.len() + 1 + name.len());
        bytes.extend_from_slice(parent);
        bytes.push(b'/');
        bytes.extend_from_slice(name);
        Self(bytes.into())
    }

    /// Wraps a path read from the tables without validating it.
    pub(super) fn from_stored(bytes: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(bytes))
    }

    #[must_use]
    pub fn is_root(&self) -> bool {
        self.0.len() == 1
    }

    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns the parts of the path, from the root down to the node's own name.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.0.split(|byte| *byte == b'/').filter(|part| !part.is_empty())
    }

    /// Returns the number of parts, which is 0 for the root.
    #[must_use]
    pub fn depth(&self) -> usize {
        self.parts().count()
    }

    /// Returns the last part, which is empty for the root.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        let slash = self.0.iter().rposition(|byte| *byte == b'/').expect("a path starts with a slash");
        &self.0[slash + 1..]
    }

    /// Returns the parent directory, or `None` for the root.
    #[must_use]
    pub fn parent(&self) -> Option<Self> {
        if self.is_root() {
            return None;
        }
        let slash = self.0.iter().rposition(|byte| *byte == b'/').expect("a path starts with a slash");
        Some(if slash == 0 { Self::root() } else { Self(self.0.slice(..slash)) })
    }

    /// Returns the path truncated to its first `parts` parts.
    #[must_use]
    pub fn prefix(&self, parts: usize) -> Self {
        let slashes = self.0.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(offset, _)| offset);
        match (parts, slashes.clone().nth(parts)) {
            (0, _) => Self::root(),
            (_, Some(end)) => Self(self.0.slice(..end)),
            (_, None) => self.clone(),
        }
    }

    /// Returns the part of this path below `ancestor`, starting with a slash. Returns `None` unless this path
    /// is strictly below `ancestor`.
    fn rest_below(&self, ancestor: &Self) -> Option<&[u8]> {
        if ancestor.is_root() {
            return (!self.is_root()).then_some(&self.0);
        }
        let rest = self.0.strip_prefix(&ancestor.0[..])?;
        rest.starts_with(b"/").then_some(rest)
    }

    /// Returns whether this node is strictly below `ancestor`, at any depth.
    #[must_use]
    pub fn is_below(&self, ancestor: &Self) -> bool {
        self.rest_below(ancestor).is_some()
    }

    /// Returns whether this node is hidden from a listing or watch of `from`, because a part below `from`
    /// starts with an underscore.
    #[must_use]
    pub fn is_hidden_from(&self, from: &Self) -> bool {
        self.rest_below(from).is_some_and(|rest| rest.windows(2).any(|pair| pair == b"/_"))
    }
}

impl Ord for Path {
    fn cmp(&self, other: &Self) -> Ordering {
        if self.is_root() || other.is_root() {
            return other.is_root().cmp(&self.is_root());
        }
        // The slash sorts before every other byte.
        let order = |byte: &u8| if *byte == b'/' { 0 } else { u16::from(*byte) + 1 };
        self.0.iter().map(order).cmp(other.0.iter().map(order))
    }
}

impl PartialOrd for Path {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

impl fmt::Debug for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> Path {
        Path::clean(text.as_bytes()).expect("the path is valid")
    }

    #[test]
    fn keys_are_normalized_like_unix_paths() {
        for (key, clean) in [
            ("", "/"),
            ("/", "/"),
            ("//", "/"),
            ("foo", "/foo"),
            ("/foo/", "/foo"),
            ("//foo//bar", "/foo/bar"),
            ("/foo/./bar", "/foo/bar"),
            ("/foo/../bar", "/bar"),
            ("/../../bar", "/bar"),
            ("/foo/..", "/"),
        ] {
            assert_eq!(path(key).to_string(), clean, "{key}");
            assert!(Path::from_normalized(path(key).as_bytes().clone()).is_some());
        }
        for invalid in ["", "foo", "/foo/", "//", "/a//b", "/a/./b", "/a/.."] {
            assert_eq!(Path::from_normalized(Bytes::copy_from_slice(invalid.as_bytes())), None, "{invalid}");
        }
    }

    #[test]
    fn oversized_path_is_rejected_with_its_size() {
        assert_eq!(
            Path::clean(&vec![b'x'; PATH_BYTES_MAX]),
            Err(PathError::TooLong { len: PATH_BYTES_MAX + 1 })
        );
        assert_eq!(
            Path::clean(&b"/x".repeat(DEPTH_MAX + 1)),
            Err(PathError::TooDeep { depth: DEPTH_MAX + 1 })
        );
        assert!(Path::clean(&b"/x".repeat(DEPTH_MAX)).is_ok());
    }

    #[test]
    fn directory_sorts_immediately_before_its_contents() {
        let mut sorted = ["/", "/a", "/a/b", "/a/b/c", "/a/z", "/a!", "/a-b", "/ab", "/b"].map(path);
        let expected = sorted.clone();
        sorted.reverse();
        sorted.sort();
        assert_eq!(sorted, expected);
    }

    #[test]
    fn underscore_hides_a_node_only_from_its_ancestors() {
        assert!(path("/_etcd/machines").is_hidden_from(&Path::root()));
        assert!(path("/a/_b/c").is_hidden_from(&path("/a")));
        assert!(!path("/a/_b/c").is_hidden_from(&path("/a/_b")));
        assert!(!path("/a/b_/c").is_hidden_from(&path("/a")));
        assert!(!path("/a").is_hidden_from(&path("/a/b")));
        assert!(
            !path("/ab/_c").is_hidden_from(&path("/a")),
            "a path outside the directory is not hidden from it"
        );
    }

    #[test]
    fn parents_prefixes_and_names_agree() {
        let deep = path("/a/bc/d");
        assert_eq!(deep.parent(), Some(path("/a/bc")));
        assert_eq!(path("/a").parent(), Some(Path::root()));
        assert_eq!(Path::root().parent(), None);
        assert_eq!(deep.name(), b"d");
        assert_eq!(deep.depth(), 3);
        assert_eq!([0, 1, 2, 3].map(|parts| deep.prefix(parts)), ["/", "/a", "/a/bc", "/a/bc/d"].map(path));
        assert!(deep.is_below(&path("/a")) && deep.is_below(&Path::root()) && !deep.is_below(&deep));
        assert!(!path("/ab").is_below(&path("/a")));
    }
}
