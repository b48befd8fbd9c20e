//! Forms a new cluster and handles nodes with an empty data directory (invariants.md: bootstrap-only-when-all-empty).
//!
//! The node with the lowest name chooses the cluster id and the first configuration, but only when every listed node is connected
//! and reports that it is empty. An empty node that finds an existing cluster waits for an operator to add it. The exception is a
//! node whose Raft id is in the cluster's first configuration. It only missed the start and has never voted, so it joins by
//! itself.
//!
//! A node restored from a backup counts as empty, and the backup's state is called its seed. The cluster forms only if all nodes
//! hold the same seed, and it gets a new cluster id and new Raft ids. Ids derived from the backup would be unsafe, because a node
//! that lost its disk and was restored again could vote twice.

use std::collections::BTreeMap;

use codec::log::{Bootstrap, BootstrapMember, ConfState, HardState, Identity};
use codec::peer::{Hello, Lane, PeerBody, Welcome};
use codec::row::{DrainState, MemberRole, MemberState};
use consensus::{ConsensusError, has_member};

use crate::config::Config;
use crate::driver::Driver;
use crate::effect::Effect;
use crate::event::{AppliedReport, InstalledReport};

#[derive(Default)]
pub struct EmptyPeers {
    peers: BTreeMap<String, Hello>,
}

/// Returns a message for operators that explains why the node has not joined a cluster yet.
pub fn waiting_reason(config: &Config, empty_peers: &EmptyPeers, identity: &Identity) -> String {
    if !identity.retired.is_empty() {
        return damaged_reason(config, empty_peers, identity);
    }
    let raft_id = identity.raft_id;
    if let Some(member) = empty_peers.peers.values().find(|h| h.cluster_id != 0) {
        let name = &config.node_id;
        return format!(
            "cluster {:016x} already exists and does not know this data directory (raft id {raft_id:016x}). If {name} was \
             a member, run `taskquorum cluster replace {name}` against the cluster. Otherwise run `taskquorum cluster add \
             {name} --address {}`",
            member.cluster_id, config.address
        );
    }
    let missing: Vec<&str> = empty_peers.missing(config);
    if !missing.is_empty() {
        return format!(
            "waiting for {} to connect. A new cluster forms only when all listed nodes are running",
            missing.join(", ")
        );
    }
    let agreed = |h: &&Hello| h.expected_nodes != agreement(config);
    if let Some(other) = empty_peers.peers.values().find(agreed) {
        if listed(&other.expected_nodes) == names(config) {
            return format!(
                "{} was not restored from the same backup as this node. Restore the same backup on every node",
                other.node_id
            );
        }
        return format!(
            "{} was started with another node list: {}. Start every node with the same --cluster list",
            other.node_id,
            other.expected_nodes.join(", ")
        );
    }
    "all nodes are connected. Waiting for the node with the lowest name to bootstrap the cluster".into()
}

/// Returns the message for a node whose data directory was damaged. Such a node waits for the others and never starts a new
/// cluster.
fn damaged_reason(config: &Config, empty_peers: &EmptyPeers, identity: &Identity) -> String {
    let name = &config.node_id;
    let begun = format!("this node's data directory was damaged, so its old identity is retired: {}. ", identity.damaged);
    let others: Vec<&str> = empty_peers.peers.values().filter(|h| !h.retired.is_empty()).map(|h| h.node_id.as_str()).collect();
    if empty_peers.peers.values().any(|h| h.cluster_id != 0) && others.is_empty() {
        return format!(
            "{begun}The leader readmits {name} automatically once a majority of the voters is up. If that does not \
             happen, run `taskquorum cluster replace {name}` against the cluster"
        );
    }
    let too = if others.is_empty() { String::new() } else { format!("These nodes are also damaged: {}. ", others.join(", ")) };
    format!(
        "{begun}{too}If a majority of the nodes is damaged, the cluster stays stopped to avoid losing data. No files were \
         deleted. To recover, stop the damaged nodes, put their original files back from an intact disk or copy (`log`, \
         `witness`, `identity` and `state-*`, replacing the new ones), and start them again. Alternatively, restore a \
         backup into a new cluster"
    )
}

/// Returns the sorted names of the expected nodes, as every node sends them in its `Hello`.
pub fn names(config: &Config) -> Vec<String> {
    let mut names: Vec<String> = config.expected_nodes.iter().map(|(name, _)| name.clone()).collect();
    names.sort();
    names
}

