//! The settings of one node, parsed from JSON and validated once.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use store::rocks::RocksOptions;
use thiserror::Error;

/// Name and Raft address of a node of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterNode {
    pub node_id: String,
    /// The node's Raft address, as `host:port`.
    pub address: String,
}

/// Paths of three PEM files: the cluster's CA certificate, this node's certificate (issued for its `node_id`), and its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    pub ca: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

impl TlsFiles {
    /// Reads the files and builds the TLS configuration.
    ///
    /// # Errors
    /// Fails if a file is unreadable or its contents are invalid.
    pub fn load(&self) -> Result<transport::Tls, ConfigError> {
        let fail = |problem: String| ConfigError { field: "tls".to_owned(), problem };
        let read = |path: &PathBuf| {
            let mut text = std::fs::read(path).map_err(|error| fail(format!("{}: {error}", path.display())))?;
            // Some editors add a byte order mark, but the PEM header must be at the start of a line.
            if text.starts_with(BYTE_ORDER_MARK) {
                text.drain(..BYTE_ORDER_MARK.len());
            }
            Ok(text)
        };
        let (ca, certificate, key) = (read(&self.ca)?, read(&self.certificate)?, read(&self.key)?);
        transport::Tls::new(&ca, &certificate, &key).map_err(|error| fail(error.to_string()))
    }
}

/// The role of a node in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// The node stores the log. It is a voter, or a learner that will become a voter.
    #[default]
    Voter,
    /// The node follows the committed log through other nodes. `cluster` lists some nodes to connect to and must not include the
    /// observer itself.
    Observer,
}

/// The settings for [`crate::Service::open`]. Fields missing from the JSON get their values from [`Config::default`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// The node's name, which must be unique in its cluster.
    pub node_id: String,
    pub data_dir: PathBuf,
    pub role: NodeRole,
    /// The `host:port` to listen on for other nodes. Port 0 selects a free port.
    pub raft_listen: String,
    /// The `host:port` that other nodes connect to. If empty, the bound address is used.
    pub raft_advertise: String,
    /// The HTTP address that this node advertises to the other nodes, which pass it on to clients.
    pub http_address: String,
    /// Whether blobs are stored in a bucket. A copy of this node would share it, so even a single node must notice a move.
    pub has_bucket: bool,
    /// The size of the disk that holds `data_dir`, or 0 if it is unknown.
    pub disk_bytes: u64,
    /// The nodes of a new cluster, including this node. Every node needs the same list. An empty list creates a single-node
    /// cluster.
    pub cluster: Vec<ClusterNode>,
    /// Files for mutual TLS between the nodes. Without them, traffic between nodes is not encrypted.
    pub tls: Option<TlsFiles>,
    pub access: transport::PeerAccess,
    /// A file for benchmarks that gets one line for each committed or applied batch. An empty path disables the trace.
    pub apply_trace: PathBuf,
    /// The restored state that the node starts from. It is read from the data directory.
    #[serde(skip)]
    pub seed: Option<codec::log::Seed>,

    pub tick_ms: u64,
    pub election_ticks_min: usize,
    pub election_ticks_max: usize,
    pub heartbeat_ticks: usize,
    /// Duration of an agent's lease on the leader.
    pub lease_ms: u64,
    /// How long an agent may keep starting tasks and steps without hearing from the leader. The time counts from when it sent
    /// its last acknowledged heartbeat. Defaults to three quarters of the lease.
    pub self_fence_ms: Option<u64>,
    /// The heartbeat interval that agents are instructed to use.
    pub heartbeat_ms: u64,
    /// The leader extends a lease only if a quorum has responded within this time.
    pub quorum_fresh_ms: u64,

    /// Maximum number of local commands that are queued or in flight. Further commands are rejected as busy.
    pub proposals_max: usize,
    /// Maximum total encoded size of the local commands that are queued or in flight.
    pub proposal_bytes_max: usize,
    /// Maximum number of requests that are in progress or whose results Python has not collected yet. Further requests are
    /// rejected as busy.
    pub completions_max: usize,
    /// Maximum number of events queued for the raft thread. A full inbox applies backpressure to callers and peers.
    pub inbox_max: usize,
    /// Maximum bytes of log entries written with one sync.
    pub log_batch_bytes_max: usize,
    /// Maximum bytes of log entries applied and written as one batch.
    pub apply_batch_bytes_max: usize,

    /// The state store is flushed after this many bytes of log, or after it has had unflushed changes for `flush_dirty_ms`.
    pub flush_log_bytes: u64,
    pub flush_dirty_ms: u64,
    /// Number of log entries to keep for followers that lag slightly, even though their changes have been flushed to the state
    /// store.
    pub keep_entries: u64,
    /// Bytes of log to keep for lagging followers, unless `keep_entries` is reached first. Four times as much is kept during a
    /// snapshot transfer. The kept entries are read into memory at startup.
    pub keep_bytes: u64,
    /// Rate limit for sending snapshots, in MiB per second.
    pub snapshot_rate_mib: u64,
    /// A voter that is unreachable for this long is replaced by a learner that has caught up. 0 disables replacement.
    pub replace_dead_ms: u64,
    pub log_write_buffer_bytes: usize,
    pub state_write_buffers_bytes: usize,
    pub cache_bytes: usize,
    /// Maximum number of table files that each database keeps open.
    pub open_files_max: u32,
    /// The limits of the HTTP server. They are only checked here, and `main.py` applies them and has their defaults.
    pub connections_max: Option<usize>,
    pub connections_per_address_max: Option<usize>,
    pub idle_connection_s: Option<usize>,
    /// Rate limit for reading rows during a state verification, in bytes per second.
    pub verify_bytes_per_s: u64,
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{field}: {problem}")]
pub struct ConfigError {
    pub field: String,
    pub problem: String,
}

