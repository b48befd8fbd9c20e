//! Counts how many of a tenant's agents could run each kind of task, where a kind is a task type together with its requirements.
//!
//! Comparing every kind with every agent would be too slow. Agents that are identical in all required features therefore form one
//! group. Each kind is compared only with the groups that meet its rarest requirement, the one that the fewest groups meet.

use std::collections::{HashMap, HashSet};

use codec::command::Requirements;
use codec::row::{self, AgentRow, AgentStatus, Cf, StateRead, TaskRow};

use super::Result;
use super::agent::works_for;

/// Maximum number of string comparisons spent on matching tasks with agents in one call. After that, every agent that meets a
/// task's most selective requirement is assumed to be able to run it. This can only overestimate the capacity, so it never causes
/// a false warning about missing agents.
const COMPARED_MAX: usize = 4_000_000;

/// A task type together with its requirements.
pub type Kind = (String, Requirements);

#[derive(Clone, Copy, Default)]
pub(super) struct Capacity {
    /// Number of agents that are up and could run such a task when idle.
    pub agents: u64,
    /// Number of such tasks that these agents could run at the same time.
    pub at_once: u64,
}

impl Capacity {
    fn add(&mut self, agents: u64, each_at_once: u64) {
        self.agents += agents;
        self.at_once = self.at_once.saturating_add(each_at_once.saturating_mul(agents));
    }
}

/// A property that an agent declares and a task may require.
#[derive(PartialEq, Eq, Hash)]
enum Feature<'n> {
    AnyType,
    Type(&'n str),
    Capability(&'n str),
    Resource(&'n str),
    Label(&'n str, &'n str),
}

/// A representative agent and the number of agents that are equivalent to it.
type Group = (AgentRow, u64);

/// The groups of equivalent agents that have a given feature, such as a label, and their total number of agents and slots.
#[derive(Default)]
struct Holders<'g> {
    groups: Vec<&'g Group>,
    total: Capacity,
}

/// Returns, for each task type and requirements in `kinds`, how many agents could run such a task and how many such tasks could
/// run at once.
pub(super) fn capacities(rows: &dyn StateRead, tenant: &str, kinds: &[Kind]) -> Result<Vec<Capacity>> {
    let groups = groups(rows, tenant, kinds)?;
    let mut holders: HashMap<Feature<'_>, Holders<'_>> = HashMap::new();
    for group in &groups {
        let slots = group.0.resources.iter().find(|resource| resource.name == "slots").map_or(0, |slots| slots.amount);
        for feature in features(&group.0) {
            let holders = holders.entry(feature).or_default();
            holders.groups.push(group);
            holders.total.add(group.1, slots);
        }
    }
    let mut compared = 0;
    Ok(kinds.iter().map(|kind| capacity(kind, &holders, &mut compared)).collect())
}

fn capacity<'n>(kind: &'n Kind, holders: &HashMap<Feature<'n>, Holders<'_>>, compared: &mut usize) -> Capacity {
    let choices = requirements(kind).map(|choice| choice.iter().filter_map(|feature| holders.get(feature)).collect::<Vec<_>>());
    let rarest = choices.min_by_key(|choice| choice.iter().map(|holders| holders.groups.len()).sum::<usize>());
    let (task_type, needs) = kind;
    let task = TaskRow { task_type: task_type.clone(), requirements: Some(needs.clone()), ..TaskRow::default() };
    let mut found = Capacity::default();
    for holders in rarest.unwrap_or_default() {
        if *compared > COMPARED_MAX {
            found.agents += holders.total.agents;
            found.at_once = found.at_once.saturating_add(holders.total.at_once);
            continue;
        }
        for (agent, count) in &holders.groups {
            *compared += comparisons(agent, needs);
            let at_once = machine::tasks_at_once(agent, &task);
            found.add(if at_once > 0 { *count } else { 0 }, at_once);
        }
    }
    found
}

/// Returns an upper bound on the name comparisons that `tasks_at_once` makes for this agent.
fn comparisons(agent: &AgentRow, needs: &Requirements) -> usize {
    let label_bytes: usize = needs.labels.iter().map(|label| 1 + label.value.len()).sum();
    let names = needs.capabilities.len() * agent.capabilities.len() + needs.resources.len() * agent.resources.len();
    4 + agent.task_types.len() + names + label_bytes + needs.labels.len() * agent.labels.len()
}

/// Returns each requirement of a task as a list of agent features that would satisfy it. An agent can have at most one feature
/// from a list, so no agent is counted twice.
fn requirements((task_type, needs): &Kind) -> impl Iterator<Item = Vec<Feature<'_>>> {
    let capabilities = needs.capabilities.iter().filter(|need| need.min_bp > 0);
    let resources = needs.resources.iter().filter(|need| need.amount > 0);
    let labels = needs.labels.iter().map(|label| {
        let mut values: Vec<&str> = label.value.split('|').chain([&*label.value]).collect();
        values.sort_unstable();
        values.dedup();
        values.into_iter().map(|value| Feature::Label(&label.key, value)).collect()
    });
    std::iter::once(vec![Feature::AnyType, Feature::Type(task_type)])
        .chain(capabilities.map(|need| vec![Feature::Capability(&need.dimension)]))
        .chain(resources.map(|need| vec![Feature::Resource(&need.name)]))
        .chain(labels)
}

