//! The peer port: who may connect, and what arrives on connections that peers opened.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorate_ids::MemberId;
use quorate_replica::frame::{Frame, Hello, PROTOCOL_VERSION};
use quorate_replica::pipeline::LogInput;
use quorate_replica::roster::gate::{self, Shut};
use quorate_tls::{Acceptor, AddressError, Stream};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::Semaphore;

use super::dialling::REDIAL_PAUSE_MAX;
use super::link::{HANDSHAKE_TIMEOUT, LinkError, in_time, read_first, read_frame, write};
use super::{State, questions};
use crate::config::PeerTls;
use crate::locks::locked;
use crate::shell::peer_http::{self, HttpConnection};
use crate::socket::{Caller, Place, Socket, SocketFile, listen_on_unix};

/// Connections that members may have open to us at a time.
const PROVEN_MAX: usize = 1024;
/// How long a full log loop is waited for before a frame is taken from the wire again.
const FULL_PAUSE: Duration = Duration::from_millis(1);

pub(super) async fn accept(state: Arc<State>, bound: Bound) {
    let Bound { listener, tls, .. } = bound;
    let accepting = match Accepting::new(listener) {
        Ok(accepting) => accepting,
        Err(error) => {
            state.log.inbox.report(LogInput::Failed { reason: format!("the peer listener failed: {error}") });
            return;
        }
    };
    let proven = Arc::new(Semaphore::new(PROVEN_MAX));
    loop {
        match accepting.next().await {
            Ok((stream, from)) => {
                let (state, tls, proven) = (state.clone(), tls.clone(), proven.clone());
                tokio::spawn(async move {
                    let ended = incoming(&state, stream, from, tls.as_deref(), &proven).await;
                    if let Err(error) = ended {
                        tell_end(&state, from, &error);
                    }
                });
            }
            Err(error) => {
                // Out of file descriptors, mostly: peers dial again.
                if let Some(untold) = state.seldom.line("accept") {
                    tracing::warn!(%error, untold, "a peer connection was not accepted");
                }
                tokio::time::sleep(REDIAL_PAUSE_MAX).await;
            }
        }
    }
}

fn tell_end(state: &State, from: Caller, error: &LinkError) {
    // Who speaks plain text is found out before the handshake.
    if matches!(error, LinkError::Closed | LinkError::Tls(quorate_tls::HandshakeError::Closed)) {
        tracing::debug!(%from, "a peer closed its connection");
    } else if let Some(untold) = state.seldom.line(&error.cause()) {
        tracing::warn!(%from, %error, untold, "a peer connection ended");
    }
}

/// What a peer that connected speaks has to be what this port has; where it is not, both are told. Unix sockets, which can't be
/// looked into, end without a word then.
async fn accepted(stream: Socket, tls: Option<&Acceptor>) -> Result<Stream<Socket>, LinkError> {
    let Socket::Tcp(tcp) = &stream else {
        return match tls {
            Some(tls) => Ok(tls.accept(stream, HANDSHAKE_TIMEOUT).await?.into()),
            None => Ok(Stream::Plain(stream)),
        };
    };
    tcp.set_nodelay(true)?;
    let mut first = [0; 1];
    let seen = in_time(async { Ok(tcp.peek(&mut first).await?) }).await?;
    if seen == 0 {
        return Err(LinkError::Closed);
    }
    let refuse = |reason: &str| Err(LinkError::Refusing(reason.to_owned()));
    match tls {
        None if first[0] == quorate_tls::FIRST_BYTE => refuse(
            "it speaks TLS, and this member's peer port is plain text: use https:// with peer-cert-file here, or \
             http:// there",
        ),
        None => Ok(Stream::Plain(stream)),
        Some(tls) if first[0] == quorate_tls::FIRST_BYTE => {
            Ok(tls.accept(stream, HANDSHAKE_TIMEOUT).await?.into())
        }
        Some(_) => {
            let reason = "this member's peer port has TLS: its peer URL starts with https://".to_owned();
            let mut plain = Stream::Plain(stream);
            let _ = in_time(async {
                // Read, so that closing does not reset the connection before the answer has arrived.
                let mut buffer = BytesMut::new();
                if peer_http::is_spoken(&mut plain, &mut buffer).await? {
                    return write(&mut plain, peer_http::NEEDS_TLS.as_bytes()).await;
                }
                read_first(&mut plain, &mut buffer).await?;
                write(&mut plain, &Frame::Refused { reason }.encode()).await
            })
            .await;
            refuse("it speaks plain text, and this member's peer port has TLS (https://)")
        }
    }
}

/// A member that showed who it is.
struct Proven {
    stream: Stream<Socket>,
    /// What was read beyond its hello.
    buffer: BytesMut,
    hello: Hello,
}

