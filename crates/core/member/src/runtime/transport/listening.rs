//! The peer port: validates inbound connections and receives the frames that peers send on them.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_replica::frame::{Frame, Hello, PROTOCOL_VERSION};
use quorate_replica::peering::PeerToken;
use quorate_replica::peering::handshake::{self, HandshakeRejection};
use quorate_replica::pipeline::LogInput;
use quorate_tls::{AddressError, MaybeTlsStream, TlsAcceptor};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::Semaphore;

use super::dialling::REDIAL_PAUSE_MAX;
use super::link::{
    HANDSHAKE_TIMEOUT, LinkError, read_first_frame, read_frame, with_handshake_timeout, write,
};
use super::{TransportState, requests};
use crate::config::PeerTls;
use crate::locks::locked;
use crate::runtime::peer_http::{self, HttpConnection};
use crate::socket::{ListenAddress, RemoteAddress, Socket, SocketFile, listen_on_unix};

/// The maximum number of concurrent inbound connections from authenticated members.
const AUTHENTICATED_CONNECTIONS_MAX: usize = 1024;
/// The pause before retrying a frame while the log loop's queue is full. Nothing is read from the connection
/// in the meantime.
const QUEUE_FULL_PAUSE: Duration = Duration::from_millis(1);

pub(super) async fn accept(state: Arc<TransportState>, peer_listener: PeerListener) {
    let PeerListener { listener, tls, .. } = peer_listener;
    let async_listener = match AsyncListener::new(listener) {
        Ok(async_listener) => async_listener,
        Err(error) => {
            state
                .log
                .inbox
                .force_push(LogInput::Failed { reason: format!("the peer listener failed: {error}") });
            return;
        }
    };
    let slots = Arc::new(Semaphore::new(AUTHENTICATED_CONNECTIONS_MAX));
    loop {
        match async_listener.accept().await {
            Ok((stream, from)) => {
                let (state, tls, slots) = (state.clone(), tls.clone(), slots.clone());
                tokio::spawn(async move {
                    let result = serve_connection(&state, stream, from, tls.as_deref(), &slots).await;
                    if let Err(error) = result {
                        log_connection_error(&state, from, &error);
                    }
                });
            }
            Err(error) => {
                // This usually means that the process is out of file descriptors. Peers will redial.
                if let Some(suppressed) = state.log_limiter.permit("accept") {
                    tracing::warn!(%error, suppressed, "cannot accept a peer connection");
                }
                tokio::time::sleep(REDIAL_PAUSE_MAX).await;
            }
        }
    }
}

fn log_connection_error(state: &TransportState, from: RemoteAddress, error: &LinkError) {
    // A plaintext caller is detected before the TLS handshake, so a close during that handshake is an
    // ordinary disconnect.
    if matches!(error, LinkError::Closed | LinkError::Tls(quorate_tls::HandshakeError::Closed)) {
        tracing::debug!(%from, "a peer closed its connection");
    } else if let Some(suppressed) = state.log_limiter.permit(&error.rate_limit_key()) {
        tracing::warn!(%from, %error, suppressed, "a peer connection failed");
    }
}

/// Performs the TLS handshake if the port requires it. If the caller's use of TLS does not match the port's,
/// both sides are told why. Unix sockets cannot be peeked, so a mismatch there closes the connection without
/// an explanation.
async fn negotiate_tls(
    stream: Socket,
    tls: Option<&TlsAcceptor>,
) -> Result<MaybeTlsStream<Socket>, LinkError> {
    let Socket::Tcp(tcp) = &stream else {
        return match tls {
            Some(tls) => Ok(tls.accept(stream, HANDSHAKE_TIMEOUT).await?.into()),
            None => Ok(MaybeTlsStream::Plain(stream)),
        };
    };
    tcp.set_nodelay(true)?;
    let mut first = [0; 1];
    let peeked = with_handshake_timeout(async { Ok(tcp.peek(&mut first).await?) }).await?;
    if peeked == 0 {
        return Err(LinkError::Closed);
    }
    let reject = |reason: &str| Err(LinkError::Rejected(reason.to_owned()));
    match tls {
        None if first[0] == quorate_tls::TLS_HANDSHAKE_BYTE => reject(
            "it uses TLS, but this member's peer port is plain text; use https:// with peer-cert-file on \
             this member, or http:// on the peer",
        ),
        None => Ok(MaybeTlsStream::Plain(stream)),
        Some(tls) if first[0] == quorate_tls::TLS_HANDSHAKE_BYTE => {
            Ok(tls.accept(stream, HANDSHAKE_TIMEOUT).await?.into())
        }
        Some(_) => {
            let reason =
                "this member's peer port has TLS; use a peer URL that starts with https://".to_owned();
            let mut plain = MaybeTlsStream::Plain(stream);
            let _ = with_handshake_timeout(async {
                // Read the request first, so that closing does not reset the connection before the response
                // has arrived.
                let mut buffer = BytesMut::new();
                if peer_http::detect_http(&mut plain, &mut buffer).await? {
                    return write(&mut plain, peer_http::TLS_REQUIRED_RESPONSE.as_bytes()).await;
                }
                read_first_frame(&mut plain, &mut buffer).await?;
                write(&mut plain, &Frame::Rejected { reason }.encode()).await
            })
            .await;
            reject("it uses plain text, but this member's peer port has TLS (https://)")
        }
    }
}