/// Prefix that marks the digest of a restored backup in the list that nodes must agree on. No node id starts with it.
const SEED_MARK: char = '~';

/// Returns the list that nodes send in their `Hello` and must agree on to form a cluster: the node names and, after a restore,
/// the digest of the backup.
pub fn agreement(config: &Config) -> Vec<String> {
    let mut agreed = names(config);
    agreed.extend(config.seed.iter().map(|seed| {
        let hex: String = seed.digest.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{SEED_MARK}{hex}")
    }));
    agreed
}

/// Returns the node names from a list built by [`agreement`], without the digest of the backup.
fn listed(agreed: &[String]) -> Vec<String> {
    agreed.iter().filter(|name| !name.starts_with(SEED_MARK)).cloned().collect()
}

impl EmptyPeers {
    pub fn peer_up(&mut self, hello: &Hello) {
        self.peers.insert(hello.node_id.clone(), hello.clone());
    }

    pub fn peer_down(&mut self, raft_id: u64) {
        self.peers.retain(|_, h| h.raft_id != raft_id);
    }

    fn missing<'c>(&self, config: &'c Config) -> Vec<&'c str> {
        let others = config.expected_nodes.iter().map(|(name, _)| name.as_str());
        others.filter(|name| *name != config.node_id && !self.peers.contains_key(*name)).collect()
    }

    /// Returns the first configuration if this node has the lowest name and all other nodes are connected, empty and in
    /// agreement.
    pub fn bootstrap(&self, config: &Config, raft_id: u64, wall_us: u64) -> Option<Bootstrap> {
        let names = names(config);
        if names.first() != Some(&config.node_id) || !self.missing(config).is_empty() {
            return None;
        }
        let mut members = vec![BootstrapMember { node_id: config.node_id.clone(), raft_id, address: config.address.clone() }];
        let mut machine_version = machine::MACHINE_VERSION;
        for name in names.iter().filter(|n| **n != config.node_id) {
            let hello = self.peers.get(name)?;
            // A node that gave up an earlier identity after disk damage used to belong to a cluster. Forming a new cluster with
            // it would hide that the old cluster's data was lost.
            if hello.cluster_id != 0 || !hello.retired.is_empty() || hello.expected_nodes != agreement(config) {
                return None;
            }
            let address = config.expected_nodes.iter().find(|(n, _)| n == name).map(|(_, a)| a.clone())?;
            members.push(BootstrapMember { node_id: name.clone(), raft_id: hello.raft_id, address });
            machine_version = machine_version.min(hello.machine_version_max);
        }
        // Both inputs are random. The id must not be 0, which means "no cluster".
        let cluster_id = (config.incarnation.rotate_left(17) ^ raft_id).max(1);
        let disk_bytes = if machine_version >= codec::SAFE_DEFAULTS_VERSION { config.disk_bytes } else { 0 };
        Some(Bootstrap { cluster_id, members, wall_us, seed: config.seed.clone(), machine_version, disk_bytes })
    }
}

/// Returns true if the initial configuration of a new cluster includes this node, and starts from the same backup as this node
/// (or neither has a backup).
pub fn names_this_node(bootstrap: &Bootstrap, config: &Config, raft_id: u64) -> bool {
    let node_id = &config.node_id;
    bootstrap.cluster_id != 0
        && bootstrap.seed == config.seed
        && bootstrap.members.iter().any(|m| m.raft_id == raft_id && m.node_id == *node_id)
}

impl Driver {
    pub(super) fn peer_up(&mut self, hello: Hello) {
        if !self.membership_handler().meet(&hello) || self.observers_handler().up(&hello) {
            return;
        }
        self.node.peers.up(&hello);
        self.node.peers.heard(hello.raft_id, self.node.now_us, self.node.wall_us);
        let raft_id = hello.raft_id;
        self.integrity_handler().peer_up(raft_id);
        if self.node.identity.cluster_id == 0 {
            self.empty_peers.peer_up(&hello);
            if let Err(error) = self.try_bootstrap() {
                self.node.halt(format!(
                    "cannot start Raft with the cluster's first configuration: {error}. Check that all nodes run the same \
                     release with the same --cluster list"
                ));
            }
            return;
        }
        if hello.cluster_id == 0
            && let Some(bootstrap) = &self.node.identity.bootstrap
            && bootstrap.members.iter().any(|m| m.raft_id == raft_id)
            && self.node.consensus.as_ref().is_some_and(|c| has_member(c.configuration(), raft_id))
        {
            // The peer is a founding member that missed the bootstrap message. It has never voted, so resending is safe.
            self.node.effects.push(Effect::Send {
                to: raft_id,
                lane: Lane::Control,
                body: PeerBody::Bootstrap(bootstrap.clone()),
            });
        }
        if hello.cluster_id != 0 {
            self.send_report(raft_id, false);
        }
        if self.node.consensus.as_ref().is_some_and(|c| c.leader() == raft_id) {
            self.proposers.resend_all();
            self.reads.give_up();
        }
    }

