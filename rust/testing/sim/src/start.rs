//! Starts and stops the simulated node processes and manages the connections between them.

use codec::log::Identity;
use codec::peer::{Hello, PeerBody};
use loops::{LogRequest, SnapshotNews, write_first_rows};
use machine::{MACHINE_VERSION, Machine};
use node::{ApplyDriver, ApplyError, Config, Driver, Event, NodeDriver, ObserverDriver, ObserverStart, Start};
use store::memory::MemoryState;
use store::{StateStore, meta_of};

use crate::disk::{Crash, Disk};
use crate::host::{Host, Part, Process, Shadow};
use crate::invariant::Violation;
use crate::world::{Delivery, SimEvent, World};

pub fn node_id(at: usize) -> String {
    format!("n{:03}", at + 1)
}

/// Loads a node's state machine. Returns `None` if the node does not belong to a cluster yet.
fn load_rows(rows: &MemoryState, identity: &Identity, incarnation: u64) -> Result<Option<ApplyDriver>, ApplyError> {
    if identity.cluster_id == 0 {
        return Ok(None);
    }
    if let (Ok(None), Some(bootstrap)) = (meta_of(rows), &identity.bootstrap) {
        // The previous process ended after saving its identity but before writing the initial rows.
        write_first_rows(rows, bootstrap).expect("the state should be usable");
    }
    ApplyDriver::load(rows, incarnation).map(Some)
}

impl World {
    /// Creates the hosts with empty disks. If the run has observers or an upgrade, it also writes an already formed cluster to
    /// the disks, because the normal bootstrap includes only voters and uses the newest machine version.
    pub(crate) fn make_hosts(&mut self) {
        let members = self.options.voters + self.options.observers;
        let count = members + self.budget.spares;
        let identities = (0..count).map(|at| Identity { raft_id: at as u64 + 1, node_id: node_id(at), ..Identity::default() });
        let identities: Vec<Identity> = identities.collect();
        for (at, identity) in identities.into_iter().enumerate() {
            let clock = crate::clock::Clock::new(&mut self.rng, self.budget.skew_ms_max);
            self.hosts.push(Host {
                part: if at < members { Part::Member } else { Part::Spare },
                observer: (self.options.voters..members).contains(&at),
                raft_id: identity.raft_id,
                node_id: identity.node_id.clone(),
                disk: Disk::new(identity),
                clock,
                process: None,
                number: 0,
                slow_disk: (0, 0),
                disk_stalled_until: 0,
                fail_next_write: false,
                apply_stalled_until: 0,
                restart_at: None,
            });
        }
        if self.options.observers > 0 || self.budget.upgrade_us > 0 {
            self.form_cluster();
        }
    }

    pub(crate) fn config(&self, at: usize, incarnation: u64) -> Config {
        let name = self.hosts[at].node_id.clone();
        let mut config = Config::new(name.clone(), incarnation);
        config.address = format!("{name}:1");
        config.expected_nodes = (0..self.options.voters).map(|n| (node_id(n), format!("{}:1", node_id(n)))).collect();
        config.observer = self.hosts[at].observer;
        if !config.observer && !config.expected_nodes.iter().any(|(known, _)| *known == name) {
            config.expected_nodes.push((name.clone(), format!("{name}:1")));
        }
        config.keep_entries = self.budget.keep_entries;
        config.flush_dirty_ms = self.budget.flush_dirty_ms;
        config.flush_log_bytes = 256 << 10;
        config.consensus.tail_bytes_max = self.budget.tail_bytes_max;
        config.consensus.message_bytes_max = self.budget.message_bytes_max;
        config
    }

