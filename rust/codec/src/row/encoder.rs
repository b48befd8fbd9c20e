//! Encodes the values of rows.

use prost::Message;
use prost::bytes::buf::UninitSlice;
use prost::bytes::{Buf, BufMut};

use super::Cf;
use super::access::hash_prefix;
use crate::frame::VERSION;

/// Encodes a row's value as a version byte followed by the message.
pub fn encode(message: &impl Message) -> Vec<u8> {
    let mut encoder = Encoder { out: vec![0; 1 + message.encoded_len()], bytes: 0 };
    encoder.put_value(message);
    assert!(encoder.bytes == encoder.out.len(), "bug: a message's encoded size differs from its encoded_len()");
    encoder.out
}

/// A buffer for encoding one row after another. Reusing it saves measuring each message before encoding it, which takes a pass over
/// all of its fields.
#[derive(Debug, Default)]
pub struct Encoder {
    /// The written bytes, followed by room for more.
    out: Vec<u8>,
    bytes: usize,
}

impl Encoder {
    /// Encodes a row's value as a version byte followed by the message.
    pub fn encode(&mut self, message: &impl Message) -> &[u8] {
        self.bytes = 0;
        self.put_value(message);
        &self.out[..self.bytes]
    }

    /// Encodes a row's value, and also returns the row's [`super::row_hash`].
    pub fn encode_and_hash(&mut self, cf: Cf, key: &[u8], message: &impl Message) -> (&[u8], u128) {
        self.bytes = 0;
        self.put_slice(&hash_prefix(cf, key));
        self.put_slice(key);
        let value_at = self.bytes;
        self.put_value(message);
        (&self.out[value_at..self.bytes], xxhash_rust::xxh3::xxh3_128(&self.out[..self.bytes]))
    }

    fn put_value(&mut self, message: &impl Message) {
        self.put_u8(VERSION);
        message.encode_raw(self);
    }

    #[cold]
    fn grow_and_put(&mut self, bytes: &[u8]) {
        self.out.resize(2 * (self.bytes + bytes.len()), 0);
        self.put_slice(bytes);
    }
}

// SAFETY: `chunk_mut` returns a part of `out` that is not empty and starts after the written bytes. All of `out` is initialized.
unsafe impl BufMut for Encoder {
    #[inline]
    fn remaining_mut(&self) -> usize {
        isize::MAX as usize - self.bytes
    }

    unsafe fn advance_mut(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    fn chunk_mut(&mut self) -> &mut UninitSlice {
        if self.bytes == self.out.len() {
            self.out.resize(2 * self.bytes + 64, 0);
        }
        UninitSlice::new(&mut self.out[self.bytes..])
    }

    #[inline]
    fn put<T: Buf>(&mut self, mut source: T) {
        while source.has_remaining() {
            let chunk = source.chunk();
            self.put_slice(chunk);
            source.advance(chunk.len());
        }
    }

    #[inline]
    fn put_slice(&mut self, bytes: &[u8]) {
        let end = self.bytes + bytes.len();
        let Some(room) = self.out.get_mut(self.bytes..end) else { return self.grow_and_put(bytes) };
        room.copy_from_slice(bytes);
        self.bytes = end;
    }

    /// Rows are mostly integers, which are written one byte at a time.
    #[inline]
    fn put_u8(&mut self, byte: u8) {
        let at = self.bytes;
        let Some(room) = self.out.get_mut(at) else { return self.grow_and_put(&[byte]) };
        *room = byte;
        self.bytes = at + 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{TaskRow, row_hash};

    #[test]
    fn a_reused_encoder_gives_the_plain_encoding_and_its_hash() {
        let mut encoder = Encoder::default();
        for size in [0, 1, 40, 5_000, 3] {
            let row = TaskRow { tenant: "t".repeat(size), payload: vec![7; size], revision: u64::MAX, ..TaskRow::default() };
            let value = [&[VERSION], &row.encode_to_vec()[..]].concat();
            assert_eq!(encode(&row), value);
            assert_eq!(encoder.encode(&row), value);
            assert_eq!(encoder.encode_and_hash(Cf::Task, b"key", &row), (&value[..], row_hash(Cf::Task, b"key", &value)));
        }
    }
}