    /// Handles the leader's message that this node has been admitted to the cluster.
    pub(super) fn welcome(&mut self, welcome: Welcome) {
        let Welcome { raft_id, bootstrap, members } = welcome;
        let Some(bootstrap) = bootstrap.filter(|b| raft_id == self.node.identity.raft_id && b.cluster_id != 0) else { return };
        if self.node.identity.cluster_id == 0 {
            if let Err(error) = self.enter_cluster(bootstrap) {
                return self.node.halt(format!(
                    "cannot start Raft with the cluster's first configuration: {error}. Check that this node runs the \
                     same release as the cluster"
                ));
            }
        } else if self.node.identity.cluster_id != bootstrap.cluster_id {
            return;
        }
        self.membership.welcomed(members);
        self.membership_handler().dial();
    }

    pub(super) fn try_bootstrap(&mut self) -> Result<(), ConsensusError> {
        if self.node.consensus.is_some() || !self.node.identity.retired.is_empty() {
            return Ok(());
        }
        let Some(bootstrap) = self.empty_peers.bootstrap(&self.node.config, self.node.identity.raft_id, self.node.wall_us) else {
            return Ok(());
        };
        let others: Vec<u64> =
            bootstrap.members.iter().map(|m| m.raft_id).filter(|id| *id != self.node.identity.raft_id).collect();
        self.enter_cluster(bootstrap.clone())?;
        for to in others {
            self.node.effects.push(Effect::Send { to, lane: Lane::Control, body: PeerBody::Bootstrap(bootstrap.clone()) });
        }
        Ok(())
    }

    pub(super) fn enter_cluster(&mut self, bootstrap: codec::log::Bootstrap) -> Result<(), ConsensusError> {
        let mut voters: Vec<u64> = bootstrap.members.iter().map(|m| m.raft_id).collect();
        voters.sort_unstable();
        let members = bootstrap
            .members
            .iter()
            .map(|m| crate::event::Member {
                node_id: m.node_id.clone(),
                raft_id: m.raft_id,
                address: m.address.clone(),
                drain: DrainState::None,
                role: MemberRole::Voter,
                state: MemberState::Active,
                replaces: Vec::new(),
                fenced: false,
                lacks_blobs: false,
            })
            .collect();
        self.node.identity.cluster_id = bootstrap.cluster_id;
        self.node.identity.bootstrap = Some(bootstrap.clone());
        self.node.effects.push(Effect::Bootstrap(self.node.identity.clone()));
        let configuration = ConfState { voters, ..ConfState::default() };
        let mut report = AppliedReport { members: Some(members), cluster_us: bootstrap.wall_us, ..AppliedReport::default() };
        let (mut hard_state, mut base) = (HardState::default(), (0, 0));
        if let Some(seed) = &bootstrap.seed {
            // Only the log position, time and revision are taken from the backup here. The runtime reports the rest of the
            // restored state later with `SnapshotInstalled`.
            base = (machine::SEED_INDEX, machine::SEED_TERM);
            hard_state = HardState { term: base.1, vote: 0, commit: base.0 };
            report.cluster_us = seed.cluster_us;
            report.revision = machine::seed_revision(seed.revision, &bootstrap);
        }
        (report.index, report.term) = base;
        let loaded = InstalledReport { report, proposer_known: false };
        self.start_consensus(hard_state, configuration, base, crate::SavedEntries::default(), loaded)
    }
}

#[cfg(test)]
mod tests {
    use codec::peer::Hello;

    use codec::log::Identity;

    use super::{EmptyPeers, agreement, names, waiting_reason};
    use crate::Config;

    fn config(name: &str) -> Config {
        let mut config = Config::new(name, 99);
        config.expected_nodes = ["n1", "n2", "n3"].map(|n| (n.to_owned(), format!("{n}:1"))).to_vec();
        config
    }

