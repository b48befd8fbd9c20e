//! A non-blocking TCP stream with optional TLS. An operation that cannot proceed returns `WouldBlock`.

use std::io::{self, ErrorKind, IoSlice, Read, Write};

use mio::net::TcpStream;
use rustls::Connection;

use crate::tls::names;

pub(crate) struct Stream {
    tcp: TcpStream,
    session: Option<Box<Connection>>,
}

impl Stream {
    pub(crate) fn in_clear(tcp: TcpStream) -> Self {
        Self { tcp, session: None }
    }

    pub(crate) fn under_tls(tcp: TcpStream, session: Connection) -> Self {
        Self { tcp, session: Some(Box::new(session)) }
    }

    pub(crate) fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    pub(crate) fn tcp_mut(&mut self) -> &mut TcpStream {
        &mut self.tcp
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.session.is_some()
    }

    /// Returns whether the peer's certificate is valid for `node_id`. Without TLS this is always true.
    pub(crate) fn proves(&self, node_id: &str) -> bool {
        let Some(session) = &self.session else { return true };
        session.peer_certificates().and_then(<[_]>::first).is_some_and(|certificate| names(certificate, node_id))
    }

    /// Writes pending TLS data to the socket. Returns false if the socket is full.
    pub(crate) fn send_ready(&mut self) -> io::Result<bool> {
        let Some(session) = &mut self.session else { return Ok(true) };
        while session.wants_write() {
            match session.write_tls(&mut self.tcp) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

impl Read for Stream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let Some(session) = &mut self.session else { return self.tcp.read(out) };
            match session.reader().read(out) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                done => return done,
            }
            if session.read_tls(&mut self.tcp)? == 0 {
                return Ok(0);
            }
            let taken = session.process_new_packets();
            // Send the next handshake message, or the alert that explains a failure to the peer.
            let sent = self.send_ready();
            taken.map_err(|error| io::Error::new(ErrorKind::InvalidData, crate::tls::in_words(&error)))?;
            sent?;
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.session.is_none() {
            return self.tcp.write_vectored(slices);
        }
        let mut total = 0;
        for slice in slices {
            let mut rest: &[u8] = slice;
            while !rest.is_empty() {
                // Flush the encrypted data to the socket before adding more. If the socket is full, stop and report how much was
                // written.
                let room = self.send_ready()?;
                let taken = match &mut self.session {
                    Some(session) if room => session.writer().write(rest)?,
                    _ => 0,
                };
                if taken == 0 {
                    return if total > 0 { Ok(total) } else { Err(ErrorKind::WouldBlock.into()) };
                }
                total += taken;
                rest = &rest[taken..];
            }
        }
        self.send_ready()?;
        Ok(total)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send_ready().map(drop)
    }
}
