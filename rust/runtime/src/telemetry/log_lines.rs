//! Writes the Rust code's log to standard error, in the same format as the Python code (`logs.py`): either a text line with the
//! time and level, or one JSON object per line.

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
    /// The node id to include in JSON lines. If it is unset, lines are written as text.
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
        // If standard error is closed, there is nowhere to report that.
        let _ = std::io::stderr().write_all(line.as_bytes());
    }

    fn flush(&self) {}
}

fn now() -> Option<String> {
    rfc3339(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64)
}

/// Returns the level name that Python's logging uses.
fn level_name(level: Level) -> &'static str {
    match level {
        Level::Error => "error",
        Level::Warn => "warning",
        Level::Info => "info",
        Level::Debug | Level::Trace => "debug",
    }
}

fn text(level: Level, message: &str) -> String {
    let message = escaped(message, |code| match code {
        0x09 => "\\t".into(),
        0x0a => "\\n".into(),
        0x0d => "\\r".into(),
        0..=0xff => format!("\\x{code:02x}"),
        _ => format!("\\u{code:04x}"),
    });
    format!("{} {} {message}\n", now().unwrap_or_default(), level_name(level).to_uppercase())
}

/// Escapes the characters with which user input could control a terminal, reorder a line or start a new line.
/// `control_characters.py` escapes the same set.
fn escaped(text: &str, escape: impl Fn(u32) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        let code = u32::from(character);
        if character.is_control() || matches!(code, 0x061c | 0x200e | 0x200f | 0x2028..=0x202e | 0x2066..=0x2069) {
            shown += &escape(code);
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Returns the logger name as crate and module, leaving out the folder that contains the module.
fn logger(target: &str) -> Cow<'_, str> {
    let folders = ["runtime::host::", "runtime::snapshot::", "runtime::telemetry::"];
    let module = folders.iter().find_map(|folder| target.strip_prefix(folder));
    module.map_or(Cow::Borrowed(target), |module| Cow::Owned(format!("runtime::{module}")))
}

fn json(record: &Record<'_>, message: &str, node_id: &str) -> String {
    let line = Line { time: now(), level: level_name(record.level()), logger: logger(record.target()), message, node_id };
    escaped(&serde_json::to_string(&line).unwrap_or_default(), |code| format!("\\u{code:04x}")) + "\n"
}

/// Sends warnings and errors of this process to standard error, as text.
pub fn log_as_text() {
    // `set_logger` fails only if this logger is already installed.
    let _ = log::set_logger(&LINES);
    log::set_max_level(LevelFilter::Warn);
}

/// Configures logging for a node, and logs panics too. `level` is the minimum level, as a Python level name. If `json_of` holds a
/// node id, lines are written as JSON.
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
    fn a_json_line_has_the_same_fields_as_in_python() {
        let record = Record::builder().level(Level::Warn).target("store").args(format_args!("a \"b\"\nc")).build();
        let line = json(&record, &record.args().to_string(), "node-1");
        assert!(line.ends_with("}\n") && !line[..line.len() - 1].contains('\n'), "{line}");
        let shown: serde_json::Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!((&shown["level"], &shown["logger"]), (&"warning".into(), &"store".into()));
        assert_eq!((&shown["message"], &shown["node_id"]), (&"a \"b\"\nc".into(), &"node-1".into()));
        assert!(shown["time"].as_str().is_some_and(|time| time.ends_with('Z')), "{line}");
    }

    #[test]
    fn control_characters_are_escaped() {
        let message = "a\nb\u{1b}[2J\u{9b}\u{202e}é";
        assert!(text(Level::Warn, message).ends_with(" WARNING a\\nb\\x1b[2J\\x9b\\u202eé\n"));
        let line = json(&Record::builder().build(), message, "node-1");
        assert!(line.contains("a\\nb\\u001b[2J\\u009b\\u202eé"), "{line}");
    }

    #[test]
    fn a_logger_is_named_without_its_folder() {
        for (target, name) in [("runtime::host::net", "runtime::net"), ("runtime::backup::make", "runtime::backup::make")] {
            assert_eq!(logger(target), name);
        }
    }

    #[test]
    fn a_text_line_starts_with_time_and_level() {
        let line = text(Level::Info, "node-2 leads");
        let words: Vec<&str> = line.split(' ').collect();
        assert!(words[0].len() == 27 && words[0].ends_with('Z'), "{line}");
        assert_eq!(words[1..], ["INFO", "node-2", "leads\n"]);
    }
}
