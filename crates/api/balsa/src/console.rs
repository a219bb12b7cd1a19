//! A node's console output, in the format and field order that balsa's users know.
//!
//! The Raft lines are generated from the member's events, so each reports something that really happened.
//! Untrusted strings such as names and keys are quoted where they could be mistaken for other fields, and no
//! line contains a line break.

use std::sync::Arc;
use std::time::Instant;

use jiff::Timestamp;
use quorate_member::EventReceiver;
use quorate_replica::MemberEvent;
use quorate_replica::event::{MembershipChange, Observation, PeerInfo};

/// The destination of console output.
pub trait ConsoleSink: Send + Sync + 'static {
    /// Writes a line of regular output.
    fn out(&self, line: &str);
    /// Writes a log line.
    fn log(&self, line: &str);
}

/// A sink that discards all output.
pub struct NullSink;

impl ConsoleSink for NullSink {
    fn out(&self, _: &str) {}
    fn log(&self, _: &str) {}
}

/// The console of one node.
pub struct BalsaConsole {
    sink: Arc<dyn ConsoleSink>,
    /// This node's Raft address, as it appears in the output.
    address: String,
    started: Instant,
}

impl BalsaConsole {
    #[must_use]
    pub fn new(sink: Arc<dyn ConsoleSink>, address: String) -> Self {
        Self { sink, address, started: Instant::now() }
    }

    /// Prints a line without a prefix.
    pub fn print(&self, text: &str) {
        self.sink.out(&strip_control_chars(text));
    }

    /// Logs a line with the date and time.
    pub fn log(&self, text: &str) {
        self.sink.log(&format!(
            "{} {}",
            Timestamp::now().strftime("%Y/%m/%d %H:%M:%S"),
            strip_control_chars(text)
        ));
    }

    /// Logs a line with the seconds since startup and a source location.
    pub fn info(&self, text: &str, source: &str) {
        let seconds = self.started.elapsed().as_secs();
        self.sink.log(&format!("INFO[{seconds:04}] {} source=\"{source}\"", strip_control_chars(text)));
    }

    /// Prints events until the event channel closes.
    pub fn print_events(&self, events: &EventReceiver) {
        let (mut has_started, mut is_restart) = (false, false);
        while let Some(event) = events.wait() {
            // A merged node restarts in another cluster. To the operator it is still the same node, so omit
            // the repeated startup lines.
            match &event {
                MemberEvent::InitialConfiguration { .. } => {
                    is_restart = has_started;
                    has_started = true;
                }
                MemberEvent::Consensus(Observation::Follower { leader: None }) => {}
                _ => is_restart = false,
            }
            if is_restart {
                continue;
            }
            let (level, text) = self.format_event(&event);
            let timestamp = format_timestamp(Timestamp::now());
            self.sink.log(&format!("{timestamp} [{level}] raft: {text}"));
        }
    }

    fn node(&self, state: &str) -> String {
        format!("\"Node at {} [{state}]\"", self.address)
    }

