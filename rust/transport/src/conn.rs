//! Reads and writes the bytes of one connection. [`crate::net`] interprets the messages.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::frame::DecodeError;
use codec::peer::{Hello, Lane, PeerBody};
use socket2::{SockRef, TcpKeepalive};

use crate::event::NetEvent;
use crate::frame_bytes_max;
use crate::framing::{FrameReader, encode};
use crate::outbox::PeerQueues;
use crate::proof::Exchange;
use crate::queue::Outgoing;
use crate::stream::Stream;

/// Time allowed for receiving the peer's `Hello`, including the TCP and TLS handshakes.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A connection is closed if sent bytes are not acknowledged within this time. By default TCP would keep retrying for about 15
/// minutes.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(2);
/// TCP acknowledgement timeout for the connections that carry log entries and snapshots. It is long because a healthy peer with a
/// busy disk may stop reading for a while. A dead peer is still detected quickly by the shorter timeout of the control
/// connection.
#[cfg(target_os = "linux")]
const BULK_UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum frame size before the peer's `Hello`. This limits the memory that an unknown peer can make this node use.
const HELLO_BYTES_MAX: usize = 64 << 10;
/// Maximum number of bytes taken from a queue for one vectored write.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of bytes read from one connection before the other connections are served.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;

pub(crate) enum Side {
    Dialed { link: usize },
    Accepted,
}

pub(crate) struct Conn {
    pub(crate) stream: Stream,
    pub(crate) side: Side,
    /// The type of traffic that this connection carries. It is known from the start for an outgoing connection, and after the
    /// peer's `Hello` for an incoming one.
    pub(crate) lane: Option<Lane>,
    /// The peer's `Hello`, or `None` until it has been received.
    pub(crate) peer: Option<Hello>,
    pub(crate) exchange: Exchange,
    /// The `Hello` of a peer whose proof is still to come.
    pub(crate) waiting_hello: Option<Hello>,
    /// The queues of messages to send on this connection. Set once both sides have sent `Hello`.
    pub(crate) queues: Option<Arc<PeerQueues>>,
    /// A received message that could not be delivered because the receiver's queue was full. The connection is not read again
    /// until the message has been delivered.
    pub(crate) parked: Option<NetEvent>,
    pub(crate) deadline: Instant,
    pub(crate) connected: bool,
    reader: FrameReader,
    out: Outgoing,
    writable: bool,
}

/// The outcome of one read from a connection.
pub(crate) enum ReadEnd {
    /// No more data is available now.
    Drained,
    /// More data may be available.
    More,
    Closed,
}

impl Conn {
    pub(crate) fn new(stream: Stream, side: Side, lane: Option<Lane>, now: Instant) -> Self {
        let connected = matches!(side, Side::Accepted);
        Self {
            stream,
            side,
            lane,
            peer: None,
            exchange: Exchange::new(!connected),
            waiting_hello: None,
            queues: None,
            parked: None,
            deadline: now + HELLO_TIMEOUT,
            connected,
            reader: FrameReader::new(HELLO_BYTES_MAX),
            out: Outgoing::default(),
            writable: connected,
        }
    }

    /// Sets the socket options. Call this once the socket is connected.
    pub(crate) fn set_options(&self) -> io::Result<()> {
        let tcp = self.stream.tcp();
        tcp.set_nodelay(true)?;
        let socket = SockRef::from(tcp);
        let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(5)).with_interval(Duration::from_secs(1));
        socket.set_tcp_keepalive(&keepalive)?;
        self.bound_silence(Lane::Control)
    }

    /// Sets `TCP_USER_TIMEOUT`, so that the kernel closes the connection if sent data stays unacknowledged. The timeout depends
    /// on the type of traffic (`lane`).
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has the option"))]
    fn bound_silence(&self, lane: Lane) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        SockRef::from(self.stream.tcp()).set_tcp_user_timeout(Some(match lane {
            Lane::Append | Lane::Snapshot => BULK_UNACKNOWLEDGED_TIMEOUT,
            _ => UNACKNOWLEDGED_TIMEOUT,
        }))?;
        Ok(())
    }

    /// Marks the handshake as complete, and applies the frame size limit and timeout for the connection's type of traffic
    /// (`lane`).
    pub(crate) fn established(&mut self, hello: Hello, lane: Lane) {
        self.reader.set_frame_bytes_max(frame_bytes_max(lane));
        self.lane = Some(lane);
        self.peer = Some(hello);
        // Ignore errors here. If the connection has closed, the next read or write reports it.
        let _ = self.bound_silence(lane);
    }

    pub(crate) fn push(&mut self, body: PeerBody) {
        self.out.push(encode(body));
    }

    pub(crate) fn set_writable(&mut self) {
        self.writable = true;
    }

    /// Writes pending and queued messages until none are left or the socket is full. Returns the number of bytes written.
    pub(crate) fn write(&mut self) -> io::Result<u64> {
        let mut total = 0;
        while self.writable {
            // Flush pending TLS data first.
            if !self.stream.send_ready()? {
                self.writable = false;
                return Ok(total);
            }
            if self.out.is_empty()
                && let (Some(queues), Some(lane)) = (&self.queues, self.lane)
            {
                queues.lane(lane).lock().drain_to(&mut self.out, WRITE_BYTES_MAX);
                if !self.out.is_empty() {
                    queues.notify_room();
                }
            }
            if self.out.is_empty() {
                return Ok(total);
            }
            failpoint::point!("transport::conn::write", |reason: String| Err(io::Error::other(reason)));
            total += self.out.write_to(&mut self.stream)? as u64;
            self.writable = self.out.is_empty();
        }
        Ok(total)
    }

    /// Reads from the socket once, using `scratch` as the buffer, and passes the bytes to the frame reader.
    pub(crate) fn read(&mut self, scratch: &mut [u8]) -> io::Result<(usize, ReadEnd)> {
        failpoint::point!("transport::conn::read", |reason: String| Err(io::Error::other(reason)));
        match self.stream.read(scratch) {
            Ok(0) => Ok((0, ReadEnd::Closed)),
            Ok(length) => {
                self.reader.feed(&scratch[..length]);
                Ok((length, ReadEnd::More))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok((0, ReadEnd::Drained)),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok((0, ReadEnd::More)),
            Err(error) => Err(error),
        }
    }

    /// Returns an explanation if the peer is speaking HTTP or TLS instead of the node protocol.
    pub(crate) fn stranger(&self) -> Option<&'static str> {
        self.reader.stranger()
    }

    pub(crate) fn next_message(&mut self) -> Result<Option<PeerBody>, DecodeError> {
        self.reader.take()
    }
}