    /// Starts the process of a node from its disk.
    pub(crate) fn start(&mut self, at: usize) -> Result<(), Violation> {
        let incarnation = self.rng.number() >> 16 | 1;
        let config = self.config(at, incarnation);
        let now = self.now;
        let host = &mut self.hosts[at];
        host.number += 1;
        host.restart_at = None;
        host.clock.restart(now, &mut self.rng);
        let found = match host.disk.open() {
            Ok(found) => found,
            Err(error) if host.disk.is_rotten() => {
                // This is the correct behaviour. A node with a damaged disk refuses to start and keeps its files.
                self.trace.say(now, || format!("n{}: refuses its directory: {error}", at + 1));
                return Ok(());
            }
            Err(error) => return Err(self.violation("durability", format!("n{} cannot open its directory: {error}", at + 1))),
        };
        let apply = match load_rows(&host.disk.state, &found.identity, incarnation) {
            Ok(apply) => apply,
            Err(error) => return Err(self.violation("durability", format!("n{} cannot load its rows: {error}", at + 1))),
        };
        let shadow = Shadow::new(&found.base, &found.entries);
        let hello = Hello {
            node_id: host.node_id.clone(),
            raft_id: host.raft_id,
            incarnation,
            machine_version_max: MACHINE_VERSION,
            expected_nodes: node::expected_names(&config),
            address: config.address.clone(),
            duplex: host.observer,
            ..Hello::default()
        };
        let mut entries = node::SavedEntries::default();
        entries.extend(found.entries, apply.as_ref().map_or(0, |apply| apply.loaded_report().report.index));
        let start = Start {
            identity: found.identity,
            hard_state: found.hard_state,
            base: found.base,
            entries,
            configuration: apply.as_ref().map(|a| a.machine().configuration()).unwrap_or_default(),
            loaded: apply.as_ref().map(ApplyDriver::loaded_report),
            now_us: host.clock.mono_us(now),
            wall_us: host.clock.wall_us(now),
        };
        let driver = if host.observer {
            let Start { identity, configuration, loaded, now_us, wall_us, .. } = start;
            NodeDriver::Observer(ObserverDriver::new(config, ObserverStart { identity, configuration, loaded, now_us, wall_us }))
        } else {
            match Driver::new(config, start) {
                Ok(driver) => NodeDriver::Voter(driver),
                Err(error) => return Err(self.violation("durability", format!("n{} cannot start: {error}", at + 1))),
            }
        };
        host.process = Some(Process::new(driver, apply, hello, shadow));
        self.invariants.started(&self.hosts, at).map_err(|v| v.at(now))?;
        self.trace.fold(now, 5, at as u64, incarnation);
        self.trace.say(now, || format!("n{}: starts", at + 1));
        self.wake(at, now + 10);
        for other in 0..self.hosts.len() {
            if other != at && self.hosts[other].up() && self.wanted(at, other) {
                self.dial_soon(at, other);
            }
        }
        Ok(())
    }

    /// Stops a node's process and applies the effects of the crash to its disk.
    pub(crate) fn stop(&mut self, at: usize, how: Crash) {
        let host = &mut self.hosts[at];
        let Some(process) = host.process.take() else { return };
        host.number += 1;
        host.fail_next_write = false;
        host.slow_disk = (0, 0);
        let writing = match process.log_work {
            Some(LogRequest::Persist(writing)) => Some(writing),
            _ => None,
        };
        let fate = host.disk.crash(how, writing, &mut self.rng);
        self.report.restarts += 1;
        self.trace.fold(self.now, 6, at as u64, how as u64);
        self.trace.say(self.now, || format!("n{}: ends ({how:?}), {fate}", at + 1));
        self.invariants.stopped(&self.hosts, at);
        for other in 0..self.hosts.len() {
            if other != at {
                self.disconnect(at, other);
            }
        }
    }

    // ---- Connections ----

    pub(crate) fn dial_soon(&mut self, a: usize, b: usize) {
        let when = self.now + self.rng.skewed(1_000, 200_000);
        self.queue.push(when, SimEvent::Dial { a, b });
    }

    /// Returns whether two nodes should be connected. All voters and learners connect to each other, and an observer connects
    /// only to the nodes that it dials.
    pub(crate) fn wanted(&self, a: usize, b: usize) -> bool {
        let dials = |from: usize, to: usize| {
            let process = self.hosts[from].process.as_ref();
            self.hosts[from].observer && process.is_some_and(|p| p.dialed.contains(&self.hosts[to].node_id))
        };
        !(self.hosts[a].observer || self.hosts[b].observer) || dials(a, b) || dials(b, a)
    }

    /// Sets the peers that an observer connects to, and closes its other connections. This has no effect on other nodes.
    pub(crate) fn dials(&mut self, at: usize, peers: Vec<(String, String)>) {
        let host = &mut self.hosts[at];
        let Some(process) = host.process.as_mut().filter(|_| host.observer) else { return };
        process.dialed = peers.into_iter().map(|(name, _)| name).collect();
        for other in 0..self.hosts.len() {
            if other == at {
                continue;
            }
            match (self.wanted(at, other), self.network.connected(at, other)) {
                (true, false) => self.dial_soon(at, other),
                (false, true) => self.disconnect(at, other),
                _ => {}
            }
        }
    }

    fn hello(&self, of: usize, to: usize) -> Option<Hello> {
        let process = self.hosts[of].process.as_ref()?;
        let you_were_removed = process.refused.contains(&self.hosts[to].raft_id);
        let cluster_id = process.raft.driver().identity().cluster_id;
        Some(Hello { cluster_id, you_were_removed, ..process.hello.clone() })
    }

    /// Connects two nodes if both are running and the link is not blocked. If they are already connected, they exchange a new
    /// `Hello`, as a node does after joining its cluster.
    pub(crate) fn dial(&mut self, a: usize, b: usize) {
        if !self.network.open(a, b) || !self.network.open(b, a) || !self.wanted(a, b) {
            return;
        }
        let (Some(of_a), Some(of_b)) = (self.hello(a, b), self.hello(b, a)) else { return };
        if of_a.you_were_removed || of_b.you_were_removed {
            // One of the nodes was removed from the cluster. Deliver the `Hello` that notifies it of its removal, but do not
            // establish the connection.
            for (at, hello) in [(b, of_a), (a, of_b)] {
                if hello.you_were_removed {
                    self.notify(at, Event::PeerUp { hello });
                }
            }
            return;
        }
        self.network.set_connected(a, b, true);
        self.trace.fold(self.now, 7, a as u64, b as u64);
        self.notify(a, Event::PeerUp { hello: of_b });
        self.notify(b, Event::PeerUp { hello: of_a });
    }

