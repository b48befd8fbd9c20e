//! Dispatches each effect of the driver to the thread, stream or caller that handles it.

use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::{Duration, Instant};

use codec::log::{HardState, Identity, LogBase, LogEntry};
use codec::peer::{Lane, PeerBody};
use loops::{ApplyRequest, DiskRequest, Fetch, LogRequest, RaftHost, SnapshotNews, Unsent};
use node::{ApplyInput, Effect, Event, InstalledReport, ProposalEnd, Token};
use transport::{PeerAddress, SendError};

use super::{APPENDS_MAX, Host, ToRaft, Waiting};
use crate::backup::seed_base;
use crate::host::completion_queue::Notice;

/// Send errors are ignored. A closed channel means that its thread has failed and has already sent a `Halt` with the reason.
impl RaftHost for Host {
    fn log(&mut self, request: LogRequest) {
        if let LogRequest::Persist(batch) = &request
            && self.work.leads
            && let Some(last) = batch.entries.last()
            && self.work.appends.len() < APPENDS_MAX
        {
            self.work.appends.push_back((last.index, Instant::now()));
        }
        let _ = self.log.send(request);
    }

    fn apply(&mut self, request: ApplyRequest) {
        match &request {
            ApplyRequest::Input(ApplyInput::Entries { entries, .. }) => self.note_commit(entries),
            ApplyRequest::Input(ApplyInput::Role { leader: true, .. }) => {
                if let Some(since) = self.work.taking_over.take() {
                    self.metrics.takeover_us.record(since.elapsed().as_micros() as u64);
                }
            }
            ApplyRequest::Bootstrap(bootstrap) => {
                let names: Vec<&str> = bootstrap.members.iter().map(|member| member.node_id.as_str()).collect();
                let voters = if names.len() == 1 { "voter" } else { "voters" };
                log::info!("starting a new cluster with {} {voters}: {}", names.len(), names.join(", "));
            }
            _ => {}
        }
        if let Some(request) = self.work.held.hold(request) {
            self.release_entries();
            let _ = self.apply.send(request);
        }
    }

    fn disk(&mut self, request: DiskRequest) {
        let _ = self.disk.send(request);
    }

    fn fetch(&mut self, fetch: Fetch) {
        let _ = self.reader.send(fetch);
    }

    fn send(&mut self, to: u64, lane: Lane, body: PeerBody) -> Result<(), Unsent> {
        if matches!(body, PeerBody::SnapshotAnswer(_)) {
            // The receiver of snapshots repeats the answer. If its queue is full, the next transfer has begun.
            let _ = self.snapshots_in.try_send((to, body.clone()));
        }
        self.net.send(to, lane, body).map_err(|error| match error {
            SendError::Full(body) => Unsent::Full(body),
            _ => Unsent::Gone,
        })
    }

    fn dropped(&mut self) {
        self.metrics.raft_dropped.fetch_add(1, Relaxed);
    }

    fn identity_saved(&mut self) -> Result<(), String> {
        self.saved.recv().map_err(|_| self.reason_to_halt())
    }

    fn bootstrapped(&mut self) -> Result<Option<(LogBase, HardState)>, String> {
        let seeded = self.bootstrapped.recv().map_err(|_| self.reason_to_halt())?;
        Ok(seeded.map(seed_base))
    }

    fn entered(&mut self, cluster_id: u64) {
        self.net.set_cluster(cluster_id);
        self.work.view_due = true;
    }

    fn fence(&mut self, reason: &str) -> Result<(), String> {
        let name = self.state.name();
        log::error!(
            "this node has fenced itself: {reason}. It keeps the damaged files in {name} \
             and will fetch a copy of the state from another node"
        );
        self.work.view_due = true;
        self.directory
            .mark_state(&name, reason)
            .map_err(|error| format!("cannot mark the state as damaged: {error}. Then restart the node"))
    }

    /// Records that this Raft identity must not be used again, so that the node starts with a new one. Returns the message to
    /// stop with.
    fn retire(&mut self, identity: &Identity, reason: String) -> String {
        let noted = getrandom::u64()
            .map_err(|e| e.to_string())
            .and_then(|id| self.directory.retire(&identity.node_id, id.max(1), &reason).map_err(|e| e.to_string()));
        match noted {
            Ok(()) => format!("{reason}. Start the node again: it will set its old files aside and rejoin under a new identity"),
            Err(error) => format!(
                "{reason}. The node also failed to record that it must not vote again: {error}. Start it with an empty \
                 data directory and run `taskquorum cluster replace NODE`"
            ),
        }
    }

    fn removed(&mut self) {
        self.work.removed = true;
    }

