//! Simulates a node's background threads, which write the log, apply entries, flush and copy the state, and read old entries.

use loops::{AgentNews, ApplyRequest, DiskRequest, Fetch, Input, LogAnswers, LogBatch, LogRequest, read_entries, work_on_disk};
use node::{ApplyInput, Event};
use store::LogStore;

use crate::apply_side::{ApplySide, Told};
use crate::host::Host;
use crate::invariant::Violation;
use crate::scale;
use crate::world::{SimEvent, World};

/// Collects the log writer's notifications.
#[derive(Default)]
pub struct Answers {
    persisted: Option<u64>,
    installed: bool,
}

impl LogAnswers for Answers {
    fn synced(&mut self, _: &LogBatch) {}

    fn persisted(&mut self, number: u64) {
        self.persisted = Some(number);
    }

    fn identity_saved(&mut self) {}

    fn installed(&mut self) {
        self.installed = true;
    }
}

impl World {
    /// Returns the extra latency of the node's disk at the moment, in microseconds.
    pub(crate) fn slowness(&mut self, at: usize) -> u64 {
        let (by_us, until) = self.hosts[at].slow_disk;
        let stalled_us = self.hosts[at].disk_stalled_until.saturating_sub(self.now);
        if until > self.now { self.rng.range(by_us / 2, by_us + 1) } else { stalled_us }
    }

    // ---- Log writer ----

    /// Starts writing the next batch of queued log requests, unless a write is already in progress.
    pub(crate) fn start_log(&mut self, at: usize) {
        loop {
            let host = &mut self.hosts[at];
            let (number, Some(process)) = (host.number, &mut host.process) else { return };
            if process.log_work.is_some() {
                return;
            }
            let Some(work) = process.log.take(|| process.log_queue.pop_front()) else { return };
            if matches!(work, LogRequest::Truncate { .. }) {
                // A truncation is not synced, so it takes no simulated time.
                if let Err(error) = process.log.write(&mut host.disk.log, work, &mut Answers::default()) {
                    self.halt_on_disk(at, &error.to_string());
                    return;
                }
                continue;
            }
            process.log_work = Some(work);
            let (low, high) = self.budget.sync_us;
            let when = self.now + self.rng.skewed(low, high) + self.slowness(at);
            self.queue.push(when, SimEvent::LogDone { at, number });
            return;
        }
    }

    pub(crate) fn log_done(&mut self, at: usize, number: u64) -> Result<(), Violation> {
        if self.paused(at, number, SimEvent::LogDone { at, number }).is_none() {
            return Ok(());
        }
        let now = self.now;
        let host = &mut self.hosts[at];
        if host.number != number {
            return Ok(());
        }
        let Some(process) = &mut host.process else { return Ok(()) };
        let Some(work) = process.log_work.take() else { return Ok(()) };
        self.trace.fold(now, 2, at as u64, 0);
        let failing = std::mem::take(&mut host.fail_next_write);
        if failing {
            // After a failed sync the contents of the disk are unknown, so the batch may have been written completely.
            if let LogRequest::Persist(batch) = &work
                && self.rng.chance(5_000)
            {
                let _ = host.disk.log.append(&batch.entries, batch.hard_state.as_ref());
            }
            host.disk.log.fail_next_write();
        }
        let mut answers = Answers::default();
        match process.log.write(&mut host.disk.log, work, &mut answers) {
            Err(_) if failing && answers.persisted.is_none() => {
                self.halt_on_disk(at, "the log cannot be written: injected failure");
                return Ok(());
            }
            Err(error) => return Err(self.violation("log order", format!("n{}: {error}", at + 1))),
            Ok(()) => {}
        }
        process.installs_logged += u32::from(answers.installed);
        self.invariants.log_written(&self.hosts, at).map_err(|v| v.at(now))?;
        if let Some(number) = answers.persisted {
            self.notify(at, Event::Persisted { number });
        }
        self.start_log(at);
        self.start_apply(at);
        Ok(())
    }

    // ---- Apply thread ----

    pub(crate) fn start_apply(&mut self, at: usize) {
        let now = self.now;
        let host = &mut self.hosts[at];
        let (number, stalled) = (host.number, host.apply_stalled_until);
        let Some(process) = &mut host.process else { return };
        let ready = match process.apply.peek().or(process.apply_queue.front()) {
            None => false,
            Some(ApplyRequest::Install { .. }) => process.installs_logged > 0,
            Some(_) => true,
        };
        if process.applying || !ready {
            return;
        }
        process.applying = true;
        let entries = process.apply_queue.iter().map(|request| match request {
            ApplyRequest::Input(ApplyInput::Entries { entries, .. }) => entries.len() as u64,
            _ => 0,
        });
        let busy_us = match self.lags {
            Some(_) => scale::ENTRY_US * entries.sum::<u64>().max(1),
            None => self.rng.skewed(20, 2_000),
        };
        let when = now.max(stalled) + busy_us;
        self.queue.push(when, SimEvent::ApplyDone { at, number });
    }

