//! Runs the clients of one thread, and records their results.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;

use super::schedule::Schedule;
use super::{LoadResult, MeasuredWindow, ThreadShare};
use crate::client::GrpcConnection;
use crate::latency::Latencies;
use crate::workload::{RequestSequence, Workload};

/// How long to wait for outstanding responses after the end of a run.
const GRACE: Duration = Duration::from_secs(10);
/// The maximum number of scheduled requests that no client has picked up yet.
const DUE_MAX: usize = 16 * 1024;
/// The pause after an error, so that a dead endpoint does not make a client spin.
const ERROR_PAUSE: Duration = Duration::from_millis(10);

/// Runs the clients of one thread to completion.
pub(super) async fn drive(
    share: &ThreadShare,
    connections: &[GrpcConnection],
    workload: &Workload,
    window: MeasuredWindow,
    budget: &Arc<AtomicU64>,
) -> LoadResult {
    let Some(rate) = share.requests_per_second else {
        // Wait for the window to open: earlier requests would not be counted, and a short run could finish
        // before it.
        tokio::time::sleep_until(window.first_request).await;
        return drive_clients(
            share,
            connections,
            workload,
            window,
            &RequestPacer::Budget(Arc::clone(budget)),
        )
        .await;
    };
    let schedule = Schedule::new(window.first_request, window.end, rate, share.phase);
    let (sender, receiver) = mpsc::channel(DUE_MAX);
    // Use a thread, because the runtime's timers have only millisecond resolution.
    std::thread::spawn(move || schedule.send_on_time(&sender));
    let due = RequestPacer::Due(Rc::new(Mutex::new(receiver)));
    let mut outcome = drive_clients(share, connections, workload, window, &due).await;
    // Count scheduled requests that no client ever started as unfinished.
    let started = outcome.latencies_count() + outcome.errors + outcome.unfinished;
    outcome.unfinished += schedule.due_in(window.start, window.end).saturating_sub(started);
    outcome
}

/// Determines when a client sends its next request.
#[derive(Clone, Debug)]
pub(super) enum RequestPacer {
    /// Closed loop: immediately, as long as the request budget lasts.
    Budget(Arc<AtomicU64>),
    /// Open loop: at its scheduled time.
    Due(Rc<Mutex<mpsc::Receiver<Instant>>>),
}

impl RequestPacer {
    /// Returns the instant from which the next request's latency is measured, or `None` when there are no
    /// more requests.
    async fn next(&self, end: Instant) -> Option<Instant> {
        match self {
            Self::Budget(budget) => {
                let remaining = budget
                    .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| remaining.checked_sub(1));
                Some(Instant::now()).filter(|&now| remaining.is_ok() && now < end)
            }
            Self::Due(due) => due.lock().await.recv().await,
        }
    }
}

pub(super) async fn drive_clients(
    share: &ThreadShare,
    connections: &[GrpcConnection],
    workload: &Workload,
    window: MeasuredWindow,
    pacer: &RequestPacer,
) -> LoadResult {
    let recorder = Rc::new(RefCell::new(Recorder::new(window)));
    let tasks: Vec<_> = share
        .clients
        .iter()
        .enumerate()
        .map(|(index, &number)| {
            let client = LoadClient {
                connection: connections[index % connections.len()].clone(),
                requests: workload.requests(number),
                recorder: Rc::clone(&recorder),
            };
            tokio::task::spawn_local(client.run(pacer.clone(), window.end))
        })
        .collect();
    let deadline = window.end + GRACE;
    for mut task in tasks {
        if tokio::time::timeout_at(deadline, &mut task).await.is_err() {
            task.abort();
        }
    }
    let recorder = recorder.borrow();
    recorder.outcome()
}

/// A client that has one request in flight at a time.
struct LoadClient {
    connection: GrpcConnection,
    requests: RequestSequence,
    recorder: Rc<RefCell<Recorder>>,
}

