//! What the Rust half says about itself, on standard error and in the format of the Python half (`logs.py`): a line with time and
//! level for people, or one JSON object for collectors.

use std::borrow::Cow;
use std::io::Write;
use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use log::{Level, LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex;
use serde::Serialize;

use super::log_repeats::Repeats;
use crate::query::rfc3339;

static LINES: Lines = Lines { json_of: OnceLock::new(), repeats: Mutex::new(Repeats::new()) };

struct Lines {
    /// The node whose JSON lines they are; unset for text.
    json_of: OnceLock<String>,
    repeats: Mutex<Repeats>,
}

#[derive(Serialize)]
struct Line<'a> {
    time: Option<String>,
    level: &'static str,
    logger: Cow<'a, str>,
    message: &'a str,
    node_id: &'a str,
}

impl Log for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let mut message = record.args().to_string();
        let Some(more) = self.repeats.lock().admit(&message, Instant::now()) else { return };
        if more > 0 {
            message += &format!(" ({more} more times since it was last written)");
        }
        let line = match self.json_of.get() {
            None => text(record.level(), &message),
            Some(node_id) => json(record, &message, node_id),
        };
        // Nobody is left to tell that standard error is closed.
        let _ = std::io::stderr().write_all(line.as_bytes());
    }

    fn flush(&self) {}
}

fn now() -> Option<String> {
    rfc3339(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64)
}

/// Python's names.
fn level_name(level: Level) -> &'static str {
    match level {
        Level::Error => "error",
        Level::Warn => "warning",
        Level::Info => "info",
        Level::Debug | Level::Trace => "debug",
    }
}

fn text(level: Level, message: &str) -> String {
    format!("{} {} {message}\n", now().unwrap_or_default(), level_name(level).to_uppercase())
}

/// Crate and module: the folder that holds a module is no part of its logger's name.
fn logger(target: &str) -> Cow<'_, str> {
    let folders = ["runtime::host::", "runtime::snapshot::", "runtime::telemetry::"];
    let module = folders.iter().find_map(|folder| target.strip_prefix(folder));
    module.map_or(Cow::Borrowed(target), |module| Cow::Owned(format!("runtime::{module}")))
}

fn json(record: &Record<'_>, message: &str, node_id: &str) -> String {
    let line = Line { time: now(), level: level_name(record.level()), logger: logger(record.target()), message, node_id };
    serde_json::to_string(&line).unwrap_or_default() + "\n"
}

/// Sends warnings and errors of this process to standard error, as text.
pub fn log_as_text() {
    // A second call finds the same logger in place.
    let _ = log::set_logger(&LINES);
    log::set_max_level(LevelFilter::Warn);
}

/// From now as a node's lines, panics included: those of a level (a name of Python's) and above, as JSON if a node id is given.
pub fn log_as_node(level: &str, json_of: Option<String>) {
    let _ = log::set_logger(&LINES);
    log::set_max_level(match level.to_ascii_lowercase().as_str() {
        "debug" => LevelFilter::Debug,
        "info" => LevelFilter::Info,
        "error" | "critical" => LevelFilter::Error,
        _ => LevelFilter::Warn,
    });
    if let Some(node_id) = json_of {
        let _ = LINES.json_of.set(node_id);
    }
    std::panic::set_hook(Box::new(|panic| log::error!("{panic}")));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_line_has_the_members_of_pythons() {
        let record = Record::builder().level(Level::Warn).target("store").args(format_args!("a \"b\"\nc")).build();
        let line = json(&record, &record.args().to_string(), "node-1");
        assert!(line.ends_with("}\n") && !line[..line.len() - 1].contains('\n'), "{line}");
        let shown: serde_json::Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!((&shown["level"], &shown["logger"]), (&"warning".into(), &"store".into()));
        assert_eq!((&shown["message"], &shown["node_id"]), (&"a \"b\"\nc".into(), &"node-1".into()));
        assert!(shown["time"].as_str().is_some_and(|time| time.ends_with('Z')), "{line}");
    }

    #[test]
    fn a_logger_is_named_without_its_folder() {
        for (target, name) in [("runtime::host::net", "runtime::net"), ("runtime::backup::make", "runtime::backup::make")] {
            assert_eq!(logger(target), name);
        }
    }

    #[test]
    fn a_text_line_begins_with_time_and_level() {
        let line = text(Level::Info, "node-2 leads");
        let words: Vec<&str> = line.split(' ').collect();
        assert!(words[0].len() == 27 && words[0].ends_with('Z'), "{line}");
        assert_eq!(words[1..], ["INFO", "node-2", "leads\n"]);
    }
}