impl Default for Config {
    fn default() -> Self {
        let node = node::Config::new("", 1);
        let rocks = RocksOptions::default();
        Self {
            node_id: String::new(),
            data_dir: PathBuf::new(),
            role: NodeRole::Voter,
            raft_listen: "127.0.0.1:0".to_owned(),
            raft_advertise: String::new(),
            http_address: String::new(),
            has_bucket: false,
            disk_bytes: 0,
            cluster: Vec::new(),
            tls: None,
            access: transport::PeerAccess::default(),
            apply_trace: PathBuf::new(),
            seed: None,
            tick_ms: node.tick_us / 1_000,
            election_ticks_min: node.consensus.election_ticks_min,
            election_ticks_max: node.consensus.election_ticks_max,
            heartbeat_ticks: node.consensus.heartbeat_ticks,
            lease_ms: node.lease_ms,
            self_fence_ms: node.self_fence_ms,
            heartbeat_ms: node.heartbeat_ms,
            quorum_fresh_ms: node.quorum_fresh_ms,
            proposals_max: node.proposals_max,
            proposal_bytes_max: 48 << 20,
            completions_max: 131_072,
            inbox_max: 16_384,
            log_batch_bytes_max: 1 << 20,
            apply_batch_bytes_max: 4 << 20,
            flush_log_bytes: node.flush_log_bytes,
            flush_dirty_ms: node.flush_dirty_ms,
            keep_entries: node.keep_entries,
            keep_bytes: node.keep_bytes,
            snapshot_rate_mib: 32,
            replace_dead_ms: node.replace_dead_ms,
            log_write_buffer_bytes: rocks.log_write_buffer_bytes,
            state_write_buffers_bytes: rocks.state_write_buffers_bytes,
            cache_bytes: rocks.cache_bytes,
            open_files_max: rocks.open_files_max,
            connections_max: None,
            connections_per_address_max: None,
            idle_connection_s: None,
            verify_bytes_per_s: 64 << 20,
        }
    }
}

impl Config {
    /// Parses and validates settings.
    ///
    /// # Errors
    /// Fails if the JSON does not match [`Config`], or if [`Config::validate`] rejects a field.
    pub fn from_json(json: &[u8]) -> Result<Self, ConfigError> {
        let config: Self = serde_json::from_slice(json)
            .map_err(|error| ConfigError { field: "config".to_owned(), problem: error.to_string() })?;
        config.validate()?;
        Ok(config)
    }

