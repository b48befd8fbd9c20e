//! Runs the network and the driver on one thread, because passing a message between threads would cost more than handling it.
//!
//! A voter writes its log and its state on other threads, so that a slow disk never delays a heartbeat. An observer has no vote
//! and no log to sync, so it also applies entries on this thread. The saved thread switches add up in a cluster with a hundred
//! observers.

use crossbeam_channel::{Sender, unbounded};
use loops::Next;
use transport::Net;

use super::apply_thread::ApplyThread;
use super::net::Router;
use super::raft_thread::RaftThread;

pub(super) struct MainThread {
    net: Net,
    router: Router,
    raft: RaftThread,
    apply: Option<ApplyThread>,
}

impl MainThread {
    /// `apply` is `Some` on an observer, which applies entries on this thread. Its channel is then unbounded, because this thread
    /// both fills and empties it, and would block forever on a full one.
    pub(super) fn new(net: Net, router: Router, mut raft: RaftThread, mut apply: Option<ApplyThread>) -> Self {
        if let Some(apply) = &mut apply {
            (raft.host.apply, apply.requests) = unbounded();
        }
        Self { net, router, raft, apply }
    }

    /// Runs until the driver shuts down or fails, and signals that by dropping `ended`. Then it sends the remaining messages
    /// until the network is stopped.
    pub(super) fn run(mut self, ended: Sender<()>) {
        self.apply.iter_mut().for_each(ApplyThread::begin);
        let reason = loop {
            match self.turn() {
                Ok(Next::Go) => {}
                Ok(Next::Ready) => break None,
                Ok(Next::Halt(reason)) | Err(reason) => break Some(reason),
            }
        };
        self.raft.finish(reason);
        self.apply.into_iter().for_each(ApplyThread::finish);
        drop(ended);
        // Ignore a network error here, because the node has already stopped.
        let _ = self.net.run(self.router);
    }

    /// Runs one iteration of the loop. The sockets are read only after all earlier messages have been handled, which applies
    /// backpressure to peers that send faster than this node can process.
    fn turn(&mut self) -> Result<Next, String> {
        let polled = self.net.turn(&mut self.router, || Some(self.raft.idle_for()));
        polled.map_err(|error| format!("cannot poll the network sockets: {error}. Restart the node"))?;
        loop {
            let next = self.raft.process();
            // Applying needs no timer of its own, because the driver's ticks run this code several times a second.
            if let Some(apply) = &mut self.apply {
                apply.apply_queued(None)?;
            }
            if !matches!(next, Next::Go) || self.raft.host.inner.is_empty() {
                return Ok(next);
            }
        }
    }
}
