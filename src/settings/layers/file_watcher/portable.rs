//! The [`Watcher`] of systems other than Linux. Their events do not say when a writer is done.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};

use notify::event::ModifyKind;
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher as _};

use super::observer::{EventRouter, FileActivity, WatchScope, Watcher};

struct PortableWatcher {
    watcher: RecommendedWatcher,
    /// Adding a path again would restart the stream of FSEvents.
    paths: HashSet<PathBuf>,
    router: EventRouter,
}

pub(super) fn new_watcher(router: EventRouter) -> io::Result<Box<dyn Watcher>> {
    let of_thread = router.clone();
    let watcher =
        notify::recommended_watcher(move |event| route(&of_thread, event)).map_err(io::Error::other)?;
    Ok(Box::new(PortableWatcher { watcher, paths: HashSet::new(), router }))
}

impl Watcher for PortableWatcher {
    /// notify always reports all events, whatever the scope.
    fn watch(&mut self, path: &Path, _: WatchScope) -> io::Result<()> {
        if !self.paths.contains(path) {
            self.watcher.watch(path, RecursiveMode::NonRecursive).map_err(io::Error::other)?;
            self.paths.insert(path.to_owned());
            self.make_up_for_restart();
        }
        Ok(())
    }

    fn unwatch(&mut self, path: &Path) {
        self.paths.remove(path);
        // The watch of a deleted path may be gone already.
        let _ = self.watcher.unwatch(path);
        self.make_up_for_restart();
    }
}

impl PortableWatcher {
    /// FSEvents restarts its stream for each change of the watches, and can lose the events of that moment.
    fn make_up_for_restart(&self) {
        if cfg!(target_os = "macos") {
            self.router.post_to_all(FileActivity::Other);
        }
    }
}

fn route(router: &EventRouter, event: notify::Result<Event>) {
    let Some(event) = event.ok().filter(|event| !event.need_rescan()) else { return router.events_lost() };
    // Each reload would otherwise cause the next reload.
    if event.kind.is_access() {
        return;
    }
    for path in event.paths.iter().filter(|path| router.has_route(path)) {
        match event.kind {
            EventKind::Modify(ModifyKind::Data(_) | ModifyKind::Metadata(_) | ModifyKind::Any) => {
                router.changed(path, FileActivity::Other);
            }
            EventKind::Modify(_) | EventKind::Remove(_) => router.replaced(path, FileActivity::Other),
            _ => router.replaced(path, FileActivity::Created),
        }
    }
    // The event may spell its path differently, or name only the directory.
    router.post_to_all(FileActivity::Other);
}
