//! Converts between messages and the bytes of a connection. This module does no I/O.

use bytes::{Buf, Bytes, BytesMut};
use codec::Message;
use codec::frame::{DecodeError, Frame, FrameKind, HEADER_BYTES, to_frame};
use codec::peer::{PeerBody, PeerMessage};

/// Encodes one message as a frame.
pub fn encode(body: PeerBody) -> Vec<u8> {
    to_frame(FrameKind::Peer, &PeerMessage { body: Some(body) })
}

/// Splits a byte stream into messages. The caller must take all complete messages before feeding more bytes, so the buffer holds
/// at most one partial frame plus the latest input.
pub struct FrameReader {
    buffer: BytesMut,
    frame_bytes_max: usize,
}

impl FrameReader {
    /// Creates a reader that accepts frames of up to `frame_bytes_max` bytes, including the header.
    pub fn new(frame_bytes_max: usize) -> Self {
        Self { buffer: BytesMut::new(), frame_bytes_max }
    }

    /// Changes the frame size limit. A connection starts with a small limit, which is raised after the handshake.
    pub fn set_frame_bytes_max(&mut self, bytes: usize) {
        self.frame_bytes_max = bytes;
    }

    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the number of buffered bytes, which belong to messages that are incomplete or have not been taken.
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Returns an explanation for the operator if the buffered bytes look like HTTP or TLS instead of a frame.
    pub fn stranger(&self) -> Option<&'static str> {
        match self.buffer.get(..4)? {
            b"HTTP" => Some(
                "an HTTP server answers at this address, so it is probably the node's --http port. Put the node's --raft \
                 address in --cluster",
            ),
            // The start of a TLS alert or handshake record with version 3.x.
            [0x15 | 0x16, 3, ..] => Some(
                "the peer uses TLS, but this node does not. Set --tls-ca on both nodes or on neither, and check that \
                 --cluster has the peer's --raft address rather than its --http address",
            ),
            _ => None,
        }
    }

    /// Returns the next complete message, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails if a frame is malformed, too large or of the wrong kind. The connection is then unusable.
    pub fn take(&mut self) -> Result<Option<PeerBody>, DecodeError> {
        while let Some(mut bytes) = self.take_frame()? {
            let (frame, used) = Frame::decode(&bytes)?;
            assert_eq!(used, bytes.len(), "bug: the decoded frame length differs from the length in its header");
            if frame.kind != FrameKind::Peer {
                return Err(DecodeError::WrongKind { expected: FrameKind::Peer, found: frame.kind });
            }
            bytes.advance(HEADER_BYTES);
            // If `body` is `None`, the message has a type that was added in a newer release. Such messages need no response, so
            // skip it.
            if let Some(body) = PeerMessage::decode(bytes)?.body {
                return Ok(Some(body));
            }
        }
        Ok(None)
    }

    /// Removes the next complete frame from the buffer without decoding it.
    fn take_frame(&mut self) -> Result<Option<Bytes>, DecodeError> {
        if self.buffer.len() < HEADER_BYTES {
            return Ok(None);
        }
        let length = u32::from_le_bytes([self.buffer[0], self.buffer[1], self.buffer[2], self.buffer[3]]) as usize;
        let total = HEADER_BYTES.saturating_add(length);
        if total > self.frame_bytes_max {
            return Err(DecodeError::TooLarge(length));
        }
        if self.buffer.len() < total {
            self.buffer.reserve(total - self.buffer.len());
            return Ok(None);
        }
        Ok(Some(self.buffer.split_to(total).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use codec::peer::{Forward, ReadIndexRequest};
    use proptest::prelude::*;

    fn bodies() -> impl Strategy<Value = Vec<PeerBody>> {
        let body = prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..3000).prop_map(|data| PeerBody::Raft(data.into())),
            any::<u64>().prop_map(|round| PeerBody::ReadIndexRequest(ReadIndexRequest { round })),
            Just(PeerBody::Forward(Forward::default())),
        ];
        proptest::collection::vec(body, 0..20)
    }

    fn take_all(reader: &mut FrameReader) -> Vec<PeerBody> {
        let mut out = Vec::new();
        while let Some(body) = reader.take().unwrap() {
            out.push(body);
        }
        out
    }

    proptest! {
        /// The same messages are decoded wherever the network splits the byte stream.
        #[test]
        fn messages_survive_any_split_of_the_stream(sent in bodies(), cuts in proptest::collection::vec(1usize..700, 1..60)) {
            let stream: Vec<u8> = sent.iter().cloned().flat_map(encode).collect();
            let mut reader = FrameReader::new(4096);
            let mut got = Vec::new();
            let mut rest = &stream[..];
            for cut in cuts.iter().cycle() {
                let (head, tail) = rest.split_at((*cut).min(rest.len()));
                reader.feed(head);
                got.extend(take_all(&mut reader));
                prop_assert!(reader.buffered() < 4096);
                rest = tail;
                if rest.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(got, sent);
            prop_assert_eq!(reader.buffered(), 0);
        }

        /// One flipped bit never yields a different message.
        #[test]
        fn a_flipped_bit_is_never_delivered(data in proptest::collection::vec(any::<u8>(), 1..300), at in any::<prop::sample::Index>(), bit in 0u8..8) {
            let sent = PeerBody::Raft(data.into());
            let mut stream = encode(sent.clone());
            let at = at.index(stream.len());
            stream[at] ^= 1 << bit;
            let mut reader = FrameReader::new(1 << 20);
            reader.feed(&stream);
            match reader.take() {
                Ok(Some(body)) => prop_assert!(false, "a corrupted frame was decoded as {body:?}"),
                Ok(None) => prop_assert!(at < 4, "only a corrupted length field may make the reader wait for more bytes"),
                Err(_) => {}
            }
        }
    }

    #[test]
    fn an_oversized_frame_is_refused_by_its_header_alone() {
        let mut reader = FrameReader::new(100);
        reader.feed(&encode(PeerBody::Raft(vec![0; 200].into()))[..HEADER_BYTES]);
        assert!(matches!(reader.take(), Err(DecodeError::TooLarge(_))));
    }

    #[test]
    fn http_and_tls_are_recognized_by_their_first_bytes() {
        for (bytes, named) in
            [(&b"HTTP/1.1 400 Bad Request\r\n"[..], "--http"), (&[0x15, 3, 1, 0, 2, 2, 50, 0, 0, 0, 0, 0, 0], "TLS")]
        {
            let mut reader = FrameReader::new(64 << 10);
            reader.feed(bytes);
            assert!(reader.take().is_err() && reader.stranger().is_some_and(|text| text.contains(named)), "{bytes:?}");
        }
    }

    /// A newer peer sends 100,000 unknown messages in one read. They are skipped without overflowing the stack, and the message
    /// after them arrives.
    #[test]
    fn any_number_of_unknown_messages_is_skipped() {
        let unknown = to_frame(FrameKind::Peer, &PeerMessage { body: None });
        let mut bytes = unknown.repeat(100_000);
        bytes.extend(encode(PeerBody::ReadIndexRequest(ReadIndexRequest { round: 7 })));
        let mut reader = FrameReader::new(1 << 20);
        reader.feed(&bytes);
        assert_eq!(reader.take(), Ok(Some(PeerBody::ReadIndexRequest(ReadIndexRequest { round: 7 }))));
        assert_eq!(reader.take(), Ok(None));
    }
}