fn features(agent: &AgentRow) -> impl Iterator<Item = Feature<'_>> {
    let any_type = agent.task_types.is_empty().then_some(Feature::AnyType);
    any_type
        .into_iter()
        .chain(agent.task_types.iter().map(|name| Feature::Type(name)))
        .chain(agent.capabilities.iter().map(|level| Feature::Capability(&level.name)))
        .chain(agent.resources.iter().map(|amount| Feature::Resource(&amount.name)))
        .chain(agent.labels.iter().map(|label| Feature::Label(&label.key, &label.value)))
}

/// Groups the agents that are up and may work for the tenant. Agents are in the same group if they are equal in every feature
/// that a task in `kinds` requires.
fn groups(rows: &dyn StateRead, tenant: &str, kinds: &[Kind]) -> Result<Vec<Group>> {
    let required: HashSet<Feature<'_>> = kinds.iter().flat_map(requirements).flatten().collect();
    let (mut groups, mut broken) = (HashMap::<Vec<u8>, Group>::new(), Ok(()));
    rows.scan(Cf::Agent, b"", b"", &mut |_, value| {
        match row::decode::<AgentRow>(value) {
            Ok(agent) if agent.status() == AgentStatus::Up && works_for(&agent, tenant) => {
                if let Some(agent) = reduced(agent, &required) {
                    groups.entry(row::encode(&agent)).or_insert((agent, 0)).1 += 1;
                }
            }
            Ok(_) => {}
            Err(error) => broken = Err(error),
        }
        broken.is_ok()
    })?;
    broken?;
    Ok(groups.into_values().collect())
}

/// Removes the features that no task requires from an agent's row, so that equivalent agents compare equal. Returns `None` if the
/// agent accepts none of the required task types.
fn reduced(agent: AgentRow, required: &HashSet<Feature<'_>>) -> Option<AgentRow> {
    let AgentRow { mut task_types, mut capabilities, mut resources, mut labels, .. } = agent;
    let takes_any = task_types.is_empty();
    task_types.retain(|name| required.contains(&Feature::Type(name)));
    task_types.sort_unstable();
    task_types.dedup();
    capabilities.retain(|level| required.contains(&Feature::Capability(&level.name)));
    resources.retain(|amount| amount.name == "slots" || required.contains(&Feature::Resource(&amount.name)));
    labels.retain(|label| required.contains(&Feature::Label(&label.key, &label.value)));
    (takes_any || !task_types.is_empty()).then(|| AgentRow { task_types, capabilities, resources, labels, ..AgentRow::default() })
}

#[cfg(test)]
mod tests {
    use codec::command::{Amount, Label};
    use codec::row::TENANT_LABEL;

    use super::super::testing::Rows;
    use super::*;

    fn label(key: &str, value: &str) -> Label {
        Label { key: key.into(), value: value.into() }
    }

    fn agent(labels: Vec<Label>) -> AgentRow {
        AgentRow { labels, resources: vec![Amount { name: "slots".into(), amount: 2 }], ..AgentRow::default() }
    }

    fn needing(labels: Vec<Label>) -> Kind {
        ("t".into(), Requirements { labels, ..Requirements::default() })
    }

    fn counted(rows: &Rows, tenant: &str, kinds: &[Kind]) -> Vec<(u64, u64)> {
        capacities(rows, tenant, kinds).expect("read").iter().map(|found| (found.agents, found.at_once)).collect()
    }

    #[test]
    fn agents_of_other_tenants_do_not_count() {
        let mut rows = Rows::default();
        rows.put_agent("shared", &agent(vec![]));
        rows.put_agent("of-a", &agent(vec![label(TENANT_LABEL, "a"), label("gpu", "T4")]));
        let kinds = [needing(vec![]), needing(vec![label("gpu", "A10|T4|T4")])];
        assert_eq!(counted(&rows, "a", &kinds), [(2, 4), (1, 2)]);
        assert_eq!(counted(&rows, "b", &kinds), [(1, 2), (0, 0)]);
    }

    /// Each of 2,000 tasks requires two labels, and only one task has a matching agent. Comparing every task with every agent
    /// would exceed `COMPARED_MAX`, and the fallback estimate would then count agents that do not match.
    #[test]
    fn tasks_that_are_pinned_to_hosts_are_counted_exactly() {
        let mut rows = Rows::default();
        let hosts: Vec<String> = (0..2_000).map(|number| number.to_string()).collect();
        hosts.iter().for_each(|host| rows.put_agent(host, &agent(vec![label("host", host), label("rack", host)])));
        let kinds: Vec<Kind> = hosts.iter().map(|host| needing(vec![label("host", host), label("rack", "1999")])).collect();
        let found = counted(&rows, "a", &kinds);
        assert_eq!((found.iter().map(|(agents, _)| agents).sum::<u64>(), found[1_999]), (1, (1, 2)));
    }
}
