//! The outgoing frames for one peer and one priority.
//!
//! The sending thread writes a frame directly to the socket if the socket accepts it immediately, because
//! waking the peer thread would cost more than the write. All other frames go into a bounded queue, from
//! which the peer thread writes them.
//!
//! Invariants:
//!
//! - Frames are written complete and in the order in which they were sent. While any frame is queued or being
//!   written by the peer thread, later frames are queued behind it.
//! - The remainder of a partially written frame is written first, on the same connection or not at all.

use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes};
use quorate_tls::MaybeTlsStream;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;

use super::link::write;
use crate::locks::locked;
use crate::socket::Socket;

/// The maximum number of queued frames per peer and priority.
const FRAMES_QUEUED_MAX: usize = 4096;
/// The maximum number of frames that are combined into one write.
const FRAMES_PER_WRITE_MAX: usize = 256;
/// The size above which a frame is left to the peer thread, because copying it to the socket would delay the
/// sender.
const DIRECT_BYTES_MAX: usize = 32 * 1024;

/// The state that the sending threads and the peer thread share.
#[derive(Debug, Default)]
struct QueueState {
    /// The connection, if it does not use TLS. A TLS stream cannot be shared.
    stream: Option<Arc<Socket>>,
    /// The number of frames that are queued or being written by the peer thread.
    pending_frames: usize,
}

type SharedQueueState = Arc<Mutex<QueueState>>;

/// The sending half of an outgoing queue.
#[derive(Debug)]
pub(super) struct FrameSender {
    state: SharedQueueState,
    queue: mpsc::Sender<Bytes>,
}

/// The peer thread's half of an outgoing queue.
#[derive(Debug)]
pub(super) struct FrameReceiver {
    state: SharedQueueState,
    frames: mpsc::Receiver<Bytes>,
}

/// Creates both halves of an outgoing queue.
pub(super) fn outgoing() -> (FrameSender, FrameReceiver) {
    let state = SharedQueueState::default();
    let (queue, frames) = mpsc::channel(FRAMES_QUEUED_MAX);
    (FrameSender { state: state.clone(), queue }, FrameReceiver { state, frames })
}

impl FrameSender {
    /// Sends or queues a frame. Returns false if the queue is full.
    pub(super) fn send(&self, mut frame: Bytes) -> bool {
        let mut state = locked(&self.state);
        if state.pending_frames == 0
            && frame.len() <= DIRECT_BYTES_MAX
            && let Some(stream) = &state.stream
            // Ignore errors here. The peer thread detects them.
            && let Ok(written) = stream.try_write(&frame)
        {
            frame.advance(written);
            if frame.is_empty() {
                return true;
            }
        }
        let fits = self.queue.try_send(frame).is_ok();
        state.pending_frames += usize::from(fits);
        fits
    }
}

impl FrameReceiver {
    /// Returns whether the peer has been removed.
    pub(super) fn is_closed(&self) -> bool {
        self.frames.is_closed()
    }

    /// Drops the queued frames, which were meant for a connection that has been lost.
    pub(super) fn clear(&mut self) {
        while self.frames.try_recv().is_ok() {
            locked(&self.state).pending_frames -= 1;
        }
    }

    /// Writes frames until the connection breaks (`Some`) or the peer is removed (`None`).
    pub(super) async fn pump(&mut self, stream: MaybeTlsStream<Socket>) -> Option<()> {
        match stream {
            MaybeTlsStream::Plain(stream) => {
                let stream = Arc::new(stream);
                locked(&self.state).stream = Some(stream.clone());
                let result = self.pump_plain(&stream).await;
                locked(&self.state).stream = None;
                result
            }
            MaybeTlsStream::Tls(_) => self.pump_tls(stream).await,
        }
    }

    async fn pump_plain(&mut self, stream: &Socket) -> Option<()> {
        let mut batch = Vec::with_capacity(FRAMES_PER_WRITE_MAX);
        loop {
            let count = tokio::select! {
                count = self.frames.recv_many(&mut batch, FRAMES_PER_WRITE_MAX) => count,
                () = wait_for_close(stream) => return Some(()),
            };
            if count == 0 {
                return None;
            }
            let written = write_all(stream, &concat_frames(&mut batch)).await;
            locked(&self.state).pending_frames -= count;
            if written.is_err() {
                return Some(());
            }
        }
    }

