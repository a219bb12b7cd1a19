//! Tests of the v2 append statistics: which fields appear, in which order, and when they are omitted.

use quorate_api_etcd2::{Config, Dialect};
use quorate_raw_http::poll_until;
use serde_json::Value;

use super::etcd2::{TestMember, find_leader_and_follower, start_three_with};

async fn stats(machine: &TestMember, path: &str) -> (String, Value) {
    let (status, body) = machine.status_and_body("GET", path, "").await;
    assert_eq!(status, 200, "{path}: {body}");
    let value = serde_json::from_str(&body).expect("the body is valid JSON");
    (body, value)
}

/// Returns the field names among `names` that appear in `text`, in order of appearance.
fn fields(text: &str, names: &[&str]) -> Vec<String> {
    let mut positions: Vec<(usize, String)> = names
        .iter()
        .filter_map(|name| Some((text.find(&format!("\"{name}\":"))?, (*name).to_owned())))
        .collect();
    positions.sort();
    positions.into_iter().map(|(_, name)| name).collect()
}

const TRAFFIC_FIELDS: [&str; 6] = [
    "recvAppendRequestCnt",
    "recvPkgRate",
    "recvBandwidthRate",
    "sendAppendRequestCnt",
    "sendPkgRate",
    "sendBandwidthRate",
];
const FOLLOWER_FIELDS: [&str; 9] =
    ["latency", "current", "average", "standardDeviation", "minimum", "maximum", "counts", "fail", "success"];

async fn check_leader_reports_follower_stats(dialect: Dialect) {
    let machines = start_three_with(|name| Config { forward: true, ..Config::new(dialect, name) }).await;
    let (leader, follower) = find_leader_and_follower(&machines).await;
    let before = stats(&machines[leader], "/v2/stats/leader").await.1;
    for number in 0..20 {
        let written = machines[leader].status_and_body("PUT", &format!("/v2/keys/{number}"), "value=1").await;
        assert_eq!(written.0, 201, "{written:?}");
    }
    poll_until("both followers have acknowledged", async || {
        let (_, now) = stats(&machines[leader], "/v2/stats/leader").await;
        let followers = now["followers"].as_object().expect("`followers` is an object");
        assert_eq!(followers.len(), 2, "{now}");
        followers.iter().all(|(name, follower_stats)| {
            let count = |value: &Value| value["counts"]["success"].as_u64().expect("the counter is a number");
            // On a slow host one append request may carry several entries, so only check that the count has
            // grown.
            count(follower_stats) > count(&before["followers"][name])
        })
    })
    .await;
    let (text, json) = stats(&machines[leader], "/v2/stats/leader").await;
    assert!(text.starts_with("{\"leader\":\""), "{text}");
    for (name, follower_stats) in json["followers"].as_object().expect("`followers` is an object") {
        let offset = text.find(&format!("\"{name}\":{{")).expect("the follower's name appears in the text");
        assert_eq!(fields(&text[offset..], &FOLLOWER_FIELDS), FOLLOWER_FIELDS, "{text}");
        let latency =
            |field: &str| follower_stats["latency"][field].as_f64().expect("the latency is a number");
        let (minimum, maximum) = (latency("minimum"), latency("maximum"));
        assert!(minimum > 0.0 && minimum <= maximum, "{text}");
        assert!((minimum..=maximum).contains(&latency("current")), "{text}");
        assert!((minimum..=maximum).contains(&latency("average")), "{text}");
        assert!((0.0..=maximum).contains(&latency("standardDeviation")), "{text}");
    }

    // Rates disappear one second after the last message, so retry in case the host is that slow.
    poll_until("rates are reported", async || {
        machines[leader].status_and_body("PUT", "/v2/keys/a", "value=1").await;
        machines[leader].status_and_body("PUT", "/v2/keys/a", "value=2").await;
        let (sending, _) = stats(&machines[leader], "/v2/stats/self").await;
        let (receiving, _) = stats(&machines[follower], "/v2/stats/self").await;
        let (sending, receiving) = (fields(&sending, &TRAFFIC_FIELDS), fields(&receiving, &TRAFFIC_FIELDS));
        let sent =
            sending.ends_with(&TRAFFIC_FIELDS[3..].iter().map(ToString::to_string).collect::<Vec<_>>());
        let received =
            receiving.starts_with(&TRAFFIC_FIELDS[..3].iter().map(ToString::to_string).collect::<Vec<_>>());
        sent && received
    })
    .await;
    let (_, self_stats) = stats(&machines[leader], "/v2/stats/self").await;
    assert!(
        self_stats["sendAppendRequestCnt"].as_u64().expect("the counter is a number") > 0,
        "{self_stats}"
    );
}

#[tokio::test]
async fn v04_leader_reports_follower_stats() {
    check_leader_reports_follower_stats(Dialect::V04).await;
}

#[tokio::test]
async fn v2_leader_reports_follower_stats() {
    check_leader_reports_follower_stats(Dialect::V2).await;
}

#[tokio::test]
async fn heartbeats_are_counted_only_in_v04() {
    for (dialect, counts_heartbeats) in [(Dialect::V04, true), (Dialect::V2, false)] {
        let machines = start_three_with(|name| Config { forward: true, ..Config::new(dialect, name) }).await;
        let (leader, _) = find_leader_and_follower(&machines).await;
        let handle = machines[leader].running().handle();
        let sent = async || {
            let (_, self_stats) = stats(&machines[leader], "/v2/stats/self").await;
            self_stats["sendAppendRequestCnt"].as_u64().expect("the counter is a number")
        };
        let before = handle.statistics().await.expect("the member is running");
        let heartbeats = |statistics: &quorate_replica::ReplicationStatistics| {
            statistics.with_heartbeats.sent.count - statistics.appends.sent.count
        };
        let heartbeats_before = heartbeats(&before);
        poll_until("twenty heartbeats", async || {
            heartbeats(&handle.statistics().await.expect("the member is running")) > heartbeats_before + 20
        })
        .await;
        let now = sent().await;
        let appends = handle.statistics().await.expect("the member is running").appends.sent.count;
        if counts_heartbeats {
            assert!(now > before.with_heartbeats.sent.count, "{now} after {before:?}");
        } else {
            assert!(now <= appends, "{now} of {appends} appends");
            let has_no_rates = async || {
                let (text, _) = stats(&machines[leader], "/v2/stats/self").await;
                fields(&text, &TRAFFIC_FIELDS) == ["recvAppendRequestCnt", "sendAppendRequestCnt"]
            };
            poll_until("an idle cluster reports no rates", has_no_rates).await;
        }
    }
}

#[tokio::test]
async fn single_member_reports_no_followers_and_no_rates() {
    for dialect in [Dialect::V04, Dialect::V2] {
        let machine = TestMember::with_dialect(dialect).await;
        let (text, json) = stats(&machine, "/v2/stats/leader").await;
        assert_eq!(json["followers"], serde_json::json!({}), "{text}");
        let (text, _) = stats(&machine, "/v2/stats/self").await;
        assert_eq!(
            fields(&text, &TRAFFIC_FIELDS),
            ["recvAppendRequestCnt", "sendAppendRequestCnt"],
            "{text}"
        );
    }
}
