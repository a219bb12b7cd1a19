//! Fetches a member's `/metrics` page, which also reveals its clock and its certificate.

use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use http_body_util::Full;
use hyper::{Request, Uri, header};
use quorate_ctl::ConnectionSettings;
use quorate_http::{read_body, send};
use tokio::net::TcpStream;

const PAGE_BYTES_MAX: usize = 16 << 20;

/// A fetched metrics page, with what the HTTP exchange revealed about the member.
#[derive(Debug, Default)]
pub struct MetricsPage {
    /// The page in the Prometheus text format.
    pub text: String,
    /// A lower bound on the skew between the member's clock and this host's clock.
    pub clock_skew: Option<Duration>,
    pub certificate_expiry: Option<SystemTime>,
}

impl MetricsPage {
    /// Fetches the metrics from a member's client port.
    pub async fn fetch(url: &str, settings: &ConnectionSettings) -> anyhow::Result<Self> {
        let timeout = settings.command_timeout;
        let fetched = tokio::time::timeout(timeout, Self::get(url, settings)).await;
        fetched.unwrap_or_else(|_| anyhow::bail!("no response within {timeout:?}"))
    }

    async fn get(url: &str, settings: &ConnectionSettings) -> anyhow::Result<Self> {
        let uri: Uri = url.parse()?;
        let authority = uri.authority().context("the URL has no host")?;
        let mut request = Request::get("/metrics").header(header::HOST, authority.as_str());
        if let Some(authorization) = settings.authorization() {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let (request, tls) = (request.body(Full::default())?, settings.tls.clone().unwrap_or_default());
        let stream = TcpStream::connect(authority.as_str()).await?;
        let sent_at = SystemTime::now();
        let (certificate_expiry, response) = if uri.scheme_str() == Some("https") {
            let stream = tls.secure(authority.host().trim_matches(['[', ']']), stream).await?;
            (
                stream.get_ref().1.peer_certificates().and_then(quorate_tls::chain_expiry),
                send(stream, request).await,
            )
        } else {
            (None, send(stream, request).await)
        };
        let response = response.context("the connection was lost")?;
        anyhow::ensure!(response.status().is_success(), "the server responded with {}", response.status());
        let date = response.headers().get(header::DATE);
        let date = date.and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        let clock_skew = date.map(|date| minimum_skew(date, sent_at, SystemTime::now()));
        let page = read_body(response.into_body(), PAGE_BYTES_MAX).await?;
        let text = String::from_utf8_lossy(&page).into_owned();
        Ok(Self { text, clock_skew, certificate_expiry })
    }

    /// Returns the value of a metric without labels.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Returns each series of a metric as the value of `label` and the sample value.
    pub fn series_by_label(&self, name: &str, label: &str) -> Vec<(&str, f64)> {
        let opening = format!("{label}=\"");
        let series = self.text.lines().filter_map(|line| {
            let (labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once("} ")?;
            Some((labels.split_once(&opening)?.1.split_once('"')?.0, value.parse().ok()?))
        });
        series.collect()
    }

    /// Returns the upper bound of the bucket that contains the 99th percentile, or `None` if there are fewer
    /// than 100 samples.
    pub fn p99(&self, histogram: &str) -> Option<Duration> {
        let buckets = self.series_by_label(&format!("{histogram}_bucket"), "le");
        let total = buckets.last().map(|(_, count)| *count).filter(|total| *total >= 100.0)?;
        let (bound, _) = buckets.iter().find(|(_, count)| *count >= total * 0.99)?;
        // The last bucket has no finite bound, so use the sum: no sample can exceed it.
        let seconds = bound.parse().ok().filter(|bound: &f64| bound.is_finite());
        Duration::try_from_secs_f64(seconds.or(self.value(&format!("{histogram}_sum")))?).ok()
    }
}

/// Returns the distance between `date`, which has one-second resolution, and the interval between request and
/// response.
fn minimum_skew(date: SystemTime, sent_at: SystemTime, received_at: SystemTime) -> Duration {
    let behind = |_| sent_at.duration_since(date + Duration::from_secs(1));
    date.duration_since(received_at).or_else(behind).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_response_is_not_reported_as_clock_skew() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let skews = [90, 99, 104, 115].map(|date| minimum_skew(at(date), at(100), at(108)).as_secs());
        assert_eq!(skews, [9, 0, 0, 7]);
    }
}
