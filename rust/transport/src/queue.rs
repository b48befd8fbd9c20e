//! Queues the frames that are waiting to be written to one connection. This module owns no socket.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};

/// Maximum number of frames in one vectored write. The kernel's limit is 1,024.
const SLICES_MAX: usize = 64;

/// Whether a frame may be dropped when the queue is filling up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A Raft message, which Raft resends if it is lost. These may fill only half of a queue, which leaves room for other frames.
    Droppable,
    /// Any other message. These may fill the whole queue.
    Kept,
}

/// A FIFO queue of frames with a total size of at most `bytes_max`. An empty queue accepts a frame of any size.
#[derive(Debug)]
pub struct SendQueue {
    frames: VecDeque<Vec<u8>>,
    bytes: usize,
    bytes_max: usize,
}

impl SendQueue {
    pub fn new(bytes_max: usize) -> Self {
        Self { frames: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Queues a frame. Returns false and leaves the queue unchanged if there is no room.
    pub fn push(&mut self, frame: Vec<u8>, class: Class) -> bool {
        let bytes_max = match class {
            Class::Droppable => self.bytes_max / 2,
            Class::Kept => self.bytes_max,
        };
        if !self.frames.is_empty() && self.bytes + frame.len() > bytes_max {
            return false;
        }
        self.bytes += frame.len();
        self.frames.push_back(frame);
        true
    }

    /// Moves whole frames to `out` until it holds at least `bytes_max` bytes or the queue is empty.
    pub fn drain_to(&mut self, out: &mut Outgoing, bytes_max: usize) {
        while out.bytes < bytes_max {
            let Some(frame) = self.frames.pop_front() else { return };
            self.bytes -= frame.len();
            out.push(frame);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The frames that are being written to the socket. The first one may be partly written.
#[derive(Debug, Default)]
pub struct Outgoing {
    frames: VecDeque<Vec<u8>>,
    /// Number of bytes of the first frame that have been written.
    at: usize,
    bytes: usize,
}

impl Outgoing {
    pub fn push(&mut self, frame: Vec<u8>) {
        self.bytes += frame.len();
        self.frames.push_back(frame);
    }

    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Writes as much as the stream accepts, using vectored writes, and returns the number of bytes written. Use `is_empty` to
    /// check whether anything is left.
    ///
    /// # Errors
    /// Returns any I/O error except `WouldBlock` and `Interrupted`.
    pub fn write_to(&mut self, stream: &mut impl Write) -> io::Result<usize> {
        let mut total = 0;
        while !self.frames.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let mut count = 0;
            for (slice, frame) in slices.iter_mut().zip(&self.frames) {
                *slice = IoSlice::new(if count == 0 { &frame[self.at..] } else { frame });
                count += 1;
            }
            match stream.write_vectored(&slices[..count]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    total += written;
                    self.advance(written);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(total)
    }

    fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        while let Some(front) = self.frames.front() {
            let left = front.len() - self.at;
            if written < left {
                self.at += written;
                return;
            }
            written -= left;
            self.at = 0;
            self.frames.pop_front();
        }
        assert_eq!(written, 0, "bug: the stream reported more bytes written than it was given");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A writer that accepts the next number of bytes in `sizes` on each call. A size of 0 simulates a full socket.
    struct Choppy {
        got: Vec<u8>,
        sizes: VecDeque<usize>,
    }

    impl Write for Choppy {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            self.write_vectored(&[IoSlice::new(data)])
        }

        fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
            let size = self.sizes.pop_front().unwrap_or(usize::MAX);
            if size == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let all: Vec<u8> = slices.iter().flat_map(|s| s.iter().copied()).take(size).collect();
            self.got.extend_from_slice(&all);
            Ok(all.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    proptest! {
        /// Accepted frames arrive complete and in order, however few bytes each write takes, and the queue never exceeds its
        /// limit.
        #[test]
        fn accepted_frames_arrive_in_order(
            frames in proptest::collection::vec((1usize..80, any::<bool>()), 0..150),
            sizes in proptest::collection::vec(0usize..120, 0..80),
        ) {
            let mut queue = SendQueue::new(1000);
            let mut expected = Vec::new();
            for (at, (length, droppable)) in frames.into_iter().enumerate() {
                let frame = vec![at as u8; length];
                let class = if droppable { Class::Droppable } else { Class::Kept };
                let before = queue.bytes();
                if queue.push(frame.clone(), class) {
                    expected.extend(frame);
                } else {
                    let bound = if droppable { 500 } else { 1000 };
                    prop_assert!(before + length > bound);
                    prop_assert_eq!(queue.bytes(), before);
                }
                prop_assert!(queue.bytes() <= 1000);
            }
            let mut stream = Choppy { got: Vec::new(), sizes: sizes.into() };
            let mut out = Outgoing::default();
            while !(queue.is_empty() && out.is_empty()) {
                queue.drain_to(&mut out, 200);
                out.write_to(&mut stream).unwrap();
            }
            prop_assert_eq!(stream.got, expected);
            prop_assert_eq!(out.bytes, 0);
        }
    }

    #[test]
    fn an_empty_queue_accepts_a_frame_over_the_limit() {
        let mut queue = SendQueue::new(10);
        assert!(queue.push(vec![0; 50], Class::Droppable));
        assert!(!queue.push(vec![0; 1], Class::Kept));
    }
}