    pub(crate) fn disconnect(&mut self, a: usize, b: usize) {
        if !self.network.set_connected(a, b, false) {
            return;
        }
        self.trace.fold(self.now, 8, a as u64, b as u64);
        for (at, peer) in [(a, b), (b, a)] {
            let raft_id = self.hosts[peer].raft_id;
            self.transfer_news(at, SnapshotNews::Broken { to: raft_id });
            self.notify(at, Event::PeerDown { raft_id });
        }
        if self.hosts[a].up() && self.hosts[b].up() {
            self.dial_soon(a, b);
        }
    }

    pub(crate) fn deliver(&mut self, delivery: Delivery) {
        let Delivery { from, to, connection, body } = delivery;
        if self.network.connection(from, to) != connection {
            // The message was sent on a connection that has since closed, so it is normally lost. A Raft message is still
            // delivered if the network is reordering messages and the nodes have reconnected.
            let late = matches!(body, PeerBody::Raft(_)) && self.network.weather.reorder_bp > 0;
            if !late || !self.network.connected(from, to) {
                return;
            }
        }
        self.trace.fold(self.now, 9, from as u64, to as u64);
        match body {
            PeerBody::SnapshotAnswer(answer) => {
                let from = self.hosts[from].raft_id;
                self.transfer_news(to, SnapshotNews::Answer { from, answer });
            }
            mut body => {
                if let PeerBody::NodeReport(report) = &mut body {
                    report.machine_version_max = self.machine_version_max();
                }
                let from = self.hosts[from].raft_id;
                self.notify(to, Event::Received { from, body });
            }
        }
    }

    /// Returns the highest machine version that the nodes claim to support now.
    fn machine_version_max(&self) -> u32 {
        if self.now < self.budget.upgrade_us { codec::MACHINE_VERSION_FLOOR } else { MACHINE_VERSION }
    }

    /// Sets up an existing cluster. All voters and observers are members, and start with the same state after the first log
    /// entry.
    fn form_cluster(&mut self) {
        use codec::log::{Bootstrap, BootstrapMember, HardState, LogBase};
        use codec::row::{self, Cf, Change, MemberRole, MemberRow, MetaRow};
        use store::LogStore;
        let address = |host: &Host| format!("{}:1", host.node_id);
        let member = |h: &Host| BootstrapMember { node_id: h.node_id.clone(), raft_id: h.raft_id, address: address(h) };
        let voters = self.hosts.iter().filter(|h| !h.observer && h.part == Part::Member);
        let members = voters.map(member).collect();
        let machine_version = self.machine_version_max();
        let bootstrap =
            Bootstrap { cluster_id: 7, members, wall_us: crate::clock::WALL_US, machine_version, ..Bootstrap::default() };
        let mut rows = Machine::bootstrap_rows(&bootstrap);
        for host in self.hosts.iter().filter(|h| h.observer) {
            let row = MemberRow {
                raft_id: host.raft_id,
                address: address(host),
                role: MemberRole::Observer as i32,
                ..MemberRow::default()
            };
            rows.push(Change { cf: Cf::Member, key: host.node_id.as_bytes().to_vec(), value: Some(row::encode(&row)) });
        }
        let hash = self.invariants.hash_of(&rows);
        for change in rows.iter_mut().filter(|c| c.cf == Cf::Meta) {
            let mut meta: MetaRow = row::decode(change.value.as_deref().unwrap_or_default()).expect("the meta row should decode");
            (meta.applied_index, meta.applied_term, meta.hash) = (1, 1, hash.to_vec());
            meta.cluster_us = bootstrap.wall_us;
            change.value = Some(row::encode(&meta));
        }
        self.invariants.formed(&rows);
        let base = LogBase { index: 1, term: 1, chain: 0, state_dir: "state-1".to_owned() };
        for host in self.hosts.iter_mut().filter(|h| h.part == Part::Member) {
            let identity = Identity {
                raft_id: host.raft_id,
                node_id: host.node_id.clone(),
                cluster_id: bootstrap.cluster_id,
                bootstrap: Some(bootstrap.clone()),
                ..Identity::default()
            };
            host.disk.log.save_identity(&identity).expect("the log should be usable");
            host.disk.log.install(base.clone(), &HardState { term: 1, vote: 0, commit: 1 }).expect("the log should be usable");
            host.disk.state.write(&rows).expect("the state should be usable");
            host.disk.state.flush().expect("the state should be usable");
            host.disk.without_log = host.observer;
        }
    }
}
