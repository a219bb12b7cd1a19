//! Attributes that a member publishes among its client URLs, such as the addresses of its additional APIs.
//!
//! An attribute has the form of a Unix socket URL, so that it is stored like any other client URL. APIs omit
//! attributes when they list members to their clients.

const API_PREFIX: &str = "unix://api/";
/// The prefixes of all attributes. All but the first belong to the Event Store API.
const ATTRIBUTE_PREFIXES: [&str; 4] = [API_PREFIX, "unix://tcp/", "unix://secure-tcp/", "unix://priority/"];

/// Returns the attribute that says that clients reach the additional API `api` at `url`.
#[must_use]
pub fn api_attribute(api: &str, url: &str) -> String {
    format!("{API_PREFIX}{api}/{url}")
}

/// Returns the URL at which a member with these client URLs serves `api`, if that is an additional API.
#[must_use]
pub fn api_url<'a>(client_urls: &'a [String], api: &str) -> Option<&'a str> {
    client_urls.iter().find_map(|url| url.strip_prefix(API_PREFIX)?.strip_prefix(api)?.strip_prefix('/'))
}

/// Returns the client URLs that clients can connect to.
#[must_use]
pub fn without_attributes(client_urls: &[String]) -> Vec<String> {
    let is_attribute = |url: &&String| ATTRIBUTE_PREFIXES.iter().any(|prefix| url.starts_with(prefix));
    client_urls.iter().filter(|url| !is_attribute(url)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::url::Url;

    #[test]
    fn an_attribute_survives_url_parsing_and_is_hidden_from_clients() {
        let attribute = Url::parse(&api_attribute("etcd2", "https://[::1]:4001")).expect("it is a URL");
        let urls = ["https://a:2379".to_owned(), attribute.to_string()];
        assert_eq!(api_url(&urls, "etcd2"), Some("https://[::1]:4001"));
        assert_eq!(api_url(&urls, "etcd"), None);
        assert_eq!(without_attributes(&urls), ["https://a:2379"]);
    }
}