/// An inbound connection from a member that has been authenticated.
struct AuthenticatedConnection {
    stream: MaybeTlsStream<Socket>,
    /// The bytes that were read beyond the hello.
    buffer: BytesMut,
    hello: Hello,
    token: PeerToken,
}

async fn serve_connection(
    state: &Arc<TransportState>,
    stream: Socket,
    from: RemoteAddress,
    tls: Option<&TlsAcceptor>,
    slots: &Semaphore,
) -> Result<(), LinkError> {
    let mut pending_slot = state.unauthenticated.acquire(from.ip());
    let authenticated = tokio::select! {
        authenticated = authenticate(state, stream, from, tls) => authenticated?,
        () = pending_slot.evicted() => return Err(LinkError::Evicted),
    };
    let Some(AuthenticatedConnection { mut stream, mut buffer, hello, token }) = authenticated else {
        return Ok(());
    };
    drop(pending_slot);
    let Ok(_slot) = slots.try_acquire() else {
        return Err(LinkError::Rejected("too many peer connections are open".to_owned()));
    };
    let from = hello.member;
    state.on_peer_connected(from);
    let received = state.metrics.frames_from(from);
    loop {
        let frame = read_frame(&mut stream, &mut buffer).await.inspect_err(|error| {
            if !matches!(error, LinkError::Closed) {
                state.metrics.peer_receive_failed(from);
            }
        })?;
        received.count(frame.len());
        let mut input = LogInput::Frame { from, frame };
        while let Some(rejected_input) = submit_if_admitted(state, &hello, token, input)? {
            input = rejected_input;
            tokio::time::sleep(QUEUE_FULL_PAUSE).await;
        }
    }
}

/// Handles a connection from its first byte until the member is authenticated. Returns `None` if the
/// connection carried a one-off request, which has been served.
async fn authenticate(
    state: &Arc<TransportState>,
    stream: Socket,
    from: RemoteAddress,
    tls: Option<&TlsAcceptor>,
) -> Result<Option<AuthenticatedConnection>, LinkError> {
    let mut stream = negotiate_tls(stream, tls).await?;
    let mut buffer = BytesMut::new();
    if let (Some(tls), RemoteAddress::Tcp(addr)) = (tls, from)
        && let Err(error) = tls.check_address(&stream, addr.ip()).await
    {
        return Err(reject_address(stream, &error).await);
    }
    if let Some(http) = &state.http
        && with_handshake_timeout(peer_http::detect_http(&mut stream, &mut buffer)).await?
    {
        (http.0)(HttpConnection { stream, buffered: buffer.freeze(), from }).await;
        return Ok(None);
    }
    let hello =
        match Frame::decode(with_handshake_timeout(read_first_frame(&mut stream, &mut buffer)).await?)? {
            Frame::Hello(hello) => hello,
            Frame::JoinRequest(request) => {
                return requests::serve_request(state, stream, &request).await.map(|()| None);
            }
            _ => return Err(LinkError::Rejected("the connection did not start with a handshake".to_owned())),
        };
    if hello.cluster.0 == 0 && hello.version == PROTOCOL_VERSION {
        return requests::send_member_list(state, stream).await.map(|()| None);
    }
    let admitted = admit(state, &hello, &mut stream, &mut buffer).await;
    if let Err(error) = &admitted {
        let reason = match error {
            LinkError::Rejected(reason) => reason.clone(),
            LinkError::Handshake(rejection) => rejection.to_string(),
            other => other.to_string(),
        };
        let _ = with_handshake_timeout(write(&mut stream, &Frame::Rejected { reason }.encode())).await;
    }
    let token = admitted?;
    let response = Hello::new(state.identity, hello.priority, hello.member);
    with_handshake_timeout(write(&mut stream, &Frame::Hello(response).encode())).await?;
    Ok(Some(AuthenticatedConnection { stream, buffer, hello, token }))
}

