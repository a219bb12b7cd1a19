//! A connection's socket: what comes is read and answered in turns.
//!
//! A turn reads what is there, runs the calls that can go on, and writes once. Invariants: a turn is bounded, so that a client
//! that never stops sending shares its thread with the others; a client that does not take what it is owed is not read; a
//! connection at rest holds next to no buffer.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

use super::session::{OUT_BYTES_MAX, Session};
use crate::listener::ListenConfig;
use crate::listener::connection::Service;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// What one read may bring.
const READ_BYTES: usize = 32 << 10;
/// What one turn may read.
const TURN_BYTES: usize = 128 << 10;
/// Rounds of reading, running and writing in one turn.
const ROUNDS_MAX: usize = 8;
/// Bytes that wait for the socket; beyond, the client is not read. More than answers put there by themselves.
const OWED_BYTES_MAX: usize = 4 * OUT_BYTES_MAX;
/// How long a client that was told why it is cut off may go on sending, so that it can read it.
const LINGER: Duration = Duration::from_secs(1);

thread_local! {
    /// Empty buffers, for the connection whose turn it is.
    static SPARE_INPUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    static SPARE_OUT: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Why a connection ended before its time.
#[derive(Debug, thiserror::Error)]
pub(in super::super) enum Ended {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the client broke the protocol: {0}")]
    Fault(&'static str),
    #[error("the client gave no sign of life")]
    Silent,
}

struct Connection<S> {
    stream: S,
    session: Session,
    /// What came and is not a whole frame.
    input: Vec<u8>,
    /// So much of what goes to the client was written.
    written: usize,
    flush_wanted: bool,
    heard: bool,
}

/// Serves a connection whose first bytes are HTTP/2's, until either side ends it.
pub(in super::super) async fn serve<S>(
    mut stream: S,
    service: Service,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), Ended>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let mut preface = [0; PREFACE.len()];
    stream.read_exact(&mut preface).await?;
    debug_assert_eq!(preface, PREFACE, "by which it is known what the connection speaks");
    let ListenConfig { keepalive_interval, keepalive_timeout, .. } = *service.config;
    let session = Session::new(service);
    let mut connection =
        Connection { stream, session, input: Vec::new(), written: 0, flush_wanted: false, heard: false };
    let mut stop = pin!(async { stopping.wait_for(|stopping| *stopping).await.is_ok() });
    let mut timer = pin!(tokio::time::sleep(keepalive_interval));
    let mut leaving = false;
    loop {
        tokio::select! {
            biased;
            ended = poll_fn(|context| connection.poll(context)) => {
                if let Err(Ended::Fault(_)) = ended {
                    connection.linger().await;
                }
                return ended;
            }
            _ = &mut stop, if !leaving => {
                leaving = true;
                connection.session.leave();
            }
            () = &mut timer => {
                let next = if std::mem::take(&mut connection.heard) {
                    connection.session.heard();
                    keepalive_interval
                } else if connection.session.ask_alive() {
                    keepalive_timeout
                } else {
                    return Err(Ended::Silent);
                };
                timer.as_mut().reset(tokio::time::Instant::now() + next);
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// One turn. Ready: the connection is over.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Ended>> {
        for _ in 0..ROUNDS_MAX {
            let read = match self.read(context) {
                Ok(read) => read,
                Err(Ended::Fault(why)) => {
                    // As far as the socket takes it at once.
                    let _ = self.poll_flush(context)?;
                    return Poll::Ready(Err(Ended::Fault(why)));
                }
                Err(error) => return Poll::Ready(Err(error)),
            };
            if self.session.out.capacity() == 0 {
                self.session.out = SPARE_OUT.take();
            }
            self.session.run();
            let written = self.poll_flush(context)?.is_ready();
            if read == Read::End || (written && self.session.has_left()) {
                return Poll::Ready(Ok(()));
            }
            let goes_on = match read {
                Read::More => true,
                Read::Owed => written,
                Read::All | Read::End => written && self.session.has_more(),
            };
            if !goes_on && self.session.rest(context.waker()) {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn read(&mut self, context: &mut Context<'_>) -> Result<Read, Ended> {
        let mut turn_bytes = 0;
        while self.session.out.len() - self.written < OWED_BYTES_MAX {
            if turn_bytes >= TURN_BYTES {
                return Ok(Read::More);
            }
            if self.input.capacity() == 0 {
                self.input = SPARE_INPUT.take();
            }
            self.input.reserve(READ_BYTES);
            let Poll::Ready(read) = pin!(self.stream.read_buf(&mut self.input)).poll(context) else {
                self.rest_input();
                return Ok(Read::All);
            };
            let read = read?;
            if read == 0 {
                return Ok(Read::End);
            }
            self.heard = true;
            turn_bytes += read;
            match self.session.receive(&self.input) {
                Ok(taken) => drop(self.input.drain(..taken)),
                Err((reason, why)) => {
                    self.session.fail(reason, why);
                    return Err(Ended::Fault(why));
                }
            }
        }
        Ok(Read::Owed)
    }

    /// Keeps no more than the part of a frame that is there.
    fn rest_input(&mut self) {
        if self.input.is_empty() {
            SPARE_INPUT.set(std::mem::take(&mut self.input));
        } else {
            self.input.shrink_to_fit();
        }
    }

    /// Writes what goes to the client. Pending: the socket takes no more now.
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
            self.flush_wanted = true;
        }
        self.written = 0;
        out.clear();
        SPARE_OUT.set(std::mem::take(out));
        if self.flush_wanted {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.flush_wanted = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Lets the client read why it is cut off: closing on bytes that were not read would reset the connection.
    async fn linger(&mut self) {
        let last = async {
            poll_fn(|context| self.poll_flush(context)).await?;
            self.stream.shutdown().await?;
            let mut sent = vec![0; 1024];
            while self.stream.read(&mut sent).await? > 0 {}
            Ok::<(), io::Error>(())
        };
        let _ = tokio::time::timeout(LINGER, last).await;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Read {
    /// What was there.
    All,
    /// There may be more.
    More,
    /// The client has to take first what it is owed.
    Owed,
    /// The client sends no more.
    End,
}
