//! Waits for changes to an app's folder.
//!
//! It watches folders and not files, so a save by rename is seen like any other.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use notify::{Event, RecommendedWatcher, RecursiveMode, Watcher as _};
use tokio::sync::mpsc;

use super::folder::{CONFIG, PUBLIC, SCRIPTS, TESTS, about};
use crate::cli::terminal::error::CliError;

/// The file with the secrets of `kvdb dev`.
pub(super) const ENV: &str = ".env";
/// Others, such as `node_modules`, could use up the system's watches.
const FOLDERS: [&str; 3] = [SCRIPTS, PUBLIC, TESTS];
/// A save is complete after this time without an event: editors truncate or rename first.
const QUIET: Duration = Duration::from_millis(30);
/// Maximum wait for that, while a program keeps writing.
const SETTLE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Watcher {
    dir: PathBuf,
    inner: RecommendedWatcher,
    events: mpsc::Receiver<()>,
}

impl Watcher {
    pub(super) fn start(dir: &Path) -> Result<Self, CliError> {
        let dir = dir.canonicalize().map_err(|error| about(dir, error))?;
        let (sender, events) = mpsc::channel(1);
        let (root, env) = (dir.clone(), linked_env(&dir));
        let on_event = move |event: notify::Result<Event>| {
            // After an error, anything may have changed. A full channel has the news already.
            if event.is_err() || event.is_ok_and(|event| is_relevant(&root, env.as_deref(), &event))
            {
                let _ = sender.try_send(());
            }
        };
        // A push skips links, and one to `node_modules` could use up the watches.
        let inner = RecommendedWatcher::new(
            on_event,
            notify::Config::default().with_follow_symlinks(false),
        );
        let mut watcher =
            Watcher { inner: inner.map_err(|error| failed(&dir, &error))?, dir, events };
        watcher
            .inner
            .watch(&watcher.dir, RecursiveMode::NonRecursive)
            .map_err(|error| failed(&watcher.dir, &error))?;
        if let Some(folder) = linked_env(&watcher.dir).as_deref().and_then(Path::parent) {
            watcher
                .inner
                .watch(folder, RecursiveMode::NonRecursive)
                .map_err(|error| failed(folder, &error))?;
        }
        watcher.watch_folders()?;
        Ok(watcher)
    }

    /// Waits for the first event of a save. Cancelling it loses nothing.
    pub(super) async fn changed(&mut self) {
        self.events.recv().await;
    }

    /// Waits until that save is complete.
    pub(super) async fn settle(&mut self) -> Result<(), CliError> {
        let begun = Instant::now();
        while tokio::time::timeout(QUIET, self.events.recv()).await.is_ok()
            && begun.elapsed() < SETTLE_MAX
        {}
        // A folder may be new, or replaced.
        self.watch_folders()
    }

    fn watch_folders(&mut self) -> Result<(), CliError> {
        for folder in FOLDERS.map(|name| self.dir.join(name)) {
            match self.inner.watch(&folder, RecursiveMode::Recursive) {
                Err(error) if matches!(error.kind, notify::ErrorKind::MaxFilesWatch) => {
                    return Err(failed(&folder, &error));
                }
                // Reading the folder reports the other problems.
                _ => {}
            }
        }
        Ok(())
    }
}

/// The target of `.env`, if that is a symbolic link.
fn linked_env(dir: &Path) -> Option<PathBuf> {
    Some(dir.join(ENV)).filter(|path| path.is_symlink())?.canonicalize().ok()
}

fn is_relevant(root: &Path, linked_env: Option<&Path>, event: &Event) -> bool {
    let is_part = |path: &PathBuf| {
        let is_named = |first: &OsStr| {
            FOLDERS.iter().chain(&[CONFIG, ENV]).any(|name| first.eq_ignore_ascii_case(name))
        };
        Some(&**path) == linked_env
            || path.strip_prefix(root).is_ok_and(|path| path.iter().next().is_none_or(is_named))
    };
    event.need_rescan() || (!event.kind.is_access() && event.paths.iter().any(is_part))
}

fn failed(dir: &Path, error: &notify::Error) -> CliError {
    about(
        dir,
        format!(
            "cannot watch it: {error}. On Linux, raise the limits under fs.inotify with sysctl"
        ),
    )
}
