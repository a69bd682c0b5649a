//! The state of a process with many small applications: one folder and one database for all, where each alone would
//! have its own with threads and files.

use crate::error::Error;
use crate::memory::Memory;
use crate::state_dir::StateDir;
use crate::stores::{Files, Stores};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// A folder with the state of all applications that name it in their options. Cheap to clone.
#[derive(Clone)]
pub struct Home {
    folder: Arc<StateDir>,
    files: Files,
}

impl fmt::Debug for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Home({})", self.folder.path().display())
    }
}

impl Home {
    /// Takes a folder below `root` that no other process holds: the one of a process that has ended, if there is any.
    ///
    /// # Errors
    /// When nothing can be kept there.
    pub fn open(root: &Path) -> Result<Home, Error> {
        let folder = Arc::new(StateDir::take(root, "shared")?);
        let files = Files::open(&folder.path().join("stores"), Memory::default())?;
        Ok(Home { folder, files })
    }

    /// Deletes the state of an application that does not run any more.
    ///
    /// # Errors
    /// When the disk fails.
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
    fn applications_have_rows_of_their_own_and_leave_none() {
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
