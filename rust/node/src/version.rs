//! Raises the cluster's state machine version once every member supports a higher version, which happens when the last node is
//! upgraded (invariants.md: version-gates-apply).

use codec::command::{Body, RaiseVersion};
use codec::row::MemberRole;
use machine::MACHINE_VERSION;

use crate::driver::leader::Leader;
use crate::driver::node::Node;
use crate::observers::Observers;

/// Returns the highest version that all members support, if it is above the current version.
fn next_version(current: u32, members: impl Iterator<Item = u32>) -> Option<u32> {
    Some(members.fold(MACHINE_VERSION, u32::min)).filter(|all| *all > current)
}

impl Leader {
    /// Proposes the highest version that all members support, at most once per leadership.
    pub(crate) fn raise_version(&mut self, node: &Node, observers: &Observers) {
        if node.machine_version >= MACHINE_VERSION || self.version_asked {
            return;
        }
        let own = node.identity.raft_id;
        let observed = observers.machine_versions();
        let can = |raft_id: u64, role: MemberRole| match role {
            _ if raft_id == own => MACHINE_VERSION,
            MemberRole::Observer => observed.get(&raft_id).copied().unwrap_or(0),
            _ => node.peers.machine_version_max(raft_id),
        };
        let members = node.peers.members().iter().map(|member| can(member.raft_id, member.role));
        if let Some(machine_version) = next_version(node.machine_version, members) {
            self.version_asked = true;
            self.push(Body::RaiseVersion(RaiseVersion { machine_version }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_with_the_oldest_release_limits_the_version() {
        let next = |current, members: &[u32]| next_version(current, members.iter().copied());
        assert_eq!(next(1, &[MACHINE_VERSION; 3]), Some(MACHINE_VERSION));
        assert_eq!(next(1, &[MACHINE_VERSION, 0, MACHINE_VERSION]), None, "one member has not reported its version");
        assert_eq!(
            next(1, &[MACHINE_VERSION + 1; 3]),
            Some(MACHINE_VERSION),
            "the version must not exceed what this release supports"
        );
        assert_eq!(next(MACHINE_VERSION, &[MACHINE_VERSION; 3]), None);
    }
}
