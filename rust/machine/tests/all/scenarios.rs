//! Runs the scripts in `tests/scenarios/*.txt`. Each line is one command, applied in its own log entry. The lines below it that
//! start with `>` record its outcome and its events.
//!
//! To record the output again, run `UPDATE=1 cargo test -p machine scenarios` and review the diff. The syntax of each
//! command is documented in the `script` module. After every line, the state is checked against a full scan of its rows.

use std::path::{Path, PathBuf};

use crate::script::Scenario;

/// Runs a script, and returns the final scenario and the script with its recorded output.
pub fn run(text: &str) -> (Scenario, String) {
    let mut scenario = Scenario::new();
    let mut out = String::new();
    for line in text.lines().filter(|line| !line.starts_with('>')) {
        out.push_str(line);
        out.push('\n');
        if !line.trim().is_empty() && !line.starts_with('#') {
            out.push_str(&scenario.step(line));
        }
    }
    scenario.cluster.check_replay();
    (scenario, out)
}

pub fn paths() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
    let mut paths: Vec<_> = std::fs::read_dir(folder).expect("the folder").map(|e| e.expect("an entry").path()).collect();
    paths.sort();
    paths
}

#[test]
fn scenarios_match_their_recorded_output() {
    let paths = paths();
    assert!(paths.len() >= 8, "the scenarios are missing");
    for path in paths {
        let text = std::fs::read_to_string(&path).expect("a scenario");
        let (_, recorded) = run(&text);
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, recorded).expect("the scenario can be written");
        } else {
            assert!(recorded == text, "{} produced different output:\n{recorded}", path.display());
        }
    }
}
