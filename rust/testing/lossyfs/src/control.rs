//! The control socket. Each command is one line, and each response is one line that starts with `ok` or `error`.
//!
//! ```text
//! lose clear|torn_op|torn_sequence SEED   simulate a power loss and report what was lost
//! rule OPERATION ACTION ...               add a rule (see `rules`)
//! rules-clear                             remove all rules
//! freeze                                  block all further operations
//! wait-frozen MS                          wait until a rule has frozen the disk
//! wait-hits N MS                          wait until rules have fired N times since the mount
//! kill                                    fail blocked and later operations with EIO until `lose`
//! stats                                   count operations, syncs, unsynced operations and rule hits
//! save DIRECTORY                          write the current contents to DIRECTORY
//! ```

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::disk::Disk;
use crate::image;
use crate::model::Loss;

/// Serves each connection on its own thread until the process exits.
pub fn serve(listener: UnixListener, disk: Arc<Disk>) {
    for stream in listener.incoming().flatten() {
        let disk = disk.clone();
        std::thread::spawn(move || converse(&stream, &disk));
    }
}

fn converse(stream: &UnixStream, disk: &Disk) {
    let mut out = stream;
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let answer = match obey(disk, line.trim()) {
            Ok(text) => format!("ok {text}\n"),
            Err(text) => format!("error {text}\n"),
        };
        if out.write_all(answer.as_bytes()).is_err() {
            return;
        }
    }
}

/// Runs one command and returns the text of its response.
///
/// # Errors
/// Returns a one-line description if the command is invalid or fails.
pub fn obey(disk: &Disk, line: &str) -> Result<String, String> {
    let (command, rest) = line.split_once(' ').unwrap_or((line, ""));
    match command {
        "lose" => {
            let (loss, seed) = rest.split_once(' ').ok_or("missing argument. Usage: lose clear|torn_op|torn_sequence SEED")?;
            let loss = match loss {
                "clear" => Loss::Clear,
                "torn_op" => Loss::TornOp,
                "torn_sequence" => Loss::TornSequence,
                other => return Err(format!("the kind of loss must be clear, torn_op or torn_sequence, got {other:?}")),
            };
            let seed = seed.parse().map_err(|_| format!("the seed must be a non-negative integer, got {seed:?}"))?;
            let lost = disk.lose(loss, seed);
            Ok(format!(
                "lost={} kept={} torn={} bytes_lost={}",
                lost.operations_lost, lost.operations_kept, lost.writes_torn, lost.bytes_lost
            ))
        }
        "rule" => {
            let rule = rest.parse()?;
            disk.with(|_, rules| rules.add(rule));
            Ok(String::new())
        }
        "rules-clear" => {
            disk.with(|_, rules| rules.clear());
            Ok(String::new())
        }
        "freeze" => {
            disk.freeze();
            Ok(String::new())
        }
        "wait-frozen" => {
            let ms = rest.parse().map_err(|_| format!("the timeout must be a whole number of milliseconds, got {rest:?}"))?;
            Ok(format!("frozen={}", u8::from(disk.wait_frozen(Duration::from_millis(ms)))))
        }
        "wait-hits" => {
            let numbers = rest.split_once(' ').and_then(|(hits, ms)| hits.parse().ok().zip(ms.parse().ok()));
            let (hits, ms) = numbers.ok_or("expected two non-negative integers. Usage: wait-hits N MS")?;
            Ok(format!("hits={}", disk.wait_hits(hits, Duration::from_millis(ms))))
        }
        "kill" => {
            disk.kill();
            Ok(String::new())
        }
        "stats" => {
            let (operations, syncs, unsynced) = disk.counts();
            let hits = disk.with(|_, rules| rules.hits);
            Ok(format!("operations={operations} syncs={syncs} unsynced={unsynced} hits={hits}"))
        }
        "save" => disk.with(|model, _| image::save(model, Path::new(rest))).map(|()| String::new()).map_err(|e| e.to_string()),
        other => Err(format!(
            "unknown command {other:?}. Use lose, rule, rules-clear, freeze, wait-frozen, wait-hits, kill, stats or save"
        )),
    }
}