    fn notify(&mut self, effect: Effect) {
        match effect {
            Effect::CompleteProposal { token, end, outcomes } => self.complete_group(token, end, outcomes),
            Effect::CompleteRead { token, readable } => {
                if let Some(since) = self.work.reads.remove(&token) {
                    self.metrics.read_index_us.record(since.elapsed().as_micros() as u64);
                }
                self.work.notices.push(Notice::Readable { token, readable });
            }
            Effect::CompleteBeats(answers) => self.work.notices.extend(answers.into_iter().map(|a| Notice::Beaten {
                token: a.token,
                lease_ms: a.lease_ms,
                heartbeat_ms: a.heartbeat_ms,
                stale: a.stale,
                unknown: a.unknown,
            })),
            Effect::CompleteTask { token, done, detail } => {
                // Update the published cluster view before notifying the caller, because the caller may look for the result
                // there.
                self.work.view_due = true;
                self.work.notices.push(Notice::Done { token, done, detail });
            }
            Effect::LeaderChanged { leader, node_id, term, is_self, silent_us } => {
                failpoint::point!("runtime::raft_thread::leader_changed");
                (self.work.leads, self.work.view_due) = (is_self, true);
                if leader == 0 {
                    let now = Instant::now();
                    self.work.leaderless.get_or_insert(now.checked_sub(Duration::from_micros(silent_us)).unwrap_or(now));
                } else if let Some(since) = self.work.leaderless.take() {
                    self.metrics.recovery_us.record(since.elapsed().as_micros() as u64);
                    self.work.taking_over = is_self.then_some(since);
                }
                self.work.appends.clear();
                self.completions.leader(node_id, term, is_self);
            }
            Effect::ServiceChanged(service) => {
                self.work.view_due = true;
                self.completions.service(service);
            }
            Effect::AgentLoads(loads) => self.feed.loads(&loads),
            Effect::AgentsLost { silent_us } => silent_us.into_iter().for_each(|us| self.metrics.agent_loss_us.record(us)),
            Effect::SendSnapshot { to, raft_message } => {
                let _ = self.snapshots_out.send(SnapshotNews::Send { to, raft_message });
            }
            Effect::DialPeers(peers) => self.net.set_peers(peer_addresses(peers)),
            Effect::ProbePeers(probes) => self.net.set_probes(peer_addresses(probes)),
            Effect::RefusePeer { raft_id } => self.net.refuse(raft_id),
            effect => unreachable!("{effect:?} should have been executed by RaftLoop"),
        }
    }
}

impl Host {
    pub(super) fn release_entries(&mut self) {
        if let Some(request) = self.work.held.take() {
            let _ = self.apply.send(request);
        }
    }

    /// Updates the bookkeeping and metrics for an event before it is passed to the driver.
    pub(super) fn note(&mut self, event: &Event) {
        match event {
            Event::Propose { token, bodies, .. } => {
                let bytes = bodies.iter().map(|b| b.encoded_len()).sum();
                self.work.groups.insert(*token, Waiting { since: Instant::now(), commands: bodies.len(), bytes });
                self.metrics.commands_proposed.fetch_add(bodies.len() as u64, Relaxed);
            }
            Event::ReadIndex { token, .. } => {
                self.work.reads.insert(*token, Instant::now());
            }
            Event::Applied(report) | Event::SnapshotInstalled(InstalledReport { report, .. }) => {
                self.shared.revision.store(report.revision, Release);
            }
            _ => {}
        }
    }

    fn reason_to_halt(&self) -> String {
        let reasons = self.inner.try_iter().filter_map(|m| if let ToRaft::Halt(reason) = m { Some(reason) } else { None });
        reasons
            .last()
            .unwrap_or_else(|| "the node failed while joining its cluster. See the earlier log lines for the cause".to_owned())
    }

    fn note_commit(&mut self, entries: &[LogEntry]) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        if self.work.leads {
            self.trace.record("commit", &self.node_id, first.index, last.index);
        }
        while let Some((_, since)) = self.work.appends.front().filter(|(index, _)| *index <= last.index) {
            self.metrics.commit_us.record(since.elapsed().as_micros() as u64);
            self.work.appends.pop_front();
        }
    }

    fn complete_group(&mut self, token: Token, end: ProposalEnd, outcomes: Vec<codec::Outcome>) {
        if let Some(waiting) = self.work.groups.remove(&token) {
            self.metrics.proposal_us.record(waiting.since.elapsed().as_micros() as u64);
            self.shared.pending.fetch_sub(waiting.commands, Relaxed);
            self.shared.pending_bytes.fetch_sub(waiting.bytes, Relaxed);
        }
        if end == ProposalEnd::OutcomeUnknown {
            self.metrics.proposals_unknown.fetch_add(1, Relaxed);
        }
        let revision = self.shared.revision.load(Relaxed);
        self.work.notices.push(Notice::Proposed { token, end, revision, outcomes });
    }
}

fn peer_addresses(peers: Vec<(String, String)>) -> Vec<PeerAddress> {
    peers.into_iter().map(|(node_id, address)| PeerAddress { node_id, address }).collect()
}