    /// Checks each setting and the constraints between settings. [`node::Config::validate`] checks the driver's settings
    /// (invariants.md: fence-before-reassign).
    pub fn validate(&self) -> Result<(), ConfigError> {
        let fail = |field: &str, problem: String| Err(ConfigError { field: field.to_owned(), problem });
        if self.data_dir.as_os_str().is_empty() {
            return fail("data_dir", "must not be empty".to_owned());
        }
        self.listen()?;
        let addresses = std::iter::once(("raft_advertise", &self.raft_advertise)).filter(|(_, a)| !a.is_empty());
        for (field, address) in addresses.chain(self.cluster.iter().map(|n| ("cluster", &n.address))) {
            let port = address.rsplit_once(':').and_then(|(host, port)| (!host.is_empty()).then(|| port.parse::<u16>().ok())?);
            if port.is_none_or(|p| p == 0) {
                return fail(field, format!("must be an address of the form host:port with a non-zero port, got {address:?}"));
            }
        }
        for (at, node) in self.cluster.iter().enumerate() {
            if node.node_id.is_empty() || self.cluster[..at].iter().any(|n| n.node_id == node.node_id) {
                return fail(
                    "cluster",
                    format!("node id {:?} is empty or listed twice. Give every node its own name", node.node_id),
                );
            }
        }
        if !(1..=1_000).contains(&self.tick_ms) {
            return fail("tick_ms", format!("must be between 1 and 1,000, got {}", self.tick_ms));
        }
        for (field, value, low, high) in self.bounds() {
            if !(low..=high).contains(&value) {
                return fail(field, format!("must be between {low} and {high}, got {value}"));
            }
        }
        if self.completions_max < self.proposals_max {
            return fail(
                "completions_max",
                format!("must be at least proposals_max ({}), got {}", self.proposals_max, self.completions_max),
            );
        }
        self.driver(1, String::new()).validate().map_err(|e| ConfigError { field: e.field.to_owned(), problem: e.problem })?;
        self.rocks().validate().map_err(|e| ConfigError { field: "stores".to_owned(), problem: e.to_string() })
    }

    fn bounds(&self) -> Vec<(&'static str, usize, usize, usize)> {
        let optional = [
            ("connections_max", self.connections_max, 16, 1 << 20),
            ("connections_per_address_max", self.connections_per_address_max, 16, 1 << 20),
            ("idle_connection_s", self.idle_connection_s, 5, 86_400),
        ];
        let mut bounds: Vec<_> =
            optional.into_iter().filter_map(|(field, value, low, high)| Some((field, value?, low, high))).collect();
        bounds.extend([
            ("proposals_max", self.proposals_max, 1, 1 << 22),
            // The lower bound leaves room for an 8 MiB batch request. The upper bound ensures that all queued commands fit into
            // one 64 MiB network frame.
            ("proposal_bytes_max", self.proposal_bytes_max, 16 << 20, 56 << 20),
            ("completions_max", self.completions_max, 1, 1 << 24),
            ("inbox_max", self.inbox_max, 64, 1 << 20),
            ("log_batch_bytes_max", self.log_batch_bytes_max, 4 << 10, 64 << 20),
            ("snapshot_rate_mib", self.snapshot_rate_mib as usize, 1, 100_000),
            ("apply_batch_bytes_max", self.apply_batch_bytes_max, 4 << 10, 64 << 20),
        ]);
        bounds
    }

    /// Resolves the address to listen on for other nodes.
    pub fn listen(&self) -> Result<SocketAddr, ConfigError> {
        let problem = |text: String| ConfigError { field: "raft_listen".to_owned(), problem: text };
        let mut found = self
            .raft_listen
            .to_socket_addrs()
            .map_err(|e| problem(format!("cannot resolve {:?}: {e}. Use host:port, such as 127.0.0.1:5000", self.raft_listen)))?;
        found
            .next()
            .ok_or_else(|| problem(format!("{:?} does not resolve to an IP address. Check the host name", self.raft_listen)))
    }

