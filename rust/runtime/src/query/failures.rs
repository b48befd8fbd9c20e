//! Counts the tasks that a search finds, and groups them by their errors.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use codec::TaskId;
use codec::row::StateRead;

use super::json::{self, Object};
use super::search::{Search, TaskQuery};
use super::{Result, limits};

const PATTERN_CHARS_MAX: usize = 200;
const EXAMPLE_CHARS_MAX: usize = 500;
const TASK_TYPES_MAX: usize = 5;

/// The tasks that have the same error code and the same pattern of message.
struct Group {
    count: u64,
    task_types: BTreeSet<String>,
    example: (TaskId, String),
    first_created_us: u64,
    last_created_us: u64,
}

/// Counts the matching tasks from the query's cursor on, until the time is up or there is a full page of groups.
///
/// Returns a JSON object with `count`, `last_created_at`, `next_cursor` and `items`. With `by_error`, the items are the groups,
/// largest first. Otherwise there are none.
pub fn tally(rows: &dyn StateRead, query: &TaskQuery, by_error: bool) -> Result<Vec<u8>> {
    let (mut count, mut last_created_us, mut groups) = (0, 0, BTreeMap::new());
    let next_cursor = Search::new(rows, query)?.each(limits::PAGE_ITEMS_MAX, |id, task| {
        let created_us = task.created_wall_us;
        (count, last_created_us) = (count + 1, created_us.max(last_created_us));
        if by_error {
            let error = task.error.unwrap_or_default();
            let group = groups.entry((error.code, message_pattern(&error.message))).or_insert_with(|| Group {
                count: 0,
                task_types: BTreeSet::new(),
                example: (id, error.message.chars().take(EXAMPLE_CHARS_MAX).collect()),
                first_created_us: created_us,
                last_created_us: created_us,
            });
            group.count += 1;
            group.first_created_us = created_us.min(group.first_created_us);
            group.last_created_us = created_us.max(group.last_created_us);
            if group.task_types.len() < TASK_TYPES_MAX {
                group.task_types.insert(task.task_type);
            }
        }
        Ok(groups.len() < limits::PAGE_ITEMS_MAX)
    })?;
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| Reverse(group.count));
    let mut out = Vec::new();
    let mut object = Object::new(&mut out);
    json::array(object.value("items"), groups, |out, ((code, pattern), group)| write_group(out, &code, &pattern, &group));
    object.number("count", count);
    object.time("last_created_at", last_created_us);
    object.text_or_null("next_cursor", &next_cursor.unwrap_or_default());
    object.end();
    Ok(out)
}

fn write_group(out: &mut Vec<u8>, code: &str, pattern: &str, group: &Group) {
    let mut object = Object::new(out);
    object.text("error_code", code);
    object.text("error_message", pattern);
    object.number("count", group.count);
    object.texts("task_types", group.task_types.iter().map(String::as_str));
    let mut example = Object::new(object.value("example"));
    example.id("id", &group.example.0.0);
    example.text("message", &group.example.1);
    example.end();
    object.time("first_created_at", group.first_created_us);
    object.time("last_created_at", group.last_created_us);
    object.end();
}

/// Returns the first line of a message with `*` in place of each word that has a digit, so that messages which differ only in
/// ids and numbers are equal. An HTTP status is kept, because 429 and 500 are different failures.
pub(super) fn message_pattern(message: &str) -> String {
    let is_in_word = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let line = message.trim_start().lines().next().unwrap_or_default();
    let (mut pattern, mut previous) = (String::new(), "");
    for piece in line.split_inclusive(|c| !is_in_word(c)) {
        let word = piece.trim_end_matches(|c| !is_in_word(c));
        let is_status = word.len() == 3 && ["http", "status", "code", "error"].iter().any(|w| previous.eq_ignore_ascii_case(w));
        pattern.push_str(if word.bytes().any(|c| c.is_ascii_digit()) && !is_status { "*" } else { word });
        // Clients send the pattern back in a URL, which cannot contain NUL.
        pattern.extend(piece[word.len()..].chars().map(|c| if c.is_control() { ' ' } else { c }));
        if !word.is_empty() {
            previous = word;
        }
        if pattern.len() >= 4 * PATTERN_CHARS_MAX {
            break;
        }
    }
    let end = pattern.char_indices().nth(PATTERN_CHARS_MAX).map_or(pattern.len(), |(at, _)| at);
    pattern.truncate(pattern[..end].trim_end().len());
    pattern
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_hide_ids_and_numbers_but_keep_http_statuses() {
        for (message, pattern) in [
            ("order 123 of 0198c0de-0000-7000-8000-00000000abcd is late", "order * of * is late"),
            ("Error code: 429 - wait 1.5s (req_9f)\r\nsecond line", "Error code: 429 - wait *.* (*)"),
            ("\n 订单42失败\0 ", "订单*失败"),
            ("", ""),
        ] {
            assert_eq!(message_pattern(message), pattern);
        }
        assert_eq!(message_pattern(&"é".repeat(5_000)), "é".repeat(PATTERN_CHARS_MAX));
    }
}
