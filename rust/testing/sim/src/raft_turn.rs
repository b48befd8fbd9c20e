//! Runs one turn of a node's Raft loop and dispatches the resulting requests.

use codec::peer::{Lane, PeerBody};
use loops::{Fetch, Input, Next, SnapshotNews};
use node::{ApplyInput, Effect};

use crate::disk::Crash;
use crate::host::{Part, Waiter};
use crate::invariant::Violation;
use crate::network::Fate;
use crate::raft_side::{Asked, Ended};
use crate::scale;
use crate::world::{Delivery, SimEvent, World};

/// Minimum delay before a process that stopped because of a disk failure is restarted.
const RESTART_US: u64 = 400_000;

impl World {
    pub(crate) fn turn(&mut self, at: usize, number: u64) -> Result<(), Violation> {
        let now = self.now;
        let Some(process) = self.hosts[at].process(number) else { return Ok(()) };
        if process.turn_at != Some(now) {
            return Ok(());
        }
        process.turn_at = None;
        if process.paused_until > now {
            self.wake(at, now);
            return Ok(());
        }
        let host = &mut self.hosts[at];
        let (mono_us, wall_us) = (host.clock.mono_us(now), host.clock.wall_us(now));
        let Some(process) = &mut host.process else { return Ok(()) };
        let inbox = &mut process.inbox;
        let stepped = process.raft.step(mono_us, wall_us, || inbox.pop_front().map(Input::Event));
        stepped.expect("the simulator should never send a halt input");
        let Some((raft, mut side)) = self.raft_side(at) else { return Ok(()) };
        let effects = raft.ready(&mut side);
        self.trace.fold(now, 1, at as u64, effects.len() as u64);
        for effect in effects {
            if let (Some(lags), Effect::Apply(ApplyInput::Entries { entries, .. })) = (&mut self.lags, &effect) {
                lags.committed(entries.last().map_or(0, |entry| entry.index), now);
            }
            self.invariants.before_effect(&self.hosts, at, &effect).map_err(|v| v.at(now))?;
            self.execute(at, effect)?;
            if self.hosts[at].number != number || !self.hosts[at].up() {
                return Ok(());
            }
        }
        self.invariants.after_turn(&self.hosts, at).map_err(|v| v.at(now))?;
        let host = &mut self.hosts[at];
        let Some(process) = &mut host.process else { return Ok(()) };
        if self.lags.is_some() {
            process.paused_until = now + scale::ROUND_US;
        }
        let more = !process.inbox.is_empty();
        let next = host.clock.when(process.raft.driver().next_wake_us(), now + 1);
        self.wake(at, if more { now + 10 } else { next });
        Ok(())
    }

    fn execute(&mut self, at: usize, effect: Effect) -> Result<(), Violation> {
        let Some((raft, mut side)) = self.raft_side(at) else { return Ok(()) };
        let next = raft.execute(effect, &mut side);
        let (asked, ended) = (side.asked, side.ended);
        if let Next::Halt(reason) = next {
            return self.halted(at, &reason, ended);
        }
        for asked in asked {
            match asked {
                Asked::Send { to, lane, body } => self.send(at, to, lane, body),
                Asked::Disk(request) => self.ask_disk(at, request),
                Asked::Fetch(fetch) => self.fetch(at, fetch),
                Asked::Told(effect) => self.on_notice(at, effect)?,
            }
        }
        self.start_log(at);
        self.start_apply(at);
        Ok(())
    }