    /// Builds the driver's settings. `address` is the address that other nodes connect to.
    pub fn driver(&self, incarnation: u64, address: String) -> node::Config {
        let mut config = node::Config::new(self.node_id.clone(), incarnation);
        config.expected_nodes = match self.cluster.is_empty() {
            true => vec![(self.node_id.clone(), address.clone())],
            false => self.cluster.iter().map(|n| (n.node_id.clone(), n.address.clone())).collect(),
        };
        config.observer = self.role == NodeRole::Observer;
        config.address = address;
        config.is_address_configured = !self.cluster.is_empty() || self.has_bucket;
        config.seed = self.seed.clone();
        config.disk_bytes = self.disk_bytes;
        config.http_address = self.http_address.clone();
        config.consensus.election_ticks_min = self.election_ticks_min;
        config.consensus.election_ticks_max = self.election_ticks_max;
        config.consensus.heartbeat_ticks = self.heartbeat_ticks;
        config.tick_us = self.tick_ms * 1_000;
        config.lease_ms = self.lease_ms;
        config.self_fence_ms = self.self_fence_ms;
        config.heartbeat_ms = self.heartbeat_ms;
        config.quorum_fresh_ms = self.quorum_fresh_ms;
        config.proposals_max = self.proposals_max;
        config.flush_log_bytes = self.flush_log_bytes;
        config.flush_dirty_ms = self.flush_dirty_ms;
        config.keep_entries = self.keep_entries;
        config.keep_bytes = self.keep_bytes;
        config.replace_dead_ms = self.replace_dead_ms;
        config
    }

    pub fn rocks(&self) -> RocksOptions {
        RocksOptions {
            log_write_buffer_bytes: self.log_write_buffer_bytes,
            state_write_buffers_bytes: self.state_write_buffers_bytes,
            cache_bytes: self.cache_bytes,
            open_files_max: self.open_files_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(change: &str) -> Vec<u8> {
        format!(r#"{{"node_id":"a","data_dir":"/d"{}{change}}}"#, if change.is_empty() { "" } else { "," }).into_bytes()
    }

    #[test]
    fn the_defaults_are_valid() {
        let config = Config::from_json(&json("")).expect("valid");
        assert_eq!(config.driver(1, "h:1".to_owned()).expected_nodes, [("a".to_owned(), "h:1".to_owned())]);
    }

    #[test]
    fn errors_name_the_field() {
        let cases = [
            (r#""raft_listen":"nonsense""#, "raft_listen"),
            (r#""raft_advertise":":70""#, "raft_advertise"),
            (r#""cluster":[{"node_id":"b","address":"b:1"}]"#, "cluster"),
            (r#""cluster":[{"node_id":"a","address":"b:1"},{"node_id":"a","address":"c:1"}]"#, "cluster"),
            (r#""tick_ms":0"#, "tick_ms"),
            (r#""heartbeat_ticks":30"#, "consensus"),
            (r#""completions_max":5"#, "completions_max"),
            (r#""proposal_bytes_max":5"#, "proposal_bytes_max"),
            // With this value, a task could be reassigned before its first agent stops running it.
            (r#""self_fence_ms":4000"#, "self_fence_ms"),
            (r#""cache_bytes":1"#, "stores"),
            (r#""snapshot_rate_mib":0"#, "snapshot_rate_mib"),
            (r#""keep_bytes":1000"#, "keep_bytes"),
            (r#""no_such_field":1"#, "config"),
            (r#""role":"king""#, "config"),
            (r#""role":"observer""#, "cluster"),
            (r#""role":"observer","cluster":[{"node_id":"a","address":"b:1"}]"#, "cluster"),
        ];
        for (change, field) in cases {
            let error = Config::from_json(&json(change)).expect_err(change);
            assert_eq!(error.field, field, "{change}: {error}");
        }
        assert_eq!(Config::from_json(br#"{"node_id":"a"}"#).expect_err("no directory").field, "data_dir");
    }
}
