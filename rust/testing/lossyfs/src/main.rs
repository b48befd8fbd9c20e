//! `lossyfs MOUNTPOINT --control SOCKET [--backing DIRECTORY]` mounts the file system and prints `ready`. It runs until it is
//! unmounted by `umount`, SIGTERM, SIGINT or the exit of its parent process.

use std::ffi::CString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use fuser::{Config, MountOption, Session};
use lossyfs::disk::Disk;
use lossyfs::fs::LossyFs;
use lossyfs::model::Model;
use lossyfs::{control, image};

/// Number of FUSE threads. With two, one can keep serving while the other handles a blocked or slow operation.
const THREADS: usize = 2;

struct Arguments {
    mountpoint: PathBuf,
    control: PathBuf,
    backing: Option<PathBuf>,
}

fn arguments() -> Result<Arguments, String> {
    let (mut mountpoint, mut control, mut backing) = (None, None, None);
    let mut words = std::env::args_os().skip(1);
    while let Some(word) = words.next() {
        match word.to_str() {
            Some("--control") => control = words.next().map(PathBuf::from),
            Some("--backing") => backing = words.next().map(PathBuf::from),
            _ if mountpoint.is_none() => mountpoint = Some(PathBuf::from(word)),
            _ => {
                return Err(format!(
                    "unknown argument {word:?}. Usage: lossyfs MOUNTPOINT --control SOCKET [--backing DIRECTORY]"
                ));
            }
        }
    }
    match (mountpoint, control) {
        (Some(mountpoint), Some(control)) => Ok(Arguments { mountpoint, control, backing }),
        _ => Err("usage: lossyfs MOUNTPOINT --control SOCKET [--backing DIRECTORY]".to_owned()),
    }
}

fn main() -> ExitCode {
    match arguments().and_then(|arguments| run(&arguments).map_err(|e| e.to_string())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("lossyfs: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> io::Result<()> {
    let model = match &arguments.backing {
        Some(backing) if backing.exists() => image::load(backing)?,
        _ => Model::default(),
    };
    let disk = Disk::new(model);
    let listener = UnixListener::bind(&arguments.control)?;
    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName("lossyfs".to_owned()), MountOption::NoAtime];
    config.n_threads = Some(THREADS);
    let mut session = Session::new(LossyFs::new(disk.clone()), &arguments.mountpoint, &config)?;
    let mut unmounter = session.unmount_callable();
    let (mountpoint, backing, at_the_end) = (arguments.mountpoint.clone(), arguments.backing.clone(), disk.clone());
    on_termination(move || {
        if unmounter.unmount().is_err() {
            // Files are still open on the mount. Detach it anyway, so that their users get errors.
            detach(&mountpoint);
        }
        // Do not wait for the session to end. Without root, unmounting only detaches the mount, and an open file keeps it alive.
        save_and_exit(backing.as_deref(), &at_the_end);
    })?;
    let for_control = disk.clone();
    std::thread::Builder::new().name("control".to_owned()).spawn(move || control::serve(listener, for_control))?;
    println!("ready");
    io::stdout().flush()?;
    session.run()?;
    save_and_exit(arguments.backing.as_deref(), &disk)
}

fn detach(mountpoint: &Path) {
    if let Ok(path) = CString::new(mountpoint.as_os_str().as_bytes()) {
        // SAFETY: `path` is a valid C string for the duration of the call. The result is ignored, because the mount may already
        // be gone.
        unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) };
    }
}

/// Writes the current contents, synced or not, to the backing directory at a clean shutdown.
///
/// The process exits while it holds the disk's lock, so that the other thread cannot be cut off in a second save.
fn save_and_exit(backing: Option<&Path>, disk: &Disk) -> ! {
    disk.with(|model, _| {
        let saved = backing.map_or(Ok(()), |backing| image::save(model, backing));
        if let Err(error) = &saved {
            eprintln!("lossyfs: {error}");
        }
        std::process::exit(i32::from(saved.is_err()))
    })
}

/// Calls `end` on a separate thread at the first SIGTERM or SIGINT. Also arranges for SIGTERM to be sent if the parent process
/// exits.
fn on_termination(mut end: impl FnMut() + Send + 'static) -> io::Result<()> {
    // SAFETY: `sigemptyset` initializes the set before it is used. All later threads inherit this thread's signal mask, so only
    // `sigwait` receives these signals.
    let signals = unsafe {
        let mut signals: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut signals);
        libc::sigaddset(&raw mut signals, libc::SIGTERM);
        libc::sigaddset(&raw mut signals, libc::SIGINT);
        if libc::pthread_sigmask(libc::SIG_BLOCK, &raw const signals, std::ptr::null_mut()) != 0 {
            return Err(io::Error::last_os_error());
        }
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM);
        signals
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let mut number = 0;
        // SAFETY: both pointers refer to live local variables.
        if unsafe { libc::sigwait(&raw const signals, &raw mut number) } == 0 {
            end();
        }
    })?;
    Ok(())
}