    /// Returns the log level and text for an event.
    fn format_event(&self, event: &MemberEvent) -> (&'static str, String) {
        let address =
            |peer: &Option<PeerInfo>| peer.as_ref().map(|peer| field(&peer.address)).unwrap_or_default();
        match event {
            MemberEvent::InitialConfiguration { index, servers } => (
                "INFO",
                format!("initial configuration: index={index} servers={}", field(&format_peers(servers))),
            ),
            MemberEvent::Consensus(Observation::Follower { leader }) => {
                let (node, leader) = (self.node("Follower"), address(leader));
                ("INFO", format!("entering follower state: follower={node} leader={leader}"))
            }
            MemberEvent::Consensus(Observation::ElectionTimeout { again: true, .. }) => {
                ("WARN", "Election timeout reached, restarting election".to_owned())
            }
            MemberEvent::Consensus(Observation::ElectionTimeout { last_leader, again: false }) => {
                let last = address(last_leader);
                ("WARN", format!("heartbeat timeout reached, starting election: last-leader={last}"))
            }
            MemberEvent::Consensus(Observation::Candidate { term }) => {
                ("INFO", format!("entering candidate state: node={} term={term}", self.node("Candidate")))
            }
            MemberEvent::Consensus(Observation::VotesNeeded { needed }) => {
                ("DEBUG", format!("votes: needed={needed}"))
            }
            MemberEvent::Consensus(Observation::VoteGranted { from, term, tally }) => {
                ("DEBUG", format!("vote granted: from={} term={term} tally={tally}", name(from)))
            }
            MemberEvent::Consensus(Observation::VoteRejected { from, term }) => {
                ("DEBUG", format!("vote refused: from={} term={term}", name(from)))
            }
            MemberEvent::Consensus(Observation::ElectionWon { tally }) => {
                ("INFO", format!("election won: tally={tally}"))
            }
            MemberEvent::Consensus(Observation::Leader { .. }) => {
                ("INFO", format!("entering leader state: leader={}", self.node("Leader")))
            }
            MemberEvent::UpdatingConfiguration { change, server, servers } => {
                ("INFO", format_config_change(*change, server, servers))
            }
            MemberEvent::AddedPeer { peer } => {
                ("INFO", format!("added peer, starting replication: peer={}", name(peer)))
            }
            MemberEvent::RemovedPeer { peer, last } => {
                let name = name(peer);
                ("INFO", format!("removed peer, stopping replication: peer={name} last-index={last}"))
            }
            MemberEvent::Consensus(Observation::AppendRejected { peer, next }) => {
                let peer = server(peer);
                ("WARN", format!("appendEntries rejected, sending older logs: peer={peer} next={next}"))
            }
            MemberEvent::Consensus(Observation::Pipelining { peer }) => {
                ("INFO", format!("pipelining replication: peer={}", server(peer)))
            }
            MemberEvent::Consensus(Observation::PreviousMissing { previous, last }) => (
                "WARN",
                format!(
                    "failed to get previous log: previous-index={previous} last-index={last} error=\"log not found\""
                ),
            ),
            MemberEvent::Consensus(Observation::PreviousDiffers {
                local_term: ours,
                leader_term: theirs,
                ..
            }) => ("WARN", format!("previous log term mis-match: ours={ours} remote={theirs}")),
            MemberEvent::Lost { count } | MemberEvent::Consensus(Observation::Lost { count }) => {
                ("WARN", format!("dropped events that arrived too fast to print: count={count}"))
            }
        }
    }
}

fn format_config_change(change: MembershipChange, server: &PeerInfo, servers: &[PeerInfo]) -> String {
    let (command, address) = match change {
        // A future voter first catches up, which balsa calls staging.
        MembershipChange::AddLearner(_) if server.auto_promote => ("AddStaging", field(&server.address)),
        MembershipChange::AddLearner(_) => ("AddNonvoter", field(&server.address)),
        MembershipChange::AddVoter(_) => ("AddStaging", field(&server.address)),
        MembershipChange::Promote(_) => ("Promote", field(&server.address)),
        MembershipChange::Remove(_) => ("RemoveServer", String::new()),
        MembershipChange::Demote(_) => ("DemoteVoter", String::new()),
    };
    let (name, servers) = (name(server), field(&format_peers(servers)));
    format!(
        "updating configuration: command={command} server-id={name} server-addr={address} servers={servers}"
    )
}

/// Returns balsa's name for a node's voting status.
pub(super) fn suffrage(votes: bool) -> &'static str {
    if votes { "Voter" } else { "Nonvoter" }
}

/// Formats a cluster configuration from each node's voting status, name and address.
pub(super) fn servers<'a>(all: impl Iterator<Item = (bool, &'a str, &'a str)>) -> String {
    // Sort by name, because the order of the IDs means nothing to a reader.
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|(_, name, _)| *name);
    let all = all.into_iter().map(|(votes, name, address)| {
        format!("{{Suffrage:{} ID:{name} Address:{address}}}", suffrage(votes))
    });
    format!("[{}]", all.collect::<Vec<_>>().join(" "))
}

/// Returns whether a node is a voter or will become one once it has caught up.
fn votes(peer: &PeerInfo) -> bool {
    !peer.is_learner || peer.auto_promote
}

fn format_peers(peers: &[PeerInfo]) -> String {
    servers(peers.iter().map(|peer| (votes(peer), &*peer.name, &*peer.address)))
}

fn server(peer: &PeerInfo) -> String {
    field(&format!("{{{} {} {}}}", suffrage(votes(peer)), peer.name, peer.address))
}

/// Returns a node's name, or its ID if it has not published a name yet.
fn name(peer: &PeerInfo) -> String {
    if peer.name.is_empty() { peer.id.to_string() } else { field(&peer.name) }
}

