//! What a member shows to whoever asks for `/metrics`: its figures, its clock, its certificate.

use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::Full;
use hyper::{Request, Uri, header};
use quorate_ctl::Settings;
use quorate_http::{read_body, send};
use tokio::net::TcpStream;

const PAGE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
pub struct Metrics {
    /// In the text format of Prometheus.
    pub text: String,
    /// Its clock differs from this machine's by so much at least.
    pub clock_off: Option<Duration>,
    pub certificate_ends: Option<SystemTime>,
}

impl Metrics {
    /// Those of a port for etcd's clients. It asks for no password, and is sent none.
    pub async fn of_member(url: &str, settings: &Settings) -> anyhow::Result<Self> {
        let mut settings = settings.clone();
        settings.user = None;
        Self::fetch(url, "/metrics", &settings).await
    }

    /// What is at `path`, which is mostly `/metrics`.
    pub async fn fetch(url: &str, path: &str, settings: &Settings) -> anyhow::Result<Self> {
        let patience = settings.command_timeout;
        let fetched = tokio::time::timeout(patience, Self::get(url, path, settings)).await;
        fetched.unwrap_or_else(|_| anyhow::bail!("no answer within {patience:?}"))
    }

    async fn get(url: &str, path: &str, settings: &Settings) -> anyhow::Result<Self> {
        let uri: Uri = url.parse()?;
        let authority = uri.authority().context("it names no host")?;
        let mut request = Request::get(path).header(header::HOST, authority.as_str());
        if let Some((name, password)) = &settings.user {
            request = request.header(
                header::AUTHORIZATION,
                format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))),
            );
        }
        let (request, tls) = (request.body(Full::default())?, settings.tls.clone().unwrap_or_default());
        let stream = TcpStream::connect(authority.as_str()).await?;
        let asked = SystemTime::now();
        let (certificate_ends, response) = if uri.scheme_str() == Some("https") {
            let stream = tls.secure(authority.host().trim_matches(['[', ']']), stream).await?;
            (
                stream.get_ref().1.peer_certificates().and_then(quorate_tls::chain_expiry),
                send(stream, request).await,
            )
        } else {
            (None, send(stream, request).await)
        };
        let response = response.context("the connection was lost")?;
        anyhow::ensure!(response.status().is_success(), "it answers {}", response.status());
        let date = response.headers().get(header::DATE);
        let date = date.and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        let clock_off = date.map(|date| off_by(date, asked, SystemTime::now()));
        let page = read_body(response.into_body(), PAGE_BYTES_MAX).await?;
        let text = String::from_utf8_lossy(&page).into_owned();
        Ok(Self { text, clock_off, certificate_ends })
    }

    /// The value of a metric without labels.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// The series of a metric: what this label says, and the value.
    pub fn by(&self, name: &str, label: &str) -> Vec<(&str, f64)> {
        let opening = format!("{label}=\"");
        let series = self.text.lines().filter_map(|line| {
            let (labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once("} ")?;
            Some((labels.split_once(&opening)?.1.split_once('"')?.0, value.parse().ok()?))
        });
        series.collect()
    }

    /// The bound of the bucket that the 99th percentile is in. `None` with fewer than 100 samples.
    pub fn p99(&self, histogram: &str) -> Option<Duration> {
        let buckets = self.by(&format!("{histogram}_bucket"), "le");
        let all = buckets.last().map(|(_, count)| *count).filter(|all| *all >= 100.0)?;
        let (bound, _) = buckets.iter().find(|(_, count)| *count >= all * 0.99)?;
        // Beyond the last bound, none took longer than all together.
        let seconds = bound.parse().ok().filter(|bound: &f64| bound.is_finite());
        Duration::try_from_secs_f64(seconds.or(self.value(&format!("{histogram}_sum")))?).ok()
    }
}

/// How far a date of whole seconds is from the time in which it was made.
fn off_by(date: SystemTime, asked: SystemTime, answered: SystemTime) -> Duration {
    let behind = |_| asked.duration_since(date + Duration::from_secs(1));
    date.duration_since(answered).or_else(behind).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_is_not_taken_for_a_wrong_clock() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let off = [90, 99, 104, 115].map(|date| off_by(at(date), at(100), at(108)).as_secs());
        assert_eq!(off, [9, 0, 0, 7]);
    }
}