async fn incoming(
    state: &State,
    stream: Socket,
    from: Caller,
    tls: Option<&Acceptor>,
    slots: &Semaphore,
) -> Result<(), LinkError> {
    let mut place = state.unproven.enter(from.ip());
    let proven = tokio::select! {
        proven = prove(state, stream, from, tls) => proven?,
        () = place.lost() => return Err(LinkError::Displaced),
    };
    let Some(Proven { mut stream, mut buffer, hello }) = proven else { return Ok(()) };
    drop(place);
    let Ok(_slot) = slots.try_acquire() else {
        return Err(LinkError::Refusing("members have too many connections open".to_owned()));
    };
    let from = hello.member;
    state.is_back(from);
    let received = state.metrics.frames_from(from);
    loop {
        let frame = read_frame(&mut stream, &mut buffer).await.inspect_err(|error| {
            if !matches!(error, LinkError::Closed) {
                state.metrics.peer_receive_failed(from);
            }
        })?;
        received.count(frame.len());
        is_shut(state, &hello)?;
        let mut input = LogInput::Frame { from, frame };
        while let Err(back) = state.log.feed(input) {
            input = back;
            tokio::time::sleep(FULL_PAUSE).await;
        }
    }
}

/// From the first byte on until it is certain which member it is. `None`: it had a question, which was answered.
async fn prove(
    state: &State,
    stream: Socket,
    from: Caller,
    tls: Option<&Acceptor>,
) -> Result<Option<Proven>, LinkError> {
    let mut stream = accepted(stream, tls).await?;
    let mut buffer = BytesMut::new();
    if let (Some(tls), Caller::At(addr)) = (tls, from)
        && let Err(error) = tls.check_address(&stream, addr.ip()).await
    {
        return Err(refuse_address(stream, &error).await);
    }
    if let Some(http) = &state.http
        && in_time(peer_http::is_spoken(&mut stream, &mut buffer)).await?
    {
        (http.0)(HttpConnection { stream, first: buffer.freeze(), from }).await;
        return Ok(None);
    }
    let hello = match Frame::decode(in_time(read_first(&mut stream, &mut buffer)).await?)? {
        Frame::Hello(hello) => hello,
        Frame::JoinQuestion(question) => {
            return questions::answer(state, stream, &question).await.map(|()| None);
        }
        _ => return Err(LinkError::Refusing("a connection that starts without a handshake".to_owned())),
    };
    if hello.cluster.0 == 0 && hello.version == PROTOCOL_VERSION {
        return questions::tell_members(state, stream).await.map(|()| None);
    }
    if let Err(error) = admit(state, &hello, &mut stream, &mut buffer).await {
        let reason = match &error {
            LinkError::Refusing(reason) => reason.clone(),
            LinkError::Shut(shut) => shut.to_string(),
            other => other.to_string(),
        };
        let _ = in_time(write(&mut stream, &Frame::Refused { reason }.encode())).await;
        return Err(error);
    }
    let answer = Hello::new(state.identity, hello.lane, hello.member);
    in_time(write(&mut stream, &Frame::Hello(answer).encode())).await?;
    Ok(Some(Proven { stream, buffer, hello }))
}

/// Whether it is the member that it says it is: it, or who is at its address, knows the pass that was shown.
async fn is_itself(
    state: &State,
    member: MemberId,
    stream: &mut Stream<Socket>,
    buffer: &mut BytesMut,
) -> Result<(), LinkError> {
    let Frame::Pass(pass) = Frame::decode(in_time(read_first(stream, buffer)).await?)? else {
        return Err(LinkError::Refusing(
            "the handshake is incomplete: a pass must follow the hello".to_owned(),
        ));
    };
    if locked(&state.passes).is_known(member, pass) {
        return Ok(());
    }
    questions::is_it_you(state, member, pass).await?;
    locked(&state.passes).learn(member, pass);
    Ok(())
}

async fn admit(
    state: &State,
    hello: &Hello,
    stream: &mut Stream<Socket>,
    buffer: &mut BytesMut,
) -> Result<(), LinkError> {
    let (member, incarnation) = (hello.member, hello.incarnation);
    let judged = gate::judge(state.identity, &locked(&state.members), &locked(&state.guests), hello);
    match judged {
        Ok(()) => {
            is_itself(state, member, stream, buffer).await?;
            meet(state, hello)
        }
        Err(shut @ Shut::Wiped { .. }) => {
            // Only its own word counts for that it lost its disk.
            let is_told = is_itself(state, member, stream, buffer).await.is_ok();
            Err(if is_told { refusing(state, shut) } else { shut.into() })
        }
        Err(shut) => {
            if matches!(shut, Shut::Unknown { .. }) {
                state.log.inbox.report(LogInput::Knocked { member, incarnation });
            }
            Err(shut.into())
        }
    }
}

/// Tells a peer whose certificate is for other hosts.
async fn refuse_address(mut stream: Stream<Socket>, error: &AddressError) -> LinkError {
    let reason = format!(
        "{error}: give it a certificate for where it comes from, or start this member with \
         --peer-skip-client-san-verification"
    );
    let told = Frame::Refused { reason: reason.clone() }.encode();
    // Where it can't be told any more, it sees that the connection ends.
    let _ = in_time(async {
        read_first(&mut stream, &mut BytesMut::new()).await?;
        write(&mut stream, &told).await
    })
    .await;
    LinkError::Refusing(reason)
}

