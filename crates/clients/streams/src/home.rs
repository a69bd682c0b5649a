//! Shared state for a process with many small applications: one directory and one database for all, instead of one each
//! with its own threads and files.

use crate::error::Error;
use crate::memory::Memory;
use crate::state_dir::StateDir;
use crate::stores::{StateDatabase, Stores};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// A state directory shared by all applications that set it in their options. Cheap to clone.
#[derive(Clone)]
pub struct Home {
    folder: Arc<StateDir>,
    files: StateDatabase,
}

impl fmt::Debug for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Home({})", self.folder.path().display())
    }
}

impl Home {
    /// Locks a directory under `root` that no other process holds, reusing that of an exited process if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the directory or its database cannot be opened.
    pub fn open(root: &Path) -> Result<Home, Error> {
        let folder = Arc::new(StateDir::take(root, "shared")?);
        let files = StateDatabase::open(&folder.path().join("stores"), Memory::default())?;
        Ok(Home { folder, files })
    }

    /// Deletes the state of an application that is no longer running.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn forget(&self, application: &str) -> Result<(), Error> {
        self.files.forget(&prefix(application))
    }

    pub(crate) fn folder(&self) -> Arc<StateDir> {
        Arc::clone(&self.folder)
    }

    pub(crate) fn stores(&self, application: &str) -> Stores {
        Stores::within(self.files.clone(), prefix(application))
    }
}

fn prefix(application: &str) -> String {
    format!("{application}/")
}

#[cfg(test)]
mod tests {
    use super::Home;
    use crate::task_id::TaskId;
    use streams_dsl::Changes;
    use test_util::Scratch;
    use types::{Offset, Uuid};

    #[test]
    fn applications_have_separate_state_and_can_delete_it() {
        let scratch = Scratch::new("home");
        let home = Home::open(&scratch).expect("a folder");
        let task = TaskId { subtopology: 0, partition: 1 };
        let open = |name: &str| home.stores(name).open(task, "counts", Uuid(7), Offset(9)).expect("a store");
        for (name, value) in [("a", b"1"), ("ab", b"2")] {
            let mut changes = Changes::default();
            changes.rows.insert(b"k", Some(value));
            open(name).apply(changes, Offset(5));
        }
        assert_eq!(open("a").get(b"k").as_deref(), Some(&b"1"[..]));
        assert_eq!(home.stores("a").stored().expect("progress"), [(task, 5)].into());
        home.forget("a").expect("it is deleted");
        assert_eq!((open("a").get(b"k"), open("a").changelog()), (None, Offset(0)));
        assert_eq!(open("ab").get(b"k").as_deref(), Some(&b"2"[..]));
    }
}
