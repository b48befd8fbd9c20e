//! `observer-host FILE.json` runs many observers in one process, without Python or HTTP, until it receives SIGTERM or SIGINT.
//!
//! The file holds a `runtime::HostConfig`, for example `{"prefix": "replica", "count": 24, "node": {"data_dir": "/data",
//! "raft_listen": "127.0.0.1:7000", "cluster": [{"node_id": "node-1", "address": "127.0.0.1:5000"}]}}`.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use runtime::{HostConfig, ObserverHost};

fn main() -> ExitCode {
    runtime::log_as_text();
    let mut arguments = std::env::args_os().skip(1);
    let (Some(path), None) = (arguments.next(), arguments.next()) else {
        eprintln!("usage: observer-host FILE.json");
        return ExitCode::from(2);
    };
    let stop = match stop_on_signals() {
        Ok(stop) => stop,
        Err(error) => return fail(format!("cannot set up signal handling: {error}. Check the process's thread limit")),
    };
    allow_files();
    let read = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()));
    let config = read.and_then(|json| HostConfig::from_json(&json).map_err(|error| error.to_string()));
    let host = config.and_then(|config| ObserverHost::open(&config).map_err(|error| error.to_string()));
    match host.map(|host| host.run(&stop)) {
        Err(reason) => fail(reason),
        Ok(Err(error)) => fail(format!("cannot poll the network: {error}. Check the open file limit and restart the host")),
        Ok(Ok(0)) => ExitCode::SUCCESS,
        Ok(Ok(failed)) => fail(format!("{failed} observers stopped because of errors. See the log lines above for the reasons")),
    }
}

fn fail(reason: String) -> ExitCode {
    eprintln!("observer-host: {reason}");
    ExitCode::FAILURE
}

/// Blocks SIGTERM and SIGINT in this thread and all later ones. Returns a flag that is set when either signal arrives.
fn stop_on_signals() -> std::io::Result<Arc<AtomicBool>> {
    // SAFETY: a zeroed `sigset_t` is a valid argument for `sigemptyset`, and the calls access only that set.
    let set = unsafe {
        let mut set = std::mem::zeroed::<libc::sigset_t>();
        libc::sigemptyset(&mut set);
        libc::sigaddset(&mut set, libc::SIGTERM);
        libc::sigaddset(&mut set, libc::SIGINT);
        if libc::pthread_sigmask(libc::SIG_BLOCK, &set, std::ptr::null_mut()) != 0 {
            return Err(std::io::Error::last_os_error());
        }
        set
    };
    let stop = Arc::new(AtomicBool::new(false));
    let flag = stop.clone();
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let mut number = 0;
        // SAFETY: `set` is initialized, and `number` is a valid location for the result.
        while unsafe { libc::sigwait(&set, &mut number) } != 0 {}
        flag.store(true, Ordering::Release);
    })?;
    Ok(stop)
}

/// Raises the open file limit to its maximum, because each observer needs dozens of table files and several connections.
fn allow_files() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls receive a valid `rlimit`. Errors are ignored here, and show up later if the limit is reached.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
        }
    }
}
