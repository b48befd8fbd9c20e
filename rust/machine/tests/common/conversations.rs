//! Test helpers that read users' sessions, and check their rows and indexes against a full scan.

use std::collections::{BTreeMap, BTreeSet};

use codec::row::{self, Cf, ConversationRow, ConversationUsageRow, SharedKind, index, key};

use super::{Cluster, budgets};

pub fn conversation(cluster: &Cluster, name: &str) -> Option<ConversationRow> {
    cluster.rows.0.get(&(Cf::Key, key::conversation("default", name))).map(|value| row::decode(value).expect("a row"))
}

pub fn value(cluster: &Cluster, name: &str, number: u64) -> Option<String> {
    let stored = cluster.rows.0.get(&(Cf::Key, key::conversation_value("default", name, number)))?;
    Some(String::from_utf8(stored.clone()).expect("text"))
}

pub fn items(cluster: &Cluster, name: &str) -> Vec<String> {
    let row = conversation(cluster, name).unwrap_or_default();
    (row.first_item..row.next_item).map(|number| value(cluster, name, number).expect("an item")).collect()
}

pub fn held(cluster: &Cluster, name: &str) -> Vec<String> {
    let row = conversation(cluster, name).unwrap_or_default();
    row.held_numbers().map(|number| value(cluster, name, number).expect("a held item")).collect()
}

pub fn check(cluster: &Cluster) {
    let of_kind = |kind: SharedKind| cluster.rows.family(Cf::Key).filter(move |(key, _)| key.starts_with(&[0, kind as u8]));
    let mut values: BTreeMap<&[u8], &[u8]> = of_kind(SharedKind::ConversationValue).collect();
    let mut turns: Vec<_> = cluster.rows.tasks().filter(|(_, task)| task.session().is_some()).collect();
    let (mut listed, mut total) = (BTreeSet::new(), 0);
    for (row_key, value) in of_kind(SharedKind::Conversation) {
        let ((tenant, name), row) = (key::conversation_name(row_key).expect("a name"), row::decode::<ConversationRow>(value));
        let row = row.expect("a row");
        assert!([row.stored_from, row.first_item, row.next_item, row.stored_until].is_sorted(), "{name}: {row:?}");
        let mut size = |number| values.remove(&key::conversation_value(tenant, name, number)[..]).map(<[u8]>::len);
        let items: usize = (row.stored_from..row.stored_until).map(|number| size(number).expect("an item")).sum();
        let held: usize = row.held_numbers().map(|number| size(number).expect("a held item")).sum();
        assert_eq!(row.held_bytes as usize, held, "the held bytes of {name}");
        assert_eq!(
            row.bytes as usize,
            name.len() + items + held + size(ConversationRow::STATE).unwrap_or(0),
            "the size of {name}"
        );
        let own = turns.extract_if(.., |(_, task)| task.tenant == tenant && task.session() == Some(name));
        let unfinished: Vec<_> = own.filter(|(_, task)| !task.status().ended()).collect();
        assert_eq!(row.unfinished_turns as usize, unfinished.len(), "the unfinished turns of {name}");
        let has_started = unfinished.iter().any(|(_, task)| task.attempts > 0 || task.steps.is_some());
        assert!(row.held_count == 0 || has_started, "{name} holds items although no turn has started");
        let mut released = unfinished.iter().filter(|(_, task)| task.status() != row::Status::Blocked);
        assert!(released.all(|(id, _)| row.current_turn == id.0), "only the current turn of {name} may run");
        listed.extend(row.listed_wall_us().map(|time| index::by_use(time, row_key)));
        total += row.bytes;
    }
    assert!(values.is_empty() && turns.is_empty(), "values or turns have outlived their session");
    assert_eq!(BTreeSet::from_iter(cluster.rows.index_keys(&[index::BY_USE])), listed);
    let forks = cluster.rows.tasks().filter(|(_, task)| !task.forked_session.is_empty());
    let forks: BTreeSet<_> = forks
        .map(|(id, task)| index::by_forked_conversation(&task.tenant, &task.forked_session, task.created_wall_us, id))
        .collect();
    assert!(
        cluster.rows.index_keys(&[index::BY_FORKED_CONVERSATION]).iter().all(|key| forks.contains(key)),
        "a deleted fork is still listed"
    );
    let usage = budgets::rows_of::<ConversationUsageRow>(cluster, SharedKind::ConversationUsage);
    assert_eq!(usage.values().map(|used| used.bytes).sum::<u64>(), total);
}