/// Formats a field value, quoting it if it contains a character that could end a value or a line.
fn field(value: &str) -> String {
    let plain = |c: char| !c.is_whitespace() && !c.is_control() && !matches!(c, '"' | '=');
    if value.chars().all(plain) { value.to_owned() } else { format!("{value:?}") }
}

fn strip_control_chars(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

/// Formats a UTC timestamp as it appears at the start of a Raft line.
fn format_timestamp(timestamp: Timestamp) -> String {
    format!("{}.{:03}+0000", timestamp.strftime("%Y-%m-%dT%H:%M:%S"), timestamp.as_millisecond() % 1000)
}

#[cfg(test)]
mod tests {
    use quorate_ids::{LogIndex, MemberId, Term};

    use super::*;

    fn peer(number: u64, is_learner: bool) -> PeerInfo {
        let address = format!("127.0.0.1:{}", 8999 + number);
        let name = format!("n{number}");
        PeerInfo { id: MemberId(number), name, address, is_learner, auto_promote: false }
    }

    fn rendered(event: &MemberEvent) -> String {
        let console = BalsaConsole::new(Arc::new(NullSink), "127.0.0.1:9000".to_owned());
        let (level, text) = console.format_event(event);
        format!("[{level}] raft: {text}")
    }

    #[test]
    fn raft_events_use_balsa_log_format() {
        let n2 = peer(2, false);
        let staged = PeerInfo { auto_promote: true, ..peer(2, true) };
        for (event, expected) in [
            (
                MemberEvent::InitialConfiguration { index: LogIndex(0), servers: vec![] },
                "[INFO] raft: initial configuration: index=0 servers=[]",
            ),
            (
                MemberEvent::Consensus(Observation::Follower { leader: None }),
                "[INFO] raft: entering follower state: follower=\"Node at 127.0.0.1:9000 [Follower]\" leader=",
            ),
            (
                MemberEvent::Consensus(Observation::Follower { leader: Some(n2.clone()) }),
                "[INFO] raft: entering follower state: follower=\"Node at 127.0.0.1:9000 [Follower]\" \
                 leader=127.0.0.1:9001",
            ),
            (
                MemberEvent::Consensus(Observation::ElectionTimeout { last_leader: None, again: false }),
                "[WARN] raft: heartbeat timeout reached, starting election: last-leader=",
            ),
            (
                MemberEvent::Consensus(Observation::Candidate { term: Term(2) }),
                "[INFO] raft: entering candidate state: node=\"Node at 127.0.0.1:9000 [Candidate]\" term=2",
            ),
            (MemberEvent::Consensus(Observation::VotesNeeded { needed: 1 }), "[DEBUG] raft: votes: needed=1"),
            (
                MemberEvent::Consensus(Observation::VoteGranted {
                    from: peer(1, false),
                    term: Term(2),
                    tally: 1,
                }),
                "[DEBUG] raft: vote granted: from=n1 term=2 tally=1",
            ),
            (
                MemberEvent::Consensus(Observation::ElectionWon { tally: 1 }),
                "[INFO] raft: election won: tally=1",
            ),
            (
                MemberEvent::Consensus(Observation::Leader { term: Term(2) }),
                "[INFO] raft: entering leader state: leader=\"Node at 127.0.0.1:9000 [Leader]\"",
            ),
            (
                MemberEvent::UpdatingConfiguration {
                    change: MembershipChange::AddLearner(n2.id),
                    server: staged.clone(),
                    servers: vec![peer(1, false), staged.clone()],
                },
                "[INFO] raft: updating configuration: command=AddStaging server-id=n2 server-addr=127.0.0.1:9001 \
                 servers=\"[{Suffrage:Voter ID:n1 Address:127.0.0.1:9000} {Suffrage:Voter ID:n2 \
                 Address:127.0.0.1:9001}]\"",
            ),
            (
                MemberEvent::UpdatingConfiguration {
                    change: MembershipChange::AddLearner(n2.id),
                    server: peer(2, true),
                    servers: vec![peer(1, false), peer(2, true)],
                },
                "[INFO] raft: updating configuration: command=AddNonvoter server-id=n2 server-addr=127.0.0.1:9001 \
                 servers=\"[{Suffrage:Voter ID:n1 Address:127.0.0.1:9000} {Suffrage:Nonvoter ID:n2 \
                 Address:127.0.0.1:9001}]\"",
            ),
            (
                MemberEvent::AddedPeer { peer: n2.clone() },
                "[INFO] raft: added peer, starting replication: peer=n2",
            ),
            (
                MemberEvent::Consensus(Observation::AppendRejected { peer: staged, next: LogIndex(3) }),
                "[WARN] raft: appendEntries rejected, sending older logs: peer=\"{Voter n2 127.0.0.1:9001}\" next=3",
            ),
            (
                MemberEvent::Consensus(Observation::Pipelining { peer: n2 }),
                "[INFO] raft: pipelining replication: peer=\"{Voter n2 127.0.0.1:9001}\"",
            ),
            (
                MemberEvent::Consensus(Observation::PreviousMissing {
                    previous: LogIndex(3),
                    last: LogIndex(2),
                }),
                "[WARN] raft: failed to get previous log: previous-index=3 last-index=2 error=\"log not found\"",
            ),
        ] {
            assert_eq!(rendered(&event), expected);
        }
    }

    /// A sink that records its lines.
    #[derive(Default)]
    struct RecordingSink(std::sync::Mutex<Vec<String>>);

    impl ConsoleSink for RecordingSink {
        fn out(&self, line: &str) {
            self.0.lock().expect("the lock is not poisoned").push(line.to_owned());
        }

        fn log(&self, line: &str) {
            self.out(line);
        }
    }

    #[test]
    fn merged_node_does_not_repeat_its_startup_lines() {
        let (observer, events) = quorate_member::observer(16);
        let initial = |servers| MemberEvent::InitialConfiguration { index: LogIndex(0), servers };
        for event in [
            initial(vec![]),
            MemberEvent::Consensus(Observation::Follower { leader: None }),
            MemberEvent::Consensus(Observation::Leader { term: Term(2) }),
            initial(vec![peer(1, false)]),
            MemberEvent::Consensus(Observation::Follower { leader: None }),
            MemberEvent::Consensus(Observation::PreviousMissing { previous: LogIndex(3), last: LogIndex(0) }),
            MemberEvent::Consensus(Observation::Follower { leader: Some(peer(1, false)) }),
            MemberEvent::Consensus(Observation::Follower { leader: None }),
        ] {
            observer.notify(event);
        }
        drop(observer);
        let sink = Arc::new(RecordingSink::default());
        BalsaConsole::new(sink.clone(), "127.0.0.1:9001".to_owned()).print_events(&events);
        let lines = sink.0.lock().expect("the lock is not poisoned").clone();
        let starts: Vec<&str> =
            lines.iter().filter_map(|line| line.split("raft: ").nth(1)?.split([':', '=']).next()).collect();
        assert_eq!(
            starts,
            [
                "initial configuration",
                "entering follower state",
                "entering leader state",
                "failed to get previous log",
                "entering follower state",
                "entering follower state"
            ]
        );
    }

    #[test]
    fn node_name_cannot_inject_a_line_or_a_field() {
        let forged = PeerInfo { name: "n2\nfrom=n9 tally=5".to_owned(), ..peer(2, true) };
        let line = rendered(&MemberEvent::Consensus(Observation::VoteGranted {
            from: forged.clone(),
            term: Term(2),
            tally: 1,
        }));
        assert_eq!(line, "[DEBUG] raft: vote granted: from=\"n2\\nfrom=n9 tally=5\" term=2 tally=1");
        assert!(!rendered(&MemberEvent::Consensus(Observation::Pipelining { peer: forged })).contains('\n'));
        assert_eq!(strip_control_chars("a\r\nb"), "a\u{fffd}\u{fffd}b");
    }

    #[test]
    fn timestamps_are_formatted_with_milliseconds() {
        let timestamp = |seconds: i64, millis: i64| {
            format_timestamp(
                Timestamp::from_millisecond(seconds * 1000 + millis).expect("the timestamp is in range"),
            )
        };
        assert_eq!(timestamp(0, 0), "1970-01-01T00:00:00.000+0000");
        assert_eq!(timestamp(1_612_249_288, 7), "2021-02-02T07:01:28.007+0000");
        assert_eq!(timestamp(951_782_400, 0), "2000-02-29T00:00:00.000+0000");
        assert_eq!(timestamp(4_107_542_399, 999), "2100-02-28T23:59:59.999+0000");
    }
}
