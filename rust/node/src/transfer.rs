//! Handing leadership to another member: on request, and before this node stops.

use consensus::Consensus;

use crate::driver::node::Node;
use crate::effect::Effect;
use crate::event::{Micros, Token};

/// Longer than an election needs: then a node that leads stops all the same.
const STOP_US: Micros = 1_500_000;

#[derive(Default)]
pub(crate) struct Transfers {
    /// Callers that wait: token, the member that is to lead, deadline.
    open: Vec<(Token, u64, Micros)>,
    /// This node stops as soon as another one leads, and at this time in any case.
    stopping: Option<Micros>,
}

impl Transfers {
    pub(crate) fn begin(&mut self, node: &mut Node, token: Token, to: Option<&str>, deadline_us: Micros) {
        if !node.is_leader() {
            return node.complete_task(token, false, "this node is not the leader");
        }
        let target = match to {
            Some(name) => node.peers.raft_id(name),
            None => node.most_caught_up_of(|_| true),
        };
        match target {
            None => {
                let no_member = |name| format!("{name} is no member of the cluster");
                node.complete_task(token, false, to.map_or("no other member can lead".into(), no_member));
            }
            Some(raft_id) if raft_id == node.identity.raft_id => node.complete_task(token, true, "it leads already"),
            Some(raft_id) => {
                if let Some(consensus) = &mut node.consensus {
                    consensus.transfer_leader(raft_id);
                }
                self.open.push((token, raft_id, deadline_us));
            }
        }
    }

    /// Part of a tick: answers callers whose transfer is over.
    pub(crate) fn tick(&mut self, node: &mut Node) {
        let leader = node.consensus.as_ref().map_or(0, Consensus::leader);
        let (now_us, own) = (node.now_us, node.identity.raft_id);
        self.open.retain(|(token, to, deadline_us)| {
            if leader == *to || (leader != 0 && leader != own) {
                node.complete_task(*token, leader == *to, "");
            } else if now_us >= *deadline_us {
                node.complete_task(*token, false, "leadership did not move before the deadline");
            } else {
                return true;
            }
            false
        });
        if !node.is_leader() {
            self.finish_stop(node);
        }
    }

    /// Part of a tick: no other member took leadership over in time.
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

    /// This node is to stop: a leader hands over first.
    pub(crate) fn stop(&mut self, node: &mut Node) {
        let target = if node.is_leader() { node.most_caught_up_of(|_| true) } else { None };
        match (target, &mut node.consensus) {
            (Some(to), Some(consensus)) => {
                consensus.transfer_leader(to);
                self.stopping = Some(node.now_us + STOP_US);
            }
            _ => node.effects.push(Effect::StopReady),
        }
    }
}
