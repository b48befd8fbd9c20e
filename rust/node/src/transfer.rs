//! Transfers leadership to another member, on request or before this node stops.

use consensus::Consensus;

use crate::driver::node::Node;
use crate::effect::Effect;
use crate::event::{Micros, Token};

/// Time that a stopping leader waits for the transfer before it stops anyway. It is longer than an election takes.
const STOP_US: Micros = 1_500_000;

#[derive(Default)]
pub(crate) struct Transfers {
    /// Waiting callers, as (token, Raft id of the target, deadline).
    open: Vec<(Token, u64, Micros)>,
    /// Set while the node is stopping: it stops once it is no longer the leader, or at this time at the latest.
    stopping: Option<Micros>,
}

impl Transfers {
    pub(crate) fn begin(&mut self, node: &mut Node, token: Token, to: Option<&str>, deadline_us: Micros) {
        if !node.is_leader() {
            return node.complete_task(
                token,
                false,
                "this node is not the leader. Find the leader with `taskquorum cluster status` and send the request there",
            );
        }
        let target = match to {
            Some(name) => node.peers.raft_id(name),
            None => node.most_caught_up_of(|_| true),
        };
        match target {
            None => {
                let no_member =
                    |name| format!("{name} is not a member of the cluster. List the members with `taskquorum cluster status`");
                node.complete_task(
                    token,
                    false,
                    to.map_or(
                        "no other voter is available to take over leadership. Start or add another voter first".into(),
                        no_member,
                    ),
                );
            }
            Some(raft_id) if raft_id == node.identity.raft_id => {
                node.complete_task(token, true, "the node is already the leader")
            }
            Some(raft_id) => {
                if let Some(consensus) = &mut node.consensus {
                    consensus.transfer_leader(raft_id);
                }
                self.open.push((token, raft_id, deadline_us));
            }
        }
    }

    /// Completes the transfers that have finished or timed out. Called on every tick.
    pub(crate) fn tick(&mut self, node: &mut Node) {
        let leader = node.consensus.as_ref().map_or(0, Consensus::leader);
        let (now_us, own) = (node.now_us, node.identity.raft_id);
        self.open.retain(|(token, to, deadline_us)| {
            if leader == *to || (leader != 0 && leader != own) {
                node.complete_task(*token, leader == *to, "");
            } else if now_us >= *deadline_us {
                node.complete_task(
                    *token,
                    false,
                    "leadership was not transferred before the timeout. Check that the target is a healthy voter, then retry",
                );
            } else {
                return true;
            }
            false
        });
        if !node.is_leader() {
            self.finish_stop(node);
        }
    }

    /// Lets a stopping node exit if no other member took over leadership in time. Called on every tick.
    pub(crate) fn expire_stop(&mut self, node: &mut Node) {
        if self.stopping.is_some_and(|at| node.now_us >= at) {
            self.finish_stop(node);
        }
    }

    fn finish_stop(&mut self, node: &mut Node) {
        if self.stopping.take().is_some() {
            node.effects.push(Effect::StopReady);
        }
    }

    /// Starts stopping this node. A leader transfers leadership first.
    pub(crate) fn stop(&mut self, node: &mut Node) {
        if hand_over(node) {
            self.stopping = Some(node.now_us + STOP_US);
        } else {
            node.effects.push(Effect::StopReady);
        }
    }
}

/// Starts a transfer to the voter that is most up to date. Returns false if this node is not the leader, or there is no such
/// voter.
pub(crate) fn hand_over(node: &mut Node) -> bool {
    let target = if node.is_leader() { node.most_caught_up_of(|_| true) } else { None };
    let (Some(to), Some(consensus)) = (target, &mut node.consensus) else { return false };
    consensus.transfer_leader(to);
    true
}
