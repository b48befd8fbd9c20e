//! Queues snapshot transfers. Only one transfer runs at a time, and each peer is in the queue at most once.

use std::collections::VecDeque;

use bytes::Bytes;
use codec::peer::{SnapshotAnswer, SnapshotResume};

/// An input to the snapshot sender.
#[derive(Debug)]
pub enum SnapshotNews {
    Send {
        to: u64,
        raft_message: Bytes,
    },
    Answer {
        from: u64,
        answer: SnapshotAnswer,
    },
    Resume {
        from: u64,
        resume: SnapshotResume,
    },
    /// The connection to a peer was lost.
    Broken {
        to: u64,
    },
}

/// The effect that an input has on the current snapshot transfer.
#[derive(Debug, PartialEq)]
pub enum Progress {
    Installed,
    /// The receiver already has all data before this position.
    Resume(SnapshotResume),
    /// The input does not concern the current transfer.
    None,
}

/// The current snapshot transfer and the peers that are waiting for their turn.
#[derive(Debug, Default)]
pub struct SnapshotQueue {
    waiting: VecDeque<(u64, Bytes)>,
    /// The peer's Raft id and the transfer number of the current transfer.
    current: Option<(u64, u64)>,
    is_installed: bool,
}

impl SnapshotQueue {
    /// Ends the current transfer and returns the next peer, together with the Raft message for its snapshot.
    pub fn take_next(&mut self) -> Option<(u64, Bytes)> {
        self.current = None;
        self.waiting.pop_front()
    }

    /// Records the peer and the number of the transfer that is starting.
    pub fn begin(&mut self, to: u64, transfer: u64) {
        self.current = Some((to, transfer));
        self.is_installed = false;
    }

    /// Returns whether the receiver has confirmed the current transfer. It can do so while the sender is still pausing after its
    /// last chunk.
    pub fn is_installed(&self) -> bool {
        self.is_installed
    }

    /// Returns whether other peers are waiting for a snapshot.
    pub fn others_wait(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Processes an input and returns its effect on the current transfer.
    ///
    /// # Errors
    /// Returns the reason why the current transfer has failed.
    pub fn on_news(&mut self, news: SnapshotNews) -> Result<Progress, String> {
        match news {
            SnapshotNews::Send { to, raft_message } => {
                self.waiting.retain(|(waiting, _)| *waiting != to);
                self.waiting.push_back((to, raft_message));
            }
            SnapshotNews::Answer { from, answer } if self.current == Some((from, answer.transfer)) => {
                self.is_installed = answer.installed;
                return if answer.installed { Ok(Progress::Installed) } else { Err(answer.reason) };
            }
            SnapshotNews::Resume { from, resume } if self.current == Some((from, resume.transfer)) => {
                return Ok(Progress::Resume(resume));
            }
            SnapshotNews::Broken { to } if self.current.is_some_and(|(current, _)| current == to) => {
                return Err("the connection to the receiver was lost. The transfer will be retried.".to_owned());
            }
            SnapshotNews::Answer { .. } | SnapshotNews::Resume { .. } | SnapshotNews::Broken { .. } => {}
        }
        Ok(Progress::None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(to: u64, message: &'static str) -> SnapshotNews {
        SnapshotNews::Send { to, raft_message: Bytes::from_static(message.as_bytes()) }
    }

    fn answer(from: u64, transfer: u64, installed: bool) -> SnapshotNews {
        let answer = SnapshotAnswer { transfer, index: 5, installed, reason: "full".to_owned() };
        SnapshotNews::Answer { from, answer }
    }

    /// When peer 2 is queued again with a newer snapshot, it moves behind peer 3 and keeps only the newer snapshot.
    #[test]
    fn a_peer_is_queued_once_with_its_newest_snapshot() {
        let mut queue = SnapshotQueue::default();
        for news in [send(2, "old"), send(3, "x"), send(2, "new")] {
            assert_eq!(queue.on_news(news), Ok(Progress::None));
        }
        assert_eq!(queue.take_next(), Some((3, Bytes::from_static(b"x"))));
        assert!(queue.others_wait());
        assert_eq!(queue.take_next(), Some((2, Bytes::from_static(b"new"))));
        assert_eq!(queue.take_next(), None);
    }

    #[test]
    fn inputs_about_other_transfers_are_ignored() {
        let mut queue = SnapshotQueue::default();
        assert_eq!(queue.on_news(answer(2, 7, true)), Ok(Progress::None), "no transfer is in progress");
        queue.begin(2, 7);
        for other in [answer(3, 7, true), answer(2, 6, false), SnapshotNews::Broken { to: 3 }] {
            assert_eq!(queue.on_news(other), Ok(Progress::None));
        }
        assert!(!queue.is_installed());
        assert_eq!(queue.on_news(answer(2, 7, true)), Ok(Progress::Installed));
        assert!(queue.is_installed());
        assert_eq!(queue.on_news(answer(2, 7, false)), Err("full".to_owned()));
        assert!(queue.on_news(SnapshotNews::Broken { to: 2 }).is_err());
    }
}