impl LoadClient {
    async fn run(mut self, pacer: RequestPacer, end: Instant) {
        while let Some(due) = pacer.next(end).await {
            let request = self.requests.next();
            self.recorder.borrow_mut().begin(due);
            let response = self.connection.unary(request.rpc, request.message.clone()).await;
            let now = Instant::now();
            let checked = match response {
                Ok(response) => request.check(&response),
                Err(error) => Err(error.to_string()),
            };
            let failed = checked.is_err();
            self.recorder.borrow_mut().end(request.kind, due, now, checked);
            if failed {
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// The results of one thread's clients.
struct Recorder {
    window: MeasuredWindow,
    latencies: Latencies,
    responses: u64,
    errors: u64,
    first_error: Option<String>,
    in_flight: u64,
    last_response: Instant,
}

impl Recorder {
    fn new(window: MeasuredWindow) -> Self {
        Self {
            window,
            latencies: Latencies::default(),
            responses: 0,
            errors: 0,
            first_error: None,
            in_flight: 0,
            last_response: window.start,
        }
    }

    fn begin(&mut self, due: Instant) {
        self.in_flight += u64::from(self.window.contains(due));
    }

    fn end(
        &mut self,
        kind: crate::workload::RequestKind,
        due: Instant,
        now: Instant,
        checked: Result<(), String>,
    ) {
        let measured = self.window.contains(due);
        self.in_flight -= u64::from(measured);
        match checked {
            Ok(()) => {
                self.responses += u64::from(self.window.contains(now));
                self.last_response = self.last_response.max(now);
                if measured {
                    self.latencies.record(kind, now.saturating_duration_since(due));
                }
            }
            Err(error) => {
                // Errors during the warm-up count too, because no error is acceptable at any time.
                self.errors += 1;
                self.first_error.get_or_insert(error);
            }
        }
    }

    fn outcome(&self) -> LoadResult {
        let end = self.window.fixed_end.unwrap_or(self.last_response);
        LoadResult {
            responses: self.responses,
            errors: self.errors,
            unfinished: self.in_flight,
            first_error: self.first_error.clone(),
            elapsed: end.saturating_duration_since(self.window.start),
            latencies: self.latencies.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;
    use http::{HeaderMap, HeaderValue, Response};
    use quorate_etcd3_wire::etcdserverpb::PutResponse;
    use tokio::task::LocalSet;

    use super::*;
    use crate::client::encode_frame;
    use crate::workload::{KeyOrder, Operation, RequestKind};

    /// Runs a server that responds to each put after `delay`, and not at all during `stall`.
    async fn serve(
        io: tokio::io::DuplexStream,
        delay: Duration,
        stall: (Instant, Instant),
        served: Rc<Cell<u64>>,
    ) {
        let mut connection = h2::server::handshake(io).await.expect("the handshake succeeds");
        while let Some(request) = connection.accept().await {
            let Ok((_, mut respond)) = request else { return };
            let served = Rc::clone(&served);
            tokio::task::spawn_local(async move {
                tokio::time::sleep(delay).await;
                if Instant::now() >= stall.0 {
                    tokio::time::sleep_until(stall.1).await;
                }
                served.set(served.get() + 1);
                let mut body = respond
                    .send_response(Response::new(()), false)
                    .expect("the response headers can be sent");
                body.send_data(encode_frame(&PutResponse::default()), false)
                    .expect("the response body can be sent");
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", HeaderValue::from_static("0"));
                body.send_trailers(trailers).expect("the trailers can be sent");
            });
        }
    }

    struct TestServer {
        connection: GrpcConnection,
        served: Rc<Cell<u64>>,
    }

    async fn test_server(delay: Duration, stall: (Instant, Instant)) -> TestServer {
        let (client_io, server_io) = tokio::io::duplex(1 << 16);
        let served = Rc::new(Cell::new(0));
        tokio::task::spawn_local(serve(server_io, delay, stall, Rc::clone(&served)));
        TestServer {
            connection: GrpcConnection::handshake(client_io, "127.0.0.1:1")
                .await
                .expect("the connection opens"),
            served,
        }
    }

    fn window(start: Instant, seconds: u64) -> MeasuredWindow {
        let end = start + Duration::from_secs(seconds);
        MeasuredWindow { first_request: start, start, end, fixed_end: Some(end) }
    }

    fn share(clients: u64) -> ThreadShare {
        ThreadShare {
            clients: (0..clients).collect(),
            endpoints: Vec::new(),
            requests_per_second: None,
            phase: 0.0,
        }
    }

    fn puts() -> Workload {
        Workload::new(Operation::Put, KeyOrder::Random, 10, 16, 1)
    }

    /// Runs `test` on virtual time.
    fn run(test: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("the runtime can be created");
        LocalSet::new().block_on(&runtime, test);
    }

    /// Sends scheduled times on virtual time, as the schedule's thread does on real time.
    fn due_every(interval: Duration, window: MeasuredWindow) -> RequestPacer {
        let (sender, receiver) = mpsc::channel(DUE_MAX);
        tokio::task::spawn_local(async move {
            let mut due = window.start;
            while due < window.end {
                tokio::time::sleep_until(due).await;
                if sender.send(due).await.is_err() {
                    return;
                }
                due += interval;
            }
        });
        RequestPacer::Due(Rc::new(Mutex::new(receiver)))
    }

    #[test]
    fn open_loop_charges_a_stall_to_all_requests_scheduled_during_it() {
        run(async {
            let start = Instant::now();
            // The server stalls for the third of ten seconds. There is only one client, so it cannot send
            // anything during the stall.
            let stall = (start + Duration::from_secs(2), start + Duration::from_secs(3));
            let test_server = test_server(Duration::from_millis(1), stall).await;
            let window = window(start, 10);
            let pacer = due_every(Duration::from_millis(10), window);
            let outcome = drive_clients(&share(1), &[test_server.connection], &puts(), window, &pacer).await;
            let writes =
                outcome.latencies.quantiles_of(RequestKind::Write).expect("write latencies were recorded");
            assert_eq!((writes.count, outcome.errors, outcome.unfinished), (1000, 0, 0));
            assert_eq!(test_server.served.get(), 1000);
            // 100 of the 1,000 requests were scheduled during the stall, so 10 percent were delayed, and 2
            // percent by at least 0.8 s.
            assert!(writes.p50_us < 3000.0, "{writes:?}");
            assert!(writes.p99_us > 800_000.0, "{writes:?}");
        });
    }

    #[test]
    fn closed_loop_counts_only_responses_within_the_window() {
        run(async {
            let start = Instant::now();
            let never = (start + Duration::from_secs(100), start + Duration::from_secs(101));
            let test_server = test_server(Duration::from_millis(10), never).await;
            let mut window = window(start, 2);
            window.start += Duration::from_secs(1);
            let pacer = RequestPacer::Budget(Arc::new(AtomicU64::new(u64::MAX)));
            let outcome = drive_clients(&share(4), &[test_server.connection], &puts(), window, &pacer).await;
            assert!((380..=400).contains(&outcome.responses), "{}", outcome.responses);
            assert!(test_server.served.get() > 2 * outcome.responses - 10, "the warm-up was served too");
            assert_eq!(outcome.elapsed, Duration::from_secs(1));
        });
    }

    #[test]
    fn requests_without_a_response_are_reported() {
        run(async {
            let start = Instant::now();
            let stall = (start + Duration::from_secs(1), start + Duration::from_secs(1000));
            let test_server = test_server(Duration::from_millis(10), stall).await;
            let window = window(start, 2);
            let pacer = RequestPacer::Budget(Arc::new(AtomicU64::new(u64::MAX)));
            let outcome = drive_clients(&share(3), &[test_server.connection], &puts(), window, &pacer).await;
            assert_eq!((outcome.unfinished, outcome.errors), (3, 0));
        });
    }

    #[test]
    fn request_budget_is_met_exactly() {
        run(async {
            let start = Instant::now();
            let never = (start + Duration::from_secs(100), start + Duration::from_secs(101));
            let test_server = test_server(Duration::from_millis(10), never).await;
            let mut window = window(start, 50);
            window.fixed_end = None;
            let pacer = RequestPacer::Budget(Arc::new(AtomicU64::new(25)));
            let outcome = drive_clients(&share(4), &[test_server.connection], &puts(), window, &pacer).await;
            assert_eq!((outcome.responses, test_server.served.get()), (25, 25));
            assert!(outcome.elapsed < Duration::from_secs(1), "{:?}", outcome.elapsed);
        });
    }

    #[test]
    fn rejection_is_an_error_with_the_server_message() {
        run(async {
            let (client_io, server_io) = tokio::io::duplex(1 << 16);
            tokio::task::spawn_local(async move {
                let mut connection = h2::server::handshake(server_io).await.expect("the handshake succeeds");
                while let Some(Ok((_, mut respond))) = connection.accept().await {
                    let mut response = Response::new(());
                    response.headers_mut().insert("grpc-status", HeaderValue::from_static("8"));
                    response
                        .headers_mut()
                        .insert("grpc-message", HeaderValue::from_static("too many requests"));
                    respond.send_response(response, true).expect("the response headers can be sent");
                }
            });
            let mut connection =
                GrpcConnection::handshake(client_io, "127.0.0.1:1").await.expect("the connection opens");
            let error = connection
                .unary(crate::client::Rpc::Put, Bytes::new())
                .await
                .expect_err("the request is rejected");
            assert!(error.to_string().contains("gRPC status 8: too many requests"), "{error}");
        });
    }
}