    fn hello(name: &str, raft_id: u64, cluster_id: u64) -> Hello {
        Hello {
            node_id: name.into(),
            raft_id,
            cluster_id,
            expected_nodes: names(&config("n1")),
            machine_version_max: machine::MACHINE_VERSION,
            ..Hello::default()
        }
    }

    #[test]
    fn the_lowest_name_bootstraps_once_all_nodes_are_empty_and_connected() {
        let mut empty_peers = EmptyPeers::default();
        empty_peers.peer_up(&hello("n2", 2, 0));
        assert_eq!(empty_peers.bootstrap(&config("n1"), 1, 0), None, "n3 is missing");
        empty_peers.peer_up(&hello("n3", 3, 0));
        assert_eq!(empty_peers.bootstrap(&config("n2"), 2, 0), None, "n2 is not the lowest name");
        let bootstrap = empty_peers.bootstrap(&config("n1"), 1, 0).expect("all nodes are connected");
        assert_eq!(bootstrap.members.iter().map(|m| m.raft_id).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(bootstrap.machine_version, machine::MACHINE_VERSION);
    }

    #[test]
    fn a_cluster_with_a_node_of_the_previous_release_starts_at_the_floor() {
        let mut empty_peers = EmptyPeers::default();
        empty_peers.peer_up(&Hello { machine_version_max: codec::MACHINE_VERSION_FLOOR, ..hello("n2", 2, 0) });
        empty_peers.peer_up(&hello("n3", 3, 0));
        let bootstrap = empty_peers.bootstrap(&config("n1"), 1, 0).expect("all nodes are connected");
        assert_eq!(bootstrap.machine_version, codec::MACHINE_VERSION_FLOOR);
    }

    /// Nodes whose directories were damaged look empty, but they must not form a new cluster.
    #[test]
    fn a_damaged_node_prevents_bootstrap() {
        let mut empty_peers = EmptyPeers::default();
        empty_peers.peer_up(&Hello { retired: vec![22], damaged: "log".into(), ..hello("n2", 2, 0) });
        empty_peers.peer_up(&hello("n3", 3, 0));
        assert_eq!(empty_peers.bootstrap(&config("n1"), 1, 0), None);
        let identity = Identity { raft_id: 1, retired: vec![11], damaged: "log/000007.log: short".into(), ..Identity::default() };
        let said = waiting_reason(&config("n1"), &empty_peers, &identity);
        assert!(said.contains("000007.log") && said.contains("n2") && said.contains("put their original files back"), "{said}");
    }

    #[test]
    fn restored_nodes_bootstrap_only_with_the_same_backup() {
        let seed = |digest: u8| codec::log::Seed { digest: vec![digest; 16], ..Default::default() };
        let restored = |name: &str, digest: u8| Config { seed: Some(seed(digest)), ..config(name) };
        let says = |name: &str, id: u64, config: &Config| Hello { expected_nodes: agreement(config), ..hello(name, id, 0) };
        let mut empty_peers = EmptyPeers::default();
        empty_peers.peer_up(&says("n2", 2, &restored("n2", 7)));
        for other in [config("n3"), restored("n3", 8)] {
            empty_peers.peer_up(&says("n3", 3, &other));
            assert_eq!(empty_peers.bootstrap(&restored("n1", 7), 1, 0), None);
            assert!(
                waiting_reason(&restored("n1", 7), &empty_peers, &Identity { raft_id: 1, ..Identity::default() })
                    .contains("not restored from the same backup")
            );
        }
        assert_eq!(empty_peers.bootstrap(&config("n1"), 1, 0), None, "an empty node must not bootstrap with restored nodes");
        empty_peers.peer_up(&says("n3", 3, &restored("n3", 7)));
        let bootstrap = empty_peers.bootstrap(&restored("n1", 7), 1, 0).expect("all nodes hold the same backup");
        assert_eq!((bootstrap.members.len(), bootstrap.seed), (3, Some(seed(7))));
    }

    #[test]
    fn a_member_of_an_existing_cluster_prevents_bootstrap() {
        let mut empty_peers = EmptyPeers::default();
        empty_peers.peer_up(&hello("n2", 2, 0));
        empty_peers.peer_up(&hello("n3", 3, 77));
        assert_eq!(empty_peers.bootstrap(&config("n1"), 1, 0), None);
    }
}
