//! Chooses the devices, such as GPUs, that an attempt uses.
//!
//! An agent divides the resource `x` into devices by also offering `x/device`, the size of one. Its devices are numbered across
//! resources, in the order of the resources' names. A demand of at most one device shares the fullest device that can hold it, and
//! a larger demand takes whole free devices. The scheduler predicts this choice (`device_kernels.py`).
//!
//! What a device holds is not stored. It is derived from the attempts on the agent, including those that are stopping.

use std::ops::Range;
use std::sync::Arc;

use codec::TaskId;
use codec::command::Amount;
use codec::row::{StoppingRow, TaskRow};

use crate::core::apply_context::{ApplyContext, ApplyResult};
use crate::tasks::task::needs_of;

/// A resource that would give an agent more devices than this is treated as undivided.
const DEVICES_MAX: usize = 62;
const SIZE_SUFFIX: &str = "/device";

/// A resource that is divided into devices.
struct Divided<'a> {
    name: &'a str,
    size: u64,
    devices: Range<usize>,
}

impl Divided<'_> {
    fn demand_of(&self, task: &TaskRow) -> u64 {
        needs_of(task).iter().find(|need| need.name == self.name).map_or(0, |need| need.amount)
    }

    fn among(&self, set: u64) -> impl Iterator<Item = usize> + use<> {
        self.devices.clone().filter(move |device| set >> device & 1 == 1)
    }

    /// Returns the devices for a demand as a bit set, or `None` if it does not fit.
    fn choose(&self, demand: u64, used: &[u64]) -> Option<u64> {
        let count = usize::try_from(demand.div_ceil(self.size)).ok()?;
        let room = demand.min(self.size);
        let mut usable: Vec<usize> = self.devices.clone().filter(|device| used[*device] <= self.size - room).collect();
        usable.sort_by_key(|device| std::cmp::Reverse(used[*device]));
        Some(usable.get(..count)?.iter().map(|device| 1 << device).sum())
    }
}

fn divided(resources: &[Amount]) -> Vec<Divided<'_>> {
    let sizes = resources.iter().filter_map(|size| Some((size.name.strip_suffix(SIZE_SUFFIX)?, size.amount)));
    let mut sizes: Vec<_> = sizes.collect();
    sizes.sort_unstable();
    let mut found = Vec::new();
    let mut first = 0;
    for (name, size) in sizes {
        let total = resources.iter().find(|resource| resource.name == name).map_or(0, |resource| resource.amount);
        let count = total.checked_div(size).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        if (1..=DEVICES_MAX - first).contains(&count) {
            found.push(Divided { name, size, devices: first..first + count });
            first += count;
        }
    }
    found
}

/// Returns the devices in `set` for each of an agent's resources that has any, numbered from 0 within the resource.
pub fn devices_by_resource(resources: &[Amount], set: u64) -> Vec<(&str, Vec<usize>)> {
    let mut found = Vec::new();
    for resource in divided(resources) {
        let numbers: Vec<usize> = resource.among(set).map(|device| device - resource.devices.start).collect();
        if !numbers.is_empty() {
            found.push((resource.name, numbers));
        }
    }
    found
}

pub(crate) fn needs_devices(resources: &[Amount], task: &TaskRow) -> bool {
    divided(resources).iter().any(|resource| resource.demand_of(task) > 0)
}

fn add_use(layout: &[Divided<'_>], task: &TaskRow, used: &mut [u64]) {
    for resource in layout {
        let share = resource.demand_of(task).min(resource.size);
        for device in resource.among(task.devices) {
            used[device] = used[device].saturating_add(share);
        }
    }
}

/// The tasks for which this command has reserved devices, but that their agents do not hold yet.
pub(crate) type ReservedDevices = Vec<(Arc<str>, TaskId)>;

impl ApplyContext<'_> {
    /// Writes the devices that a task would use on an agent to its row. Returns false, and changes nothing, if it does not fit.
    pub(crate) fn reserve_devices(&mut self, id: TaskId, agent_id: &Arc<str>) -> ApplyResult<bool> {
        let agent = self.agents.row(agent_id);
        if !self.state.chooses_devices() || !needs_devices(&agent.resources, self.task(id)?) {
            return Ok(true);
        }
        let layout = divided(&agent.resources);
        let used = self.used_devices(&layout, agent_id)?;
        let row = self.task(id)?;
        let chosen = layout.iter().map(|resource| resource.choose(resource.demand_of(row), &used));
        let Some(devices) = chosen.sum() else { return Ok(false) };
        row.devices = devices;
        self.agents.reserved_devices.push((agent_id.clone(), id));
        Ok(true)
    }

    /// Forgets a reservation, because the agent now holds the task or will not get it.
    pub(crate) fn end_device_reservation(&mut self, id: TaskId) {
        self.agents.reserved_devices.retain(|(_, task)| *task != id);
    }

    fn used_devices(&mut self, layout: &[Divided<'_>], agent_id: &Arc<str>) -> ApplyResult<[u64; DEVICES_MAX]> {
        let mut used = [0; DEVICES_MAX];
        let mut tasks = self.agents.held_by(agent_id);
        tasks.extend(self.agents.reserved_devices.iter().filter(|(agent, _)| agent == agent_id).map(|(_, task)| *task));
        for task in tasks {
            add_use(layout, self.task(task)?, &mut used);
        }
        for name in self.state.entity_names::<StoppingRow>(&StoppingRow::prefix(agent_id)) {
            if let Some(stopping) = self.state.entity::<StoppingRow>(&name) {
                add_use(layout, &stopping.occupant, &mut used);
            }
        }
        Ok(used)
    }
}
