//! A TCP proxy that delays traffic in both directions and preserves its order.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Context as _;

/// A proxy with an adjustable delay. It listens until the program exits, and its per-connection threads exit
/// when their connection closes.
#[derive(Debug)]
pub struct DelayProxy {
    /// The `host:port` on which the proxy listens.
    pub addr: String,
    delay_millis: Arc<AtomicU64>,
}

impl DelayProxy {
    /// Starts a proxy to `target_addr`, initially without a delay.
    pub fn start(target_addr: &str) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").context("cannot bind a port for the delay proxy")?;
        let addr = listener.local_addr()?.to_string();
        let delay_millis = Arc::new(AtomicU64::new(0));
        let (target_addr, shared_delay) = (target_addr.to_owned(), Arc::clone(&delay_millis));
        std::thread::spawn(move || {
            for inbound in listener.incoming().map_while(Result::ok) {
                // If the target refuses the connection, close the inbound connection too.
                let Ok(outbound) = TcpStream::connect(&target_addr) else { continue };
                let _ = spawn_forwarders(&inbound, &outbound, &shared_delay);
            }
        });
        Ok(Self { addr, delay_millis })
    }

    /// Sets the delay for all subsequent traffic.
    pub fn set_delay(&self, delay: Duration) {
        self.delay_millis.store(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}

fn spawn_forwarders(
    inbound: &TcpStream,
    outbound: &TcpStream,
    delay: &Arc<AtomicU64>,
) -> std::io::Result<()> {
    for (from, to) in [(inbound, outbound), (outbound, inbound)] {
        from.set_nodelay(true)?;
        let (from, to, delay) = (from.try_clone()?, to.try_clone()?, Arc::clone(delay));
        let (sender, receiver) = channel();
        std::thread::spawn(move || read_and_schedule(from, &sender, &delay));
        std::thread::spawn(move || write_when_due(to, &receiver));
    }
    Ok(())
}

fn read_and_schedule(mut from: TcpStream, sender: &Sender<(Instant, Vec<u8>)>, delay: &AtomicU64) {
    let mut bytes = vec![0; 64 * 1024];
    while let Ok(len @ 1..) = from.read(&mut bytes) {
        let due = Instant::now() + Duration::from_millis(delay.load(Ordering::Relaxed));
        if sender.send((due, bytes[..len].to_vec())).is_err() {
            return;
        }
    }
}

fn write_when_due(mut to: TcpStream, receiver: &Receiver<(Instant, Vec<u8>)>) {
    for (due, bytes) in receiver {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(std::net::Shutdown::Both);
}
