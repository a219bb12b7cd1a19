//! Parses an Event Store style connection string, such as
//! `esdb://admin:secret@a:2113,b:2113?tlsCaFile=ca.crt`, and connects to that cluster.
//!
//! Invariant: no error message contains the password.

use anyhow::{Context as _, bail, ensure};
use percent_encoding::percent_decode_str;
use quorate::client::{Channel, ClientTls};

use crate::connection::ConnectionSettings;

/// The connection string syntax, for help pages.
pub const HELP: &str = "URL syntax: SCHEME://[USER:PASSWORD@]HOST:PORT[,HOST:PORT...][?OPTION=VALUE&...]
  schemes  http, https; esdb, kurrentdb and kdb, which use TLS unless tls=false
  options  tls, tlsCaFile, tlsVerifyCert, userCertFile, userKeyFile";

/// The addresses of a cluster's members, and the credentials for connecting to them.
#[derive(Debug)]
pub struct RemoteCluster {
    /// The members as `host:port`. The first one receives requests.
    hosts: Vec<String>,
    tls: Option<ClientTls>,
    /// The user name and password.
    user: Option<(String, String)>,
}

fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Builds the TLS settings from the options in `query`.
fn parse_tls_options(query: &str, mut has_tls: bool) -> anyhow::Result<Option<ClientTls>> {
    let (mut verify_cert, mut ca, mut cert, mut key) = (true, None, None, None);
    for option in query.split('&').filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let parse_bool = || {
            value
                .to_ascii_lowercase()
                .parse::<bool>()
                .with_context(|| format!("option {name} must be true or false"))
        };
        match name.to_ascii_lowercase().as_str() {
            "tls" => has_tls = parse_bool()?,
            "tlsverifycert" => verify_cert = parse_bool()?,
            "tlscafile" => ca = Some(percent_decode(value)),
            "usercertfile" => cert = Some(percent_decode(value)),
            "userkeyfile" => key = Some(percent_decode(value)),
            _ => bail!("unsupported option {name}\n{HELP}"),
        }
    }
    if !has_tls {
        ensure!(ca.or(cert).or(key).is_none(), "the URL names TLS files, but TLS is disabled");
        return Ok(None);
    }
    let tls = match ca {
        _ if !verify_cert => ClientTls::new().insecure_trust_anyone(),
        Some(ca) => ClientTls::new().ca_file(ca),
        None => ClientTls::new(),
    };
    Ok(Some(match (cert, key) {
        (Some(cert), Some(key)) => tls.certificate_files(cert, key),
        (None, None) => tls,
        _ => bail!("userCertFile and userKeyFile must be set together"),
    }))
}

impl RemoteCluster {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let (has_tls, port) = match scheme.trim_end_matches("+discover") {
            "http" => (false, 80),
            "https" => (true, 443),
            "esdb" | "kurrentdb" | "kdb" => (true, 2113),
            _ => bail!("the URL has a missing or unsupported scheme\n{HELP}"),
        };
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        ensure!(user.is_none_or(|user| user.contains(':')), "the user has no password: write USER:PASSWORD@");
        let (hosts, query) = rest.split_once('?').unwrap_or((rest, ""));
        let with_port = |host: &str| {
            if host.contains(':') && !host.ends_with(']') {
                host.to_owned()
            } else {
                format!("{host}:{port}")
            }
        };
        let user = user.and_then(|user| user.split_once(':'));
        Ok(Self {
            hosts: hosts.trim_end_matches('/').split(',').map(with_port).collect(),
            tls: parse_tls_options(query, has_tls)?,
            user: user.map(|(name, password)| (percent_decode(name), percent_decode(password))),
        })
    }

    /// Returns the same addresses and credentials in the form that the connection flags resolve to.
    #[must_use]
    pub fn settings(&self) -> ConnectionSettings {
        let (tls, user) = (self.tls.clone(), self.user.clone());
        ConnectionSettings { endpoints: self.hosts.clone(), tls, user, ..ConnectionSettings::default() }
    }

    /// Returns the member that receives requests.
    pub fn host(&self) -> &str {
        &self.hosts[0]
    }

    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// Switches to the next member for subsequent requests.
    pub fn rotate_host(&mut self) {
        self.hosts.rotate_left(1);
    }

    /// Connects to the first reachable member.
    pub async fn connect(&mut self) -> Result<Channel, quorate::client::Error> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let (tls, mut remaining) = (self.tls.clone().unwrap_or_default(), self.hosts.len());
        loop {
            remaining -= 1;
            match Channel::open(&format!("{scheme}://{}", self.host()), &tls, self.settings().authorization())
                .await
            {
                Err(_) if remaining > 0 => self.rotate_host(),
                opened => return opened,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_strings_are_parsed_and_errors_omit_the_password() {
        let remote = RemoteCluster::parse("esdb+discover://a:b%40c@one,[::1],two:7/?TLS=False")
            .expect("the connection string is valid");
        assert_eq!(remote.hosts, ["one:2113", "[::1]:2113", "two:7"]);
        assert_eq!(
            (remote.settings().authorization(), remote.tls),
            (Some(hyper::header::HeaderValue::from_static("Basic YTpiQGM=")), None)
        );
        for bad in ["a:secret@h", "kdb://secret@h", "kdb://a:?secret@h?x=1", "http://a:secret@h?tlsCaFile=c"]
        {
            assert!(!format!("{:#}", RemoteCluster::parse(bad).expect_err(bad)).contains("secret"), "{bad}");
        }
    }
}
