//! Drives a connection's socket in iterations.
//!
//! An iteration reads the available input, runs the calls that can make progress, and writes once.
//!
//! Invariants:
//!
//! - The work per poll is bounded, so a client that never stops sending shares its thread with the others.
//! - A client that does not read its pending output is not read from.
//! - An idle connection holds almost no buffer memory.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

use super::session::{Http2Session, OUT_BYTES_MAX};
use crate::listener::ListenConfig;
use crate::listener::connection::RequestRouter;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The buffer space reserved for one read.
const READ_BYTES: usize = 32 << 10;
/// The maximum number of bytes read in one iteration.
const ITERATION_READ_BYTES_MAX: usize = 128 << 10;
/// The maximum number of read, run and write iterations in one poll.
const ITERATIONS_MAX: usize = 8;
/// The amount of unwritten output at which reading stops. It is larger than what responses alone can buffer.
const PENDING_OUTPUT_BYTES_MAX: usize = 4 * OUT_BYTES_MAX;
/// How long input is drained after a connection error, so that the client can read the error.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    /// Empty buffers, lent to the connection that is currently being polled.
    static SPARE_INPUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    static SPARE_OUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The reason why a connection ended abnormally.
#[derive(Debug, thiserror::Error)]
pub(in super::super) enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("HTTP/2 protocol error: {0}")]
    Protocol(&'static str),
    #[error("the client did not respond to a keep-alive ping")]
    KeepAliveTimeout,
}

/// A session together with its socket and I/O buffers.
struct Http2Connection<S> {
    stream: S,
    session: Http2Session,
    /// Received bytes that do not form a complete frame yet.
    input: Vec<u8>,
    /// The number of bytes of the session's output that have been written.
    written: usize,
    needs_flush: bool,
    received_data: bool,
}

/// Serves a connection that starts with the HTTP/2 preface, until either side closes it.
pub(in super::super) async fn serve<S>(
    mut stream: S,
    service: RequestRouter,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), ConnectionError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    debug_assert_eq!(preface, PREFACE, "protocol detection has already seen the preface");
    let ListenConfig { keepalive_interval, keepalive_timeout, .. } = *service.config;
    let session = Http2Session::new(service);
    let mut connection = Http2Connection {
        stream,
        session,
        input: Vec::new(),
        written: 0,
        needs_flush: false,
        received_data: false,
    };
    let mut stop = pin!(async { stopping.wait_for(|stopping| *stopping).await.is_ok() });
    let mut timer = pin!(tokio::time::sleep(keepalive_interval));
    let mut is_closing = false;
    loop {
        tokio::select! {
            biased;
            result = poll_fn(|context| connection.poll(context)) => {
                if let Err(ConnectionError::Protocol(_)) = result {
                    connection.linger().await;
                }
                return result;
            }
            _ = &mut stop, if !is_closing => {
                is_closing = true;
                connection.session.start_shutdown();
            }
            () = &mut timer => {
                let next = if std::mem::take(&mut connection.received_data) {
                    connection.session.record_activity();
                    keepalive_interval
                } else if connection.session.send_keepalive_ping() {
                    keepalive_timeout
                } else {
                    return Err(ConnectionError::KeepAliveTimeout);
                };
                timer.as_mut().reset(tokio::time::Instant::now() + next);
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Http2Connection<S> {
    /// Runs a bounded number of iterations. Returns `Ready` when the connection has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), ConnectionError>> {
        for _ in 0..ITERATIONS_MAX {
            let read = match self.read(context) {
                Ok(read) => read,
                Err(ConnectionError::Protocol(message)) => {
                    // Write as much of the error as the socket accepts immediately.
                    let _ = self.poll_flush(context)?;
                    return Poll::Ready(Err(ConnectionError::Protocol(message)));
                }
                Err(error) => return Poll::Ready(Err(error)),
            };
            if self.session.out.capacity() == 0 {
                self.session.out = SPARE_OUT.take();
            }
            self.session.run();
            let written = self.poll_flush(context)?.is_ready();
            if read == ReadState::Eof || (written && self.session.is_shutdown_complete()) {
                return Poll::Ready(Ok(()));
            }
            let has_work = match read {
                ReadState::More => true,
                ReadState::Backpressured => written,
                ReadState::Drained | ReadState::Eof => written && self.session.has_more(),
            };
            if !has_work && self.session.park(context.waker()) {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn read(&mut self, context: &mut Context<'_>) -> Result<ReadState, ConnectionError> {
        let mut bytes_read = 0;
        while self.session.out.len() - self.written < PENDING_OUTPUT_BYTES_MAX {
            if bytes_read >= ITERATION_READ_BYTES_MAX {
                return Ok(ReadState::More);
            }
            if self.input.capacity() == 0 {
                self.input = SPARE_INPUT.take();
            }
            self.input.reserve(READ_BYTES);
            let Poll::Ready(read) = pin!(self.stream.read_buf(&mut self.input)).poll(context) else {
                self.shrink_input();
                return Ok(ReadState::Drained);
            };
            let read = read?;
            if read == 0 {
                return Ok(ReadState::Eof);
            }
            self.received_data = true;
            bytes_read += read;
            match self.session.receive(&self.input) {
                Ok(consumed) => drop(self.input.drain(..consumed)),
                Err((reason, message)) => {
                    self.session.fail(reason, message);
                    return Err(ConnectionError::Protocol(message));
                }
            }
        }
        Ok(ReadState::Backpressured)
    }

    /// Shrinks the input buffer to the partial frame that it contains.
    fn shrink_input(&mut self) {
        if self.input.is_empty() {
            SPARE_INPUT.set(std::mem::take(&mut self.input));
        } else {
            self.input.shrink_to_fit();
        }
    }

    /// Writes the pending output. Returns `Pending` if the socket accepts no more.
    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let out = &mut self.session.out;
        while self.written < out.len() {
            match Pin::new(&mut self.stream).poll_write(context, &out[self.written..])? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(written) => self.written += written,
                Poll::Pending => {
                    if 2 * self.written >= out.len() {
                        out.drain(..std::mem::take(&mut self.written));
                    }
                    return Poll::Pending;
                }
            }
            self.needs_flush = true;
        }
        self.written = 0;
        out.clear();
        SPARE_OUT.set(std::mem::take(out));
        if self.needs_flush {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Lets the client read the connection error. Closing a socket with unread input would reset the
    /// connection.
    async fn linger(&mut self) {
        let drain = async {
            poll_fn(|context| self.poll_flush(context)).await?;
            self.stream.shutdown().await?;
            let mut discarded = vec![0; 1024];
            while self.stream.read(&mut discarded).await? > 0 {}
            Ok::<(), io::Error>(())
        };
        let _ = tokio::time::timeout(LINGER_TIMEOUT, drain).await;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadState {
    /// All available input was read.
    Drained,
    /// The read limit was reached, and more input may be available.
    More,
    /// Reading is paused until the client has read its pending output.
    Backpressured,
    /// The client has closed its side.
    Eof,
}
