//! Tracks the snapshots that this node has received, and the callers that requested a local snapshot.

use crate::driver::node::Node;
use crate::effect::Effect;
use crate::event::Token;

/// A snapshot that has been received and passed to Raft, but is not installed yet.
pub(crate) struct Incoming {
    pub(crate) from: u64,
    pub(crate) transfer: u64,
    pub(crate) index: u64,
    pub(crate) state_dir: String,
}

#[derive(Default)]
pub(crate) struct Snapshots {
    /// Callers that are waiting for a snapshot of this node's state.
    requested: Vec<Token>,
    received: Vec<Incoming>,
    installing: Option<Incoming>,
}

impl Snapshots {
    pub(crate) fn request(&mut self, token: Token) {
        self.requested.push(token);
    }

    /// Notifies the waiting callers that the snapshot was created or has failed.
    pub(crate) fn complete_requests(&mut self, node: &mut Node, done: bool, detail: &str) {
        for token in std::mem::take(&mut self.requested) {
            node.complete_task(token, done, detail);
        }
    }

    pub(crate) fn receive(&mut self, incoming: Incoming) {
        self.received.push(incoming);
    }

    /// Marks the snapshot at `index` as being installed and returns the directory that holds its state.
    pub(crate) fn install(&mut self, index: u64) -> String {
        let at = self.received.iter().position(|incoming| incoming.index == index);
        self.installing = at.map(|at| self.received.swap_remove(at));
        self.installing.as_ref().map(|incoming| incoming.state_dir.clone()).unwrap_or_default()
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Notifies the sender that its snapshot has been installed.
    pub(crate) fn installed(&mut self, node: &mut Node, index: u64) {
        if let Some(Incoming { from, transfer, .. }) = self.installing.take() {
            node.effects.push(Effect::AnswerSnapshot { to: from, transfer, index, installed: true, reason: String::new() });
        }
    }

    /// Rejects and deletes the received snapshots that Raft ignored because this node is already past them.
    pub(crate) fn refuse_received(&mut self, node: &mut Node) {
        for Incoming { from, transfer, index, state_dir } in std::mem::take(&mut self.received) {
            node.effects.push(Effect::DropSnapshot { state_dir });
            let reason = format!("the receiving node is already past log index {index}");
            node.effects.push(Effect::AnswerSnapshot { to: from, transfer, index, installed: false, reason });
        }
    }
}
