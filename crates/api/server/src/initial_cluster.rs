//! Parses the `initial-cluster` setting, which lists the initial members as comma-separated `name=peer-url`
//! pairs.
//!
//! A member with several peer URLs appears once per URL. No two members may share a URL.

use crate::url::{Url, UrlError};

/// One of the members that bootstrap a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's name, or an empty string if only its peer URL is known.
    pub name: String,
    /// The URLs at which the other members reach it.
    pub peer_urls: Vec<Url>,
}

/// An error in the list of initial members.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// An element does not have the form `name=url`.
    #[error("{0:?} must have the form name=url")]
    NotAPair(String),
    /// A peer URL is invalid or cannot be advertised.
    #[error("{text:?} is not a valid URL: {reason}")]
    Url { text: String, reason: UrlError },
    /// The same peer URL appears more than once.
    #[error("{0} is listed more than once")]
    DuplicateUrl(String),
}

/// Parses the initial members and returns them in order of first appearance.
pub fn parse(text: &str) -> Result<Vec<InitialMember>, ClusterError> {
    let mut members: Vec<InitialMember> = Vec::new();
    for pair in text.split(',') {
        let (name, url_text) = pair.split_once('=').ok_or_else(|| ClusterError::NotAPair(pair.to_owned()))?;
        let (name, url_text) = (name.trim(), url_text.trim());
        if name.is_empty() || url_text.is_empty() {
            return Err(ClusterError::NotAPair(pair.to_owned()));
        }
        let url = parse_peer_url(url_text)?;
        if members.iter().any(|member| member.peer_urls.contains(&url)) {
            return Err(ClusterError::DuplicateUrl(url.to_string()));
        }
        match members.iter_mut().find(|member| member.name == name) {
            Some(member) => member.peer_urls.push(url),
            None => members.push(InitialMember { name: name.to_owned(), peer_urls: vec![url] }),
        }
    }
    Ok(members)
}

/// Returns one unnamed initial member for each peer URL.
pub fn from_peer_urls(urls: &[String]) -> Result<Vec<InitialMember>, ClusterError> {
    let mut members: Vec<InitialMember> = Vec::new();
    for text in urls {
        let member = InitialMember { name: String::new(), peer_urls: vec![parse_peer_url(text)?] };
        if members.contains(&member) {
            return Err(ClusterError::DuplicateUrl(text.clone()));
        }
        members.push(member);
    }
    Ok(members)
}

fn parse_peer_url(text: &str) -> Result<Url, ClusterError> {
    let invalid_url = |reason| ClusterError::Url { text: text.to_owned(), reason };
    let url = Url::parse(text).map_err(invalid_url)?;
    url.check_advertised().map_err(invalid_url)?;
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_keep_their_order_and_may_have_several_urls() {
        let members = parse("b=http://h:1, a=http://h:2,b=http://h:3").expect("the list is valid");
        let url_counts: Vec<(String, usize)> =
            members.into_iter().map(|f| (f.name, f.peer_urls.len())).collect();
        assert_eq!(url_counts, [("b".to_owned(), 2), ("a".to_owned(), 1)]);
    }

    #[test]
    fn malformed_list_error_names_the_invalid_part() {
        for (text, expected) in [
            ("a", "\"a\" must have the form name=url"),
            ("a=http://h:1,", "\"\" must have the form name=url"),
            ("=http://h:1", "\"=http://h:1\" must have the form name=url"),
            ("a=", "\"a=\" must have the form name=url"),
            (
                "a=h:1",
                "\"h:1\" is not a valid URL: it must start with http://, https://, unix:// or unixs://",
            ),
            ("a=http://:1", "\"http://:1\" is not a valid URL: it must include a host that others can reach"),
            ("a=http://h:1,b=http://h:1", "http://h:1 is listed more than once"),
            ("a=unix://", "\"unix://\" is not a valid URL: it must have the form scheme://host:port"),
        ] {
            assert_eq!(parse(text).expect_err(text).to_string(), expected);
        }
    }
}
