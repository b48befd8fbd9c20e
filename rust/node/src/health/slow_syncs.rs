//! Adds up the time that a node has spent waiting for slow syncs of its log, for the alert `slow_disk`.

use std::collections::VecDeque;

use crate::event::Micros;

/// A write to the log is slow if it has waited this long for its sync.
const SLOW_US: Micros = 200_000;
const WINDOW_US: Micros = 30_000_000;
/// The disk is slow if slow writes have taken this much of the window. A single hiccup takes less.
const TOTAL_US_MAX: Micros = 3_000_000;

#[derive(Default)]
pub(crate) struct SlowSyncs {
    /// Each tick in the window at which a slow write was waiting, with the time that it adds.
    waits: VecDeque<(Micros, Micros)>,
    total_us: Micros,
    was_slow: bool,
}

impl SlowSyncs {
    /// Records the age of the oldest write that is not synced yet. Call this once per tick.
    pub(crate) fn tick(&mut self, wait_us: Micros, now_us: Micros, tick_us: Micros) {
        let is_slow = wait_us >= SLOW_US;
        if is_slow {
            let added_us = if self.was_slow { tick_us } else { SLOW_US };
            self.waits.push_back((now_us, added_us));
            self.total_us += added_us;
        }
        self.was_slow = is_slow;
        while let Some(&(at_us, added_us)) = self.waits.front()
            && now_us >= at_us + WINDOW_US
        {
            self.waits.pop_front();
            self.total_us -= added_us;
        }
    }

    pub(crate) fn is_disk_slow(&self) -> bool {
        self.total_us >= TOTAL_US_MAX
    }
}

/// Returns the text of the alert about a node's disk.
pub(crate) fn alert(node_id: &str) -> String {
    format!(
        "slow disk: writes to the log of {node_id} have repeatedly waited more than {} ms. Check the volume's latency and limits",
        SLOW_US / 1_000
    )
}