/// Verifies that the caller is the member that it claims to be. Either its token is already known, or the
/// process at that member's address confirms the token.
async fn verify_identity(
    state: &TransportState,
    hello: &Hello,
    stream: &mut MaybeTlsStream<Socket>,
    buffer: &mut BytesMut,
) -> Result<PeerToken, LinkError> {
    let member = hello.member;
    let Frame::Token(token) = Frame::decode(with_handshake_timeout(read_first_frame(stream, buffer)).await?)?
    else {
        return Err(LinkError::Rejected(
            "the handshake is incomplete: a token must follow the hello".to_owned(),
        ));
    };
    if locked(&state.peer_tokens).is_verified(member, token) {
        return Ok(token);
    }
    let current_urls = || state.route_to(member).map(|peer| peer.peer_urls).unwrap_or_default();
    let urls = current_urls();
    let key = requests::call_back(state, member, &urls, token).await?;
    let mut tokens = locked(&state.peer_tokens);
    // A move after this check forgets the token again, because it needs the same lock to do that.
    if current_urls() != urls {
        return Err(HandshakeRejection::Superseded { member }.into());
    }
    tokens.mark_verified(member, token);
    drop(tokens);
    // The key of a process that has lost the member's directory must not replace that of the directory.
    if state.registry.known(member).is_none_or(|known| known == hello.incarnation) {
        locked(&state.directory_keys).record(member, key);
    }
    Ok(token)
}

async fn admit(
    state: &TransportState,
    hello: &Hello,
    stream: &mut MaybeTlsStream<Socket>,
    buffer: &mut BytesMut,
) -> Result<PeerToken, LinkError> {
    let (member, incarnation) = (hello.member, hello.incarnation);
    let validation = handshake::validate_incoming(
        state.identity,
        &locked(&state.members),
        &locked(&state.provisional_peers),
        hello,
    );
    match validation {
        Ok(()) => {
            let token = verify_identity(state, hello, stream, buffer).await?;
            record_incarnation(state, hello).map(|()| token)
        }
        Err(rejection @ HandshakeRejection::Wiped { .. }) => {
            // Only report a wiped member if its identity has been verified.
            let is_verified = verify_identity(state, hello, stream, buffer).await.is_ok();
            Err(if is_verified { report_rejection(state, rejection) } else { rejection.into() })
        }
        Err(rejection) => {
            if matches!(rejection, HandshakeRejection::Unknown { .. }) {
                state.log.inbox.force_push(LogInput::UnknownPeer { member, incarnation });
            }
            Err(rejection.into())
        }
    }
}

/// Rejects a peer whose certificate is not valid for its address, and tells it why.
async fn reject_address(mut stream: MaybeTlsStream<Socket>, error: &AddressError) -> LinkError {
    let reason = format!(
        "{error}; give it a certificate for its source address, or start this member with \
         --peer-skip-client-san-verification"
    );
    let frame = Frame::Rejected { reason: reason.clone() }.encode();
    // If the rejection cannot be sent, the peer only sees the connection close.
    let _ = with_handshake_timeout(async {
        read_first_frame(&mut stream, &mut BytesMut::new()).await?;
        write(&mut stream, &frame).await
    })
    .await;
    LinkError::Rejected(reason)
}

/// Converts a handshake rejection into an error. If the peer has lost its disk, it also notifies the log
/// loop.
pub(super) fn report_rejection(state: &TransportState, rejection: HandshakeRejection) -> LinkError {
    if let HandshakeRejection::Wiped { member } = rejection {
        state.log.inbox.force_push(LogInput::PeerWasWiped { member });
    }
    rejection.into()
}

/// Performs the final check of a peer's incarnation. The peer registry persists a first contact, and then the
/// log loop is notified.
pub(super) fn record_incarnation(state: &TransportState, hello: &Hello) -> Result<(), LinkError> {
    let (member, incarnation) = (hello.member, hello.incarnation);
    if !state.registry.admit(member, incarnation)? {
        return Err(report_rejection(state, HandshakeRejection::Wiped { member }));
    }
    state.log.inbox.force_push(LogInput::PeerSeen { member, incarnation });
    Ok(())
}

/// Queues `input` for the log loop, or returns it if the queue is full. Fails if the peer is no longer admitted.
fn submit_if_admitted(
    state: &TransportState,
    hello: &Hello,
    token: PeerToken,
    input: LogInput,
) -> Result<Option<LogInput>, HandshakeRejection> {
    check_still_member(state, hello)?;
    // Holding the lock ensures that no frame is queued after a move has revoked its token.
    let tokens = locked(&state.peer_tokens);
    if !tokens.is_verified(hello.member, token) {
        return Err(HandshakeRejection::Superseded { member: hello.member });
    }
    Ok(state.log.submit(input).err())
}

