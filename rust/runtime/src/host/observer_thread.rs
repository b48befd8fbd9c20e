//! Runs an observer's network, driver and state machine on one thread.
//!
//! An observer has no vote and no log to sync, so nothing needs to run while it applies. Passing each batch between three threads
//! would cost more than applying it, which matters when a cluster has a hundred observers.

use std::io;

use crossbeam_channel::{Receiver, Sender, unbounded};
use loops::Next;
use transport::{Net, NetHandle};

use super::apply_thread::ApplyThread;
use super::net::Router;
use super::raft_thread::{RaftThread, ToRaft};
use super::threads::receive;

pub(super) struct ObserverThread {
    net: Net,
    router: Router,
    raft: RaftThread,
    apply: ApplyThread,
}

/// Passes the messages of the other threads on, and wakes the observer's thread, which waits for its sockets.
pub(super) struct Relay {
    from: Receiver<ToRaft>,
    to: Sender<ToRaft>,
    net: NetHandle,
}

impl ObserverThread {
    /// Connects the parts with unbounded channels, because a thread must not wait for itself. Each turn empties them.
    pub(super) fn new(net: Net, mut router: Router, mut raft: RaftThread, mut apply: ApplyThread) -> (Self, Relay) {
        let (own, received) = unbounded();
        (raft.host.apply, apply.requests) = unbounded();
        (router.raft, router.raft_inner, apply.host.raft) = (None, own.clone(), own.clone());
        let relay = Relay { from: std::mem::replace(&mut raft.host.inner, received), to: own, net: raft.host.net.clone() };
        (Self { net, router, raft, apply }, relay)
    }

    /// Runs until the driver has shut down or fails, and drops `ended` then. Afterwards, sends the remaining messages until the
    /// network is stopped.
    pub(super) fn run(mut self, ended: Sender<()>) -> io::Result<()> {
        self.apply.begin();
        let reason = loop {
            match self.turn() {
                Ok(Next::Go) => {}
                Ok(Next::Ready) => break None,
                Ok(Next::Halt(reason)) | Err(reason) => break Some(reason),
            }
        };
        self.raft.finish(reason);
        self.apply.finish();
        drop(ended);
        self.net.run(self.router)
    }

    fn turn(&mut self) -> Result<Next, String> {
        // A tick comes several times a second, which is often enough for the periodic work of the apply side.
        let wait = self.raft.idle_for();
        let polled = self.net.turn(&mut self.router, Some(wait));
        polled.map_err(|error| format!("cannot poll the network sockets: {error}. Restart the node"))?;
        loop {
            let next = self.raft.process(None);
            self.apply.apply_queued(None)?;
            if !matches!(next, Next::Go) || self.raft.host.inner.is_empty() {
                return Ok(next);
            }
        }
    }
}

impl Relay {
    pub(super) fn run(self) {
        while let Ok(message) = receive(&self.from, None) {
            // The send fails only after the observer has stopped.
            let _ = self.to.send(message);
            self.net.wake();
        }
    }
}
