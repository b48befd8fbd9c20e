//! Raises the cluster's state machine version (invariants.md: version-gates-apply).
//!
//! The leader raises older data to the floor at once, because the handshake keeps out every member that lacks the floor. It raises
//! the version further only when every member supports that, which happens when the last node is upgraded.

use codec::MACHINE_VERSION_FLOOR;
use codec::command::{Body, RaiseVersion};
use codec::row::MemberRole;
use machine::MACHINE_VERSION;

use crate::driver::leader::Leader;
use crate::driver::node::Node;
use crate::event::{Member, Micros};
use crate::observers::Observers;

/// Delay before a raise that has not been applied is proposed again. A duplicate has no effect.
const RAISE_AGAIN_US: Micros = 1_000_000;

/// Returns the highest version that the member supports, or `None` if it has not reported one.
fn supported_by(member: &Member, node: &Node, observers: &Observers) -> Option<u32> {
    match member.role {
        _ if member.raft_id == node.identity.raft_id => Some(MACHINE_VERSION),
        MemberRole::Observer => observers.machine_version_max(member.raft_id),
        _ => node.peers.machine_version_max(member.raft_id),
    }
}

/// Returns the version that the cluster can use with these members, if it is above the current version.
fn next_version(current: u32, members: impl Iterator<Item = Option<u32>>) -> Option<u32> {
    let common = members.map(Option::unwrap_or_default).fold(MACHINE_VERSION, u32::min);
    Some(common.max(MACHINE_VERSION_FLOOR)).filter(|next| *next > current)
}

/// Returns an alert that names the members which keep the cluster below this release's version, if there are any.
pub(crate) fn alert(node: &Node, observers: &Observers) -> Option<String> {
    // The version is 0 until this node has received the cluster's state.
    if !(1..MACHINE_VERSION).contains(&node.machine_version) {
        return None;
    }
    let describe = |member: &Member| match supported_by(member, node, observers) {
        None => Some(format!("{} has not reported its version", member.node_id)),
        Some(version) if version < MACHINE_VERSION => Some(format!("{} runs an earlier release", member.node_id)),
        Some(_) => None,
    };
    let reasons: Vec<String> = node.peers.members().iter().filter_map(describe).collect();
    (!reasons.is_empty()).then(|| {
        format!(
            "unfinished upgrade: the cluster stays at machine version {} instead of {MACHINE_VERSION}, because {}. Upgrade and \
             start every node, and remove a node that no longer exists with `taskquorum cluster remove`",
            node.machine_version,
            reasons.join(", ")
        )
    })
}

impl Leader {
    /// Proposes the highest version that the cluster can use.
    pub(crate) fn raise_version(&mut self, node: &Node, observers: &Observers) {
        if node.machine_version >= MACHINE_VERSION || node.now_us < self.next_raise_us {
            return;
        }
        let members = node.peers.members().iter().map(|member| supported_by(member, node, observers));
        if let Some(machine_version) = next_version(node.machine_version, members) {
            self.next_raise_us = node.now_us + RAISE_AGAIN_US;
            self.push(Body::RaiseVersion(RaiseVersion { machine_version }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Option<u32> = Some(MACHINE_VERSION);

    fn next(current: u32, members: &[Option<u32>]) -> Option<u32> {
        next_version(current, members.iter().copied())
    }

    #[test]
    fn the_member_with_the_oldest_release_limits_the_version() {
        assert_eq!(next(MACHINE_VERSION_FLOOR, &[NEW; 3]), NEW);
        assert_eq!(next(MACHINE_VERSION_FLOOR, &[NEW, Some(MACHINE_VERSION_FLOOR), NEW]), None);
        assert_eq!(next(MACHINE_VERSION_FLOOR, &[NEW, None, NEW]), None, "one member has not reported its version");
        assert_eq!(next(1, &[Some(MACHINE_VERSION + 1); 3]), NEW, "the version must not exceed what this release supports");
        assert_eq!(next(MACHINE_VERSION, &[NEW; 3]), None);
    }

    #[test]
    fn a_dead_member_does_not_keep_old_data_below_the_floor() {
        assert_eq!(next(1, &[NEW, None, NEW]), Some(MACHINE_VERSION_FLOOR));
    }
}