    pub(crate) fn apply_done(&mut self, at: usize, number: u64) -> Result<(), Violation> {
        if self.paused(at, number, SimEvent::ApplyDone { at, number }).is_none() {
            return Ok(());
        }
        let Some(process) = self.hosts[at].process(number) else { return Ok(()) };
        process.applying = false;
        let Some(request) = process.apply.take(|| process.apply_queue.pop_front()) else { return Ok(()) };
        match &request {
            ApplyRequest::Install { .. } => process.installs_logged -= 1,
            ApplyRequest::Input(ApplyInput::Entries { entries, configurations }) => {
                let checked = self.invariants.committed(&self.hosts, entries, configurations, at, &self.agents, self.now);
                checked.map_err(|v| v.at(self.now))?;
            }
            _ => {}
        }
        self.apply(at, request)?;
        self.start_apply(at);
        Ok(())
    }

    pub(crate) fn apply(&mut self, at: usize, request: ApplyRequest) -> Result<(), Violation> {
        let now = self.now;
        let Host { disk, process, fail_next_write, .. } = &mut self.hosts[at];
        let Some(process) = process else { return Ok(()) };
        let (rng, invariants) = (&mut self.rng, &mut self.invariants);
        let mut side = ApplySide { at, disk, fail_next_write, rng, invariants, told: Told::default() };
        let done = process.apply.apply(request, &mut side);
        let (mut told, leads) = (side.told, process.apply.leader_term().is_some());
        match done {
            Err(reason) if told.write_failed => {
                self.halt_on_disk(at, &reason);
                return Ok(());
            }
            Err(reason) => return Err(self.violation("halt", format!("n{} cannot apply: {reason}", at + 1))),
            Ok(()) => told.check.map_err(|v| v.at(now))?,
        }
        if let Some(index) = told.applied {
            self.trace.fold(now, 3, at as u64, index);
            if let Some(lags) = &mut self.lags {
                lags.applied(at, index, now);
            }
        }
        for agent in 0..self.agents.len() {
            let news = told.agents.remove(self.agents[agent].id.as_str());
            if let Some(news) = if told.installed { Some(AgentNews::all()) } else { news } {
                self.note_news(at, agent, news);
            }
        }
        if leads && told.applied.is_some() {
            self.ask_policy(at);
        }
        for event in told.events {
            self.notify(at, event);
        }
        Ok(())
    }

    // ---- Disk thread ----

    pub(crate) fn ask_disk(&mut self, at: usize, request: DiskRequest) {
        if let Some(process) = &mut self.hosts[at].process {
            process.disk_queue.push_back(request);
            self.start_disk(at);
        }
    }

    fn start_disk(&mut self, at: usize) {
        let number = self.hosts[at].number;
        let Some(process) = &mut self.hosts[at].process else { return };
        if process.disk_busy || process.disk_queue.is_empty() {
            return;
        }
        process.disk_busy = true;
        let when = self.now + self.rng.skewed(2_000, 200_000) + self.slowness(at);
        self.queue.push(when, SimEvent::DiskDone { at, number });
    }

    pub(crate) fn disk_done(&mut self, at: usize, number: u64) -> Result<(), Violation> {
        if self.paused(at, number, SimEvent::DiskDone { at, number }).is_none() {
            return Ok(());
        }
        let host = &mut self.hosts[at];
        let Some(process) = host.process(number) else { return Ok(()) };
        process.disk_busy = false;
        let Some(request) = process.disk_queue.pop_front() else { return Ok(()) };
        match work_on_disk(request, &mut host.disk) {
            None => {}
            Some(Input::Halt(reason)) => self.halt_on_disk(at, &reason),
            Some(answer) => self.answer(at, answer),
        }
        self.start_disk(at);
        Ok(())
    }

    pub(crate) fn fetched(&mut self, at: usize, number: u64, fetch: Fetch) -> Result<(), Violation> {
        let host = &mut self.hosts[at];
        if host.number != number || host.process.is_none() {
            return Ok(());
        }
        match read_entries(host.disk.log.reader().as_ref(), fetch) {
            Input::Halt(reason) => return Err(self.violation("halt", format!("n{}: {reason}", at + 1))),
            answer => self.answer(at, answer),
        }
        Ok(())
    }

    fn answer(&mut self, at: usize, answer: Input) {
        if let Input::Event(event) = answer {
            self.notify(at, event);
        }
    }
}