    async fn pump_tls(&mut self, mut stream: MaybeTlsStream<Socket>) -> Option<()> {
        let mut batch = Vec::with_capacity(FRAMES_PER_WRITE_MAX);
        let mut probe = [0u8; 1];
        loop {
            let count = tokio::select! {
                count = self.frames.recv_many(&mut batch, FRAMES_PER_WRITE_MAX) => count,
                // The peer never sends on this connection, so any read result means that it has closed.
                _ = stream.read(&mut probe) => return Some(()),
            };
            if count == 0 {
                return None;
            }
            let written = write(&mut stream, &concat_frames(&mut batch)).await;
            locked(&self.state).pending_frames -= count;
            if written.is_err() {
                return Some(());
            }
        }
    }
}

/// Drains `frames` and concatenates them into one buffer.
fn concat_frames(frames: &mut Vec<Bytes>) -> Bytes {
    let buffer = match &frames[..] {
        [frame] => frame.clone(),
        many => many.concat().into(),
    };
    frames.clear();
    buffer
}

/// Waits until the connection closes. The peer never sends on it, so any read result means that it has
/// closed.
async fn wait_for_close(stream: &Socket) {
    loop {
        let read = match stream.readable().await {
            Ok(()) => stream.try_read(&mut [0u8; 1]),
            Err(error) => Err(error),
        };
        if !matches!(&read, Err(error) if error.kind() == std::io::ErrorKind::WouldBlock) {
            return;
        }
    }
}

async fn write_all(stream: &Socket, mut bytes: &[u8]) -> std::io::Result<()> {
    while !bytes.is_empty() {
        stream.writable().await?;
        match stream.try_write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use tokio::net::TcpSocket;

    use super::*;

    /// Returns frames of many sizes, some above the direct write limit. Each is filled with its number.
    fn frames() -> Vec<Bytes> {
        let size = |number: usize| 1 + (number * 7919) % (DIRECT_BYTES_MAX * 5 / 4);
        (0..600).map(|number| vec![number as u8; size(number)].into()).collect()
    }

    #[test]
    fn frames_arrive_complete_and_in_order_when_socket_repeatedly_fills() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("the runtime starts");
        // Use small socket buffers. By default the kernel would buffer everything that the receiver has not
        // read.
        let small_socket = || {
            let socket = TcpSocket::new_v4().expect("the socket is created");
            socket
                .set_send_buffer_size(16 << 10)
                .and(socket.set_recv_buffer_size(16 << 10))
                .expect("the buffer sizes can be set");
            socket
        };
        let listener = {
            let _runtime_guard = runtime.enter();
            let socket = small_socket();
            socket.bind(([127, 0, 0, 1], 0).into()).expect("the port is bound");
            socket.listen(1).and_then(tokio::net::TcpListener::into_std).expect("the socket listens")
        };
        listener.set_nonblocking(false).expect("the listener can be made blocking");
        let address = listener.local_addr().expect("the listener has an address");
        let (outgoing, mut queued) = outgoing();
        assert!(outgoing.send(Bytes::from_static(b"before there is a connection")));
        let state = queued.state.clone();
        let peer_thread = std::thread::spawn(move || {
            runtime.block_on(async {
                let stream = small_socket().connect(address).await.expect("the connection succeeds");
                queued.pump(MaybeTlsStream::Plain(Socket::Tcp(stream))).await
            })
        });
        let (mut receiver, _) = listener.accept().expect("the connection is accepted");
        while locked(&state).stream.is_none() || locked(&state).pending_frames > 0 {
            std::thread::yield_now();
        }
        let mut sent = b"before there is a connection".to_vec();
        let mut received = Vec::new();
        let mut direct = 0;
        for (number, frame) in frames().into_iter().enumerate() {
            sent.extend_from_slice(&frame);
            direct += usize::from(locked(&state).pending_frames == 0);
            assert!(outgoing.send(frame), "the queue rejected frame {number}");
            // Let the receiver catch up occasionally, so that frames are written directly again.
            if number % 50 == 49 {
                let missing = sent.len() - received.len();
                let mut part = vec![0; missing];
                receiver.read_exact(&mut part).expect("all sent bytes arrive");
                received.extend_from_slice(&part);
                while locked(&state).pending_frames > 0 {
                    std::thread::yield_now();
                }
            }
        }
        drop(outgoing);
        receiver.read_to_end(&mut received).expect("the remaining bytes arrive");
        assert!(received == sent, "the received bytes differ from the sent bytes");
        assert!((1..600).contains(&direct), "{direct} frames were sent while the queue was empty");
        assert_eq!(peer_thread.join().expect("the peer thread does not panic"), None);
        assert_eq!(locked(&state).pending_frames, 0);
    }
}
