//! Simulates snapshot transfers. A node sends one at a time (like `runtime::snapshot_out`). The receiver stores it in a new
//! directory and verifies it (like `runtime::snapshot_in`), and then the log writer and the apply loop install it.

use std::path::PathBuf;

use loops::{Progress, SnapshotNews, verify_snapshot};
use node::Event;
use store::memory::MemoryState;

use crate::disk::Disk;
use crate::host::Transfer;
use crate::invariant::Violation;
use crate::world::{SimEvent, World};

/// Time that the receiver has to verify and install a snapshot.
const INSTALL_TIMEOUT_US: u64 = 20_000_000;

impl World {
    pub(crate) fn start_transfer(&mut self, at: usize) {
        let number = self.hosts[at].number;
        let Some(process) = &mut self.hosts[at].process else { return };
        if process.sending.is_some() {
            return;
        }
        let Some((to, raft_message)) = process.snapshots.take_next() else { return };
        self.next_transfer += 1;
        process.snapshots.begin(to, self.next_transfer);
        let index = consensus::snapshot_index(&raft_message).unwrap_or_default();
        let transfer = Transfer { number: self.next_transfer, to, index, raft_message };
        process.sending = Some(transfer.clone());
        let to = self.host_of(transfer.to);
        let sendable = self.hosts[at].disk.checkpoints.contains(&transfer.index)
            && to.is_some_and(|to| self.network.connected(at, to) && self.network.open(at, to));
        let Some(to) = to.filter(|_| sendable) else {
            let when = self.now + self.rng.range(1_000, 20_000);
            self.queue.push(when, SimEvent::TransferTimeout { from: at, number, transfer: transfer.number });
            return;
        };
        self.queue.push(self.now + INSTALL_TIMEOUT_US, SimEvent::TransferTimeout { from: at, number, transfer: transfer.number });
        let connection = self.network.connection(at, to);
        let (shortest_us, longest_us) = self.budget.transfer_us;
        let when = self.now + self.rng.skewed(shortest_us, longest_us);
        self.queue.push(when, SimEvent::SnapshotArrives { from: at, number, transfer: Box::new(transfer), connection });
    }

    /// Finishes the transfer with the given number, if it is still in progress.
    pub(crate) fn transfer_ended(&mut self, from: usize, number: u64, transfer: u64, installed: bool) {
        let Some(process) = self.hosts[from].process(number) else { return };
        let Some(sending) = process.sending.take_if(|t| t.number == transfer) else { return };
        self.trace
            .say(self.now, || format!("n{}: snapshot {} for {}: installed {installed}", from + 1, sending.index, sending.to));
        if installed {
            self.invariants.catching_up.installed(&self.hosts, from, sending.to, self.budget.keep_entries);
        }
        self.notify(from, Event::SnapshotSent { to: sending.to, installed });
        self.start_transfer(from);
    }

    pub(crate) fn transfer_news(&mut self, at: usize, news: SnapshotNews) {
        let number = self.hosts[at].number;
        let Some(process) = &mut self.hosts[at].process else { return };
        let heard = process.snapshots.on_news(news);
        let transfer = process.sending.as_ref().map_or(0, |t| t.number);
        match heard {
            Ok(Progress::Installed) => self.transfer_ended(at, number, transfer, true),
            Err(_) => self.transfer_ended(at, number, transfer, false),
            Ok(_) => self.start_transfer(at),
        }
    }

    pub(crate) fn snapshot_arrives(
        &mut self,
        from: usize,
        number: u64,
        transfer: Transfer,
        connection: u64,
    ) -> Result<(), Violation> {
        let sending =
            self.hosts[from].process(number).and_then(|p| p.sending.as_ref()).is_some_and(|t| t.number == transfer.number);
        let Some(to) = self.host_of(transfer.to).filter(|_| sending) else { return Ok(()) };
        if self.network.connection(from, to) != connection || !self.hosts[to].up() {
            self.transfer_ended(from, number, transfer.number, false);
            return Ok(());
        }
        let state_dir = self.hosts[to].disk.new_state_dir();
        let path = PathBuf::from(&state_dir);
        let source = self.hosts[from].disk.directories.clone();
        if !source.copy(&Disk::checkpoint_path(transfer.index), &self.hosts[to].disk.directories, &path) {
            self.transfer_ended(from, number, transfer.number, false);
            return Ok(());
        }
        self.verify(to, &path, transfer.index)?;
        self.report.snapshots += 1;
        self.trace.fold(self.now, 4, to as u64, transfer.index);
        self.trace.say(self.now, || format!("n{}: received snapshot {} from n{}", to + 1, transfer.index, from + 1));
        let from = self.hosts[from].raft_id;
        let raft_message = transfer.raft_message;
        self.notify(to, Event::SnapshotReceived { from, transfer: transfer.number, state_dir, raft_message });
        Ok(())
    }

    fn verify(&self, to: usize, path: &std::path::Path, index: u64) -> Result<(), Violation> {
        let bad = |text: String| Err(self.violation("snapshot equals replay", text));
        let Ok(state) = MemoryState::open(&self.hosts[to].disk.directories, path) else {
            return bad(format!("snapshot {index} cannot be opened"));
        };
        let meta = match verify_snapshot(&state, index) {
            Ok(meta) => meta,
            Err(reason) => return bad(reason),
        };
        self.invariants.snapshot(&meta).map_err(|v| v.at(self.now))
    }
}
