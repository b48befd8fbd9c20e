//! Whom a snapshot is sent to: one transfer at a time, and each peer waits once.

use std::collections::VecDeque;

use bytes::Bytes;
use codec::peer::{SnapshotAnswer, SnapshotResume};

/// What the sender of snapshots is told.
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
    /// The stream to a peer broke.
    Broken {
        to: u64,
    },
}

/// What news mean for the transfer under way.
#[derive(Debug, PartialEq)]
pub enum Progress {
    Installed,
    /// The receiver has everything before this place.
    Resume(SnapshotResume),
    /// They are not about it.
    None,
}

/// The transfer under way, and the peers that wait for its end.
#[derive(Debug, Default)]
pub struct SnapshotQueue {
    waiting: VecDeque<(u64, Bytes)>,
    /// Peer and number.
    current: Option<(u64, u64)>,
}

impl SnapshotQueue {
    /// The next peer, with the Raft message that goes with its snapshot; what was under way has ended.
    pub fn take_next(&mut self) -> Option<(u64, Bytes)> {
        self.current = None;
        self.waiting.pop_front()
    }

    /// The transfer to a peer has this number.
    pub fn begin(&mut self, to: u64, transfer: u64) {
        self.current = Some((to, transfer));
    }

    /// Whether other peers wait.
    pub fn others_wait(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// # Errors
    /// Why the transfer under way has failed.
    pub fn on_news(&mut self, news: SnapshotNews) -> Result<Progress, String> {
        match news {
            SnapshotNews::Send { to, raft_message } => {
                self.waiting.retain(|(waiting, _)| *waiting != to);
                self.waiting.push_back((to, raft_message));
            }
            SnapshotNews::Answer { from, answer } if self.current == Some((from, answer.transfer)) => {
                return if answer.installed { Ok(Progress::Installed) } else { Err(answer.reason) };
            }
            SnapshotNews::Resume { from, resume } if self.current == Some((from, resume.transfer)) => {
                return Ok(Progress::Resume(resume));
            }
            SnapshotNews::Broken { to } if self.current.is_some_and(|(current, _)| current == to) => {
                return Err("the connection broke".to_owned());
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

    /// 2, 3, and 2 again with a newer snapshot → 3 first, then 2 with the newer one.
    #[test]
    fn a_peer_waits_once_with_its_newest_snapshot() {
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
    fn only_news_of_the_transfer_under_way_count() {
        let mut queue = SnapshotQueue::default();
        assert_eq!(queue.on_news(answer(2, 7, true)), Ok(Progress::None), "nothing is under way");
        queue.begin(2, 7);
        for other in [answer(3, 7, true), answer(2, 6, false), SnapshotNews::Broken { to: 3 }] {
            assert_eq!(queue.on_news(other), Ok(Progress::None));
        }
        assert_eq!(queue.on_news(answer(2, 7, true)), Ok(Progress::Installed));
        assert_eq!(queue.on_news(answer(2, 7, false)), Err("full".to_owned()));
        assert!(queue.on_news(SnapshotNews::Broken { to: 2 }).is_err());
    }
}