/// Fails if an admitted peer has since been removed, or has turned out to be a different incarnation.
fn check_still_member(state: &TransportState, hello: &Hello) -> Result<(), HandshakeRejection> {
    let members = locked(&state.members);
    if members.was_removed(hello.member) {
        return Err(HandshakeRejection::Removed { member: hello.member });
    }
    handshake::check_incarnation(&members, &locked(&state.provisional_peers), hello.member, hello.incarnation)
}

/// A bound peer listener.
pub struct PeerListener {
    listener: Listener,
    pub address: ListenAddress,
    tls: Option<Arc<TlsAcceptor>>,
}

enum Listener {
    Tcp(std::net::TcpListener),
    Unix(std::os::unix::net::UnixListener, Arc<SocketFile>),
}

impl PeerListener {
    fn new(address: &ListenAddress, tls: Option<Arc<TlsAcceptor>>) -> std::io::Result<Self> {
        let (listener, address) = match address {
            ListenAddress::Tcp(addr) => {
                let listener = std::net::TcpListener::bind(addr)?;
                listener.set_nonblocking(true)?;
                let addr = listener.local_addr()?;
                (Listener::Tcp(listener), ListenAddress::Tcp(addr))
            }
            ListenAddress::Unix(path) => {
                let (listener, file) = listen_on_unix(path)?;
                (Listener::Unix(listener, Arc::new(file)), address.clone())
            }
        };
        Ok(Self { listener, address, tls })
    }

    /// Duplicates the listener. The port stays open as long as either copy exists.
    pub fn try_clone(&self) -> std::io::Result<Self> {
        let listener = match &self.listener {
            Listener::Tcp(listener) => Listener::Tcp(listener.try_clone()?),
            Listener::Unix(listener, file) => Listener::Unix(listener.try_clone()?, file.clone()),
        };
        Ok(Self { listener, address: self.address.clone(), tls: self.tls.clone() })
    }

    /// Returns the URL of the listener.
    pub fn url(&self) -> String {
        let scheme = match (&self.address, self.tls.is_some()) {
            (ListenAddress::Tcp(_), false) => "http",
            (ListenAddress::Tcp(_), true) => "https",
            (ListenAddress::Unix(_), false) => "unix",
            (ListenAddress::Unix(_), true) => "unixs",
        };
        format!("{scheme}://{}", self.address)
    }
}

/// A peer listener that is registered with the Tokio runtime.
enum AsyncListener {
    Tcp(TcpListener),
    Unix(
        UnixListener,
        #[expect(
            dead_code,
            reason = "held so that the socket file is removed when the last listener is dropped"
        )]
        Arc<SocketFile>,
    ),
}

impl AsyncListener {
    fn new(listener: Listener) -> std::io::Result<Self> {
        Ok(match listener {
            Listener::Tcp(listener) => Self::Tcp(TcpListener::from_std(listener)?),
            Listener::Unix(listener, file) => Self::Unix(UnixListener::from_std(listener)?, file),
        })
    }

    async fn accept(&self) -> std::io::Result<(Socket, RemoteAddress)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((Socket::Tcp(stream), RemoteAddress::Tcp(from)))
            }
            Self::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                Ok((Socket::Unix(stream), RemoteAddress::Unix))
            }
        }
    }
}

/// Binds the peer listeners, with the TLS listeners last. Port 0 selects any free port.
pub fn bind(plain: &[ListenAddress], tls: &PeerTls) -> std::io::Result<Vec<PeerListener>> {
    let open = |address: &ListenAddress, tls: Option<Arc<TlsAcceptor>>| {
        PeerListener::new(address, tls).map_err(|error| {
            std::io::Error::new(error.kind(), format!("cannot listen for peers on {address}: {error}"))
        })
    };
    let mut listeners =
        plain.iter().map(|address| open(address, None)).collect::<std::io::Result<Vec<_>>>()?;
    for address in &tls.listen {
        let Some(acceptor) = &tls.acceptor else {
            let text = format!("listening for peers with TLS on {address} requires a certificate");
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, text));
        };
        listeners.push(open(address, Some(acceptor.clone()))?);
    }
    Ok(listeners)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_ids::MemberId;
    use quorate_replica::frame::Priority;

    #[test]
    fn hello_frame_does_not_look_like_tls() {
        let hello = Hello {
            version: PROTOCOL_VERSION,
            cluster: quorate_ids::ClusterId(u64::MAX),
            member: MemberId(1),
            incarnation: quorate_ids::Incarnation(2),
            priority: Priority::Bulk,
            to: MemberId(3),
        };
        assert_ne!(Frame::Hello(hello).encode()[0], quorate_tls::TLS_HANDSHAKE_BYTE);
    }
}