    fn halted(&mut self, at: usize, reason: &str, ended: Option<Ended>) -> Result<(), Violation> {
        match ended {
            None => return Err(self.violation("halt", format!("n{} stops: {reason}", at + 1))),
            // A node fences itself (stops serving) when it finds its data damaged. The simulator never corrupts a running node,
            // so this is always a bug.
            Some(Ended::Fenced) => return Err(self.violation("no fence without damage", format!("n{}: {reason}", at + 1))),
            Some(Ended::Killed) => {
                self.trace.say(self.now, || format!("n{}: {reason}", at + 1));
                self.crash(at, Crash::Kill, RESTART_US);
            }
            Some(Ended::Removed) => {
                self.trace.say(self.now, || format!("n{}: was removed and stops permanently", at + 1));
                self.stop(at, Crash::Kill);
                self.hosts[at].part = Part::Gone;
            }
        }
        Ok(())
    }

    fn fetch(&mut self, at: usize, fetch: Fetch) {
        let number = self.hosts[at].number;
        let when = self.now + self.rng.range(50, 3_000) + self.slowness(at);
        self.queue.push(when, SimEvent::Fetched { at, number, fetch });
    }

    /// Handles a notification from the Raft loop, such as a completed request, a peer to connect to or a snapshot to send.
    fn on_notice(&mut self, at: usize, effect: Effect) -> Result<(), Violation> {
        let now = self.now;
        let Some(process) = &mut self.hosts[at].process else { return Ok(()) };
        match effect {
            Effect::CompleteProposal { token, end, outcomes } => {
                if let Some(waiter) = process.waiters.remove(&token) {
                    self.proposal_ended(waiter, end, &outcomes)?;
                }
            }
            Effect::CompleteRead { token, readable } => {
                if let Some(waiter) = process.waiters.remove(&token) {
                    self.read_ended(at, waiter, readable)?;
                }
            }
            Effect::CompleteBeats(answers) => {
                for answer in answers {
                    let process = self.hosts[at].process.as_mut();
                    if let Some(Waiter::Beat { agent, registration, sent }) =
                        process.and_then(|p| p.waiters.remove(&answer.token))
                    {
                        self.beaten(at, agent, registration, sent, &answer)?;
                    }
                }
            }
            Effect::LeaderChanged { leader, term, .. } => {
                self.trace.say(now, || format!("n{}: leader {leader} of term {term}", at + 1));
            }
            Effect::ServiceChanged(service) => self.service_changed(at, service),
            Effect::SendSnapshot { to, raft_message } => self.transfer_news(at, SnapshotNews::Send { to, raft_message }),
            Effect::RefusePeer { raft_id } => {
                process.refused.insert(raft_id);
                if let Some(other) = self.host_of(raft_id) {
                    self.disconnect(at, other);
                    self.dial_soon(at, other);
                }
            }
            // Only observers use this list of peers. The simulator always connects all other nodes to each other, and the extra
            // connections are harmless.
            Effect::DialPeers(peers) => self.dials(at, peers),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn send(&mut self, at: usize, to: u64, lane: Lane, body: PeerBody) {
        let Some(to) = self.host_of(to).filter(|to| *to != at) else { return };
        if let PeerBody::Raft(bytes) = &body {
            self.trace.fold_bytes(bytes);
        }
        if let Fate::Arrives { at: when, again_at, connection } = self.network.send(self.now, at, to, lane, &body) {
            if let Some(again) = again_at {
                let body = body.clone();
                self.queue.push(again, SimEvent::Deliver(Box::new(Delivery { from: at, to, connection, body })));
            }
            self.queue.push(when, SimEvent::Deliver(Box::new(Delivery { from: at, to, connection, body })));
        } else if matches!(body, PeerBody::SnapshotAnswer(_)) {
            // Break the connection when this response is dropped, as TCP would. Otherwise, the sender of the snapshot would keep
            // waiting for it.
            self.disconnect(at, to);
        }
    }

    /// Stops a node after a disk failure and schedules its restart.
    pub(crate) fn halt_on_disk(&mut self, at: usize, reason: &str) {
        self.trace.say(self.now, || format!("n{}: {reason}: stops", at + 1));
        let down_us = RESTART_US + self.rng.below(RESTART_US);
        self.crash(at, Crash::Kill, down_us);
    }
}