/// The refusal, of which the log loop hears where the peer lost its disk.
pub(super) fn refusing(state: &State, shut: Shut) -> LinkError {
    if let Shut::Wiped { member } = shut {
        state.log.inbox.report(LogInput::CameBackEmpty { member });
    }
    shut.into()
}

/// The last word on an incarnation: the peer book notes a first meeting durably, then the log loop hears of it.
pub(super) fn meet(state: &State, hello: &Hello) -> Result<(), LinkError> {
    let (member, incarnation) = (hello.member, hello.incarnation);
    if !state.book.admit(member, incarnation)? {
        return Err(refusing(state, Shut::Wiped { member }));
    }
    state.log.inbox.report(LogInput::Met { member, incarnation });
    Ok(())
}

/// Why a peer that was let in has nothing more to say, if so: it was removed meanwhile, or found out as another.
fn is_shut(state: &State, hello: &Hello) -> Result<(), Shut> {
    let members = locked(&state.members);
    if members.was_removed(hello.member) {
        return Err(Shut::Removed { member: hello.member });
    }
    gate::is_first(&members, &locked(&state.guests), hello.member, hello.incarnation)
}

/// A bound peer port.
pub struct Bound {
    listener: Listener,
    pub place: Place,
    tls: Option<Arc<Acceptor>>,
}

enum Listener {
    Tcp(std::net::TcpListener),
    Unix(std::os::unix::net::UnixListener, Arc<SocketFile>),
}

impl Bound {
    fn new(place: &Place, tls: Option<Arc<Acceptor>>) -> std::io::Result<Self> {
        let (listener, place) = match place {
            Place::Tcp(addr) => {
                let listener = std::net::TcpListener::bind(addr)?;
                listener.set_nonblocking(true)?;
                let addr = listener.local_addr()?;
                (Listener::Tcp(listener), Place::Tcp(addr))
            }
            Place::Unix(path) => {
                let (listener, file) = listen_on_unix(path)?;
                (Listener::Unix(listener, Arc::new(file)), place.clone())
            }
        };
        Ok(Self { listener, place, tls })
    }

    /// The same port once more: it stays open for as long as either lives.
    pub fn again(&self) -> std::io::Result<Self> {
        let listener = match &self.listener {
            Listener::Tcp(listener) => Listener::Tcp(listener.try_clone()?),
            Listener::Unix(listener, file) => Listener::Unix(listener.try_clone()?, file.clone()),
        };
        Ok(Self { listener, place: self.place.clone(), tls: self.tls.clone() })
    }

    /// The URL of the port.
    pub fn url(&self) -> String {
        let scheme = match (&self.place, self.tls.is_some()) {
            (Place::Tcp(_), false) => "http",
            (Place::Tcp(_), true) => "https",
            (Place::Unix(_), false) => "unix",
            (Place::Unix(_), true) => "unixs",
        };
        format!("{scheme}://{}", self.place)
    }
}

/// A port whose connections are taken.
enum Accepting {
    Tcp(TcpListener),
    Unix(
        UnixListener,
        #[expect(dead_code, reason = "the file goes when nobody listens any more")] Arc<SocketFile>,
    ),
}

impl Accepting {
    fn new(listener: Listener) -> std::io::Result<Self> {
        Ok(match listener {
            Listener::Tcp(listener) => Self::Tcp(TcpListener::from_std(listener)?),
            Listener::Unix(listener, file) => Self::Unix(UnixListener::from_std(listener)?, file),
        })
    }

    async fn next(&self) -> std::io::Result<(Socket, Caller)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((Socket::Tcp(stream), Caller::At(from)))
            }
            Self::Unix(listener, _) => {
                let (stream, _) = listener.accept().await?;
                Ok((Socket::Unix(stream), Caller::OnMachine))
            }
        }
    }
}

/// Binds the peer ports, those with TLS last; port 0 takes any free one.
pub fn bind(plain: &[Place], tls: &PeerTls) -> std::io::Result<Vec<Bound>> {
    let open = |place: &Place, tls: Option<Arc<Acceptor>>| {
        Bound::new(place, tls).map_err(|error| {
            std::io::Error::new(error.kind(), format!("listening for peers on {place}: {error}"))
        })
    };
    let mut bound = plain.iter().map(|place| open(place, None)).collect::<std::io::Result<Vec<_>>>()?;
    for place in &tls.listen {
        let Some(acceptor) = &tls.acceptor else {
            let text = format!("listening for peers with TLS on {place} needs a certificate");
            return Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, text));
        };
        bound.push(open(place, Some(acceptor.clone()))?);
    }
    Ok(bound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::frame::Lane;

    #[test]
    fn a_handshake_of_ours_does_not_look_like_tls() {
        let hello = Hello {
            version: PROTOCOL_VERSION,
            cluster: quorate_ids::ClusterId(u64::MAX),
            member: MemberId(1),
            incarnation: quorate_ids::Incarnation(2),
            lane: Lane::Bulk,
            to: MemberId(3),
        };
        assert_ne!(Frame::Hello(hello).encode()[0], quorate_tls::FIRST_BYTE);
    }
}
