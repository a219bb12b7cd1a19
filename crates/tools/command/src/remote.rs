//! A running cluster, named by one text as clients of Event Store write it: `esdb://admin:secret@a:2113,b:2113?tlsCaFile=ca.crt`.
//!
//! Invariant: the password is in no error.

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::HeaderValue;
use percent_encoding::percent_decode_str;
use quorate::client::{Channel, ClientTls};

/// How such a text is written, for pages of help.
pub const HELP: &str = "\
A URL is SCHEME://[USER:PASSWORD@]HOST:PORT[,HOST:PORT...][?OPTION=VALUE&...]
  schemes  http, https; esdb, kurrentdb and kdb, which have TLS unless tls=false
  options  tls, tlsCaFile, tlsVerifyCert, userCertFile, userKeyFile";

/// Where the members are, and who asks them.
#[derive(Debug)]
pub struct Remote {
    /// `host:port`; the one that is asked comes first.
    hosts: Vec<String>,
    tls: Option<ClientTls>,
    authorization: Option<HeaderValue>,
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// What the options say of TLS.
fn tls_of(query: &str, mut has_tls: bool) -> anyhow::Result<Option<ClientTls>> {
    let (mut verifies, mut ca, mut cert, mut key) = (true, None, None, None);
    for option in query.split('&').filter(|option| !option.is_empty()) {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let truth =
            || value.to_ascii_lowercase().parse::<bool>().with_context(|| format!("the option {name}"));
        match name.to_ascii_lowercase().as_str() {
            "tls" => has_tls = truth()?,
            "tlsverifycert" => verifies = truth()?,
            "tlscafile" => ca = Some(decoded(value)),
            "usercertfile" => cert = Some(decoded(value)),
            "userkeyfile" => key = Some(decoded(value)),
            _ => bail!("the option {name} has no meaning here\n{HELP}"),
        }
    }
    if !has_tls {
        ensure!(ca.or(cert).or(key).is_none(), "it names files for TLS, and has no TLS");
        return Ok(None);
    }
    let tls = match ca {
        _ if !verifies => ClientTls::new().insecure_trust_anyone(),
        Some(ca) => ClientTls::new().ca_file(ca),
        None => ClientTls::new().ca_file(quorate_api_etcd3::discovery::system_cas()?),
    };
    Ok(Some(match (cert, key) {
        (Some(cert), Some(key)) => tls.certificate_files(cert, key),
        (None, None) => tls,
        _ => bail!("userCertFile and userKeyFile belong together"),
    }))
}

impl Remote {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let (has_tls, port) = match scheme.trim_end_matches("+discover") {
            "http" => (false, 80),
            "https" => (true, 443),
            "esdb" | "kurrentdb" | "kdb" => (true, 2113),
            _ => bail!("it does not begin with a scheme that is known here\n{HELP}"),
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
        let authorization = user.map(|user| format!("Basic {}", STANDARD.encode(decoded(user))).parse());
        Ok(Self {
            hosts: hosts.trim_end_matches('/').split(',').map(with_port).collect(),
            tls: tls_of(query, has_tls)?,
            authorization: authorization.transpose()?,
        })
    }

    /// The member that is asked.
    pub fn host(&self) -> &str {
        &self.hosts[0]
    }

    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// Another member is asked from now on.
    pub fn move_on(&mut self) {
        self.hosts.rotate_left(1);
    }

    /// Connects to the first member that can be reached.
    pub async fn connect(&mut self) -> Result<Channel, quorate::client::Error> {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let (tls, mut left) = (self.tls.clone().unwrap_or_default(), self.hosts.len());
        loop {
            left -= 1;
            match Channel::open(&format!("{scheme}://{}", self.host()), &tls, self.authorization.clone())
                .await
            {
                Err(_) if left > 0 => self.move_on(),
                opened => return opened,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_strings_are_read_and_errors_keep_the_password_to_themselves() {
        let remote = Remote::parse("esdb+discover://a:b%40c@one,[::1],two:7/?TLS=False").expect("it is one");
        assert_eq!(remote.hosts, ["one:2113", "[::1]:2113", "two:7"]);
        assert_eq!(
            (remote.tls, remote.authorization),
            (None, Some(HeaderValue::from_static("Basic YTpiQGM=")))
        );
        for bad in ["a:secret@h", "kdb://secret@h", "kdb://a:?secret@h?x=1", "http://a:secret@h?tlsCaFile=c"]
        {
            assert!(!format!("{:#}", Remote::parse(bad).expect_err(bad)).contains("secret"), "{bad}");
        }
    }
}
