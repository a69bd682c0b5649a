//! A state directory and database shared by many small applications in one process. This avoids a separate database,
//! with its own threads and files, for each application.

use crate::error::Error;
use crate::memory::MemoryBudget;
use crate::state_dir::StateDir;
use crate::stores::{StateDatabase, StoreManager};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// A state directory shared by all applications that set it in their options. Cheap to clone.
#[derive(Clone)]
pub struct SharedStateDir {
    state_dir: Arc<StateDir>,
    files: StateDatabase,
}

impl fmt::Debug for SharedStateDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Home({})", self.state_dir.path().display())
    }
}

impl SharedStateDir {
    /// Locks a subdirectory of `root` that no other process has locked. Reuses a subdirectory left by an exited process
    /// if there is one.
    ///
    /// # Errors
    ///
    /// Fails if the directory or its database cannot be opened.
    pub fn open(root: &Path) -> Result<SharedStateDir, Error> {
        let state_dir = Arc::new(StateDir::lock_first_free(root, "shared")?);
        let files = StateDatabase::open(&state_dir.path().join("stores"), MemoryBudget::default())?;
        Ok(SharedStateDir { state_dir, files })
    }

    /// Returns the directory that this process has locked for its own use.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.state_dir.path()
    }

    /// Lets the stores write at most `available_bytes` until the next call. An application that needs more fails, as it
    /// would on a full disk. There is no limit by default.
    pub fn limit_disk_space(&self, available_bytes: u64) {
        self.files.limit_disk_space(available_bytes);
    }

    /// Deletes the state of an application that is no longer running.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn delete_state(&self, application: &str) -> Result<(), Error> {
        self.files
            .delete_stores_with_prefix(&store_name_prefix(application))
    }

    /// Returns the ID that identifies the process that uses this directory, also after a restart.
    #[must_use]
    pub fn process_id(&self) -> String {
        self.state_dir.process_id().to_string()
    }

    pub(crate) fn state_dir(&self) -> Arc<StateDir> {
        Arc::clone(&self.state_dir)
    }

    pub(crate) fn stores_for_application(&self, application: &str) -> StoreManager {
        StoreManager::in_shared_database(self.files.clone(), store_name_prefix(application))
    }
}

fn store_name_prefix(application: &str) -> String {
    format!("{application}/")
}

#[cfg(test)]
mod tests {
    use super::SharedStateDir;
    use crate::task_id::TaskId;
    use streams_dsl::StoreChanges;
    use test_util::TempDir;
    use types::{Offset, Uuid};

    #[test]
    fn application_fails_instead_of_exceeding_the_disk_limit() {
        let scratch = TempDir::new("disk-limit");
        let shared_dir = SharedStateDir::open(&scratch).expect("the state directory should open");
        shared_dir.limit_disk_space(1_500);

        let write = |application: &str| {
            let task = TaskId {
                subtopology: 0,
                partition: 0,
            };
            let stores = shared_dir.stores_for_application(application);
            let mut store = stores
                .open(task, "counts", Uuid(7), Offset(9))
                .expect("the store should open");

            let mut changes = StoreChanges::default();
            changes.rows.insert(b"k", Some(&[0; 1_000]));
            store.apply(changes, Offset(5));
            stores.flush();
            stores.check_disk_error()
        };

        assert!(write("a").is_ok());
        assert!(write("b").is_err_and(|error| error.to_string().contains("nearly full")));
        shared_dir.limit_disk_space(1_500);
        assert!(write("b").is_ok());
    }

    #[test]
    fn deleting_one_applications_state_leaves_other_applications_intact() {
        let scratch = TempDir::new("home");
        let shared_dir = SharedStateDir::open(&scratch).expect("the state directory should open");
        let task = TaskId {
            subtopology: 0,
            partition: 1,
        };
        let open = |name: &str| {
            shared_dir
                .stores_for_application(name)
                .open(task, "counts", Uuid(7), Offset(9))
                .expect("the store should open")
        };
        for (name, value) in [("a", b"1"), ("ab", b"2")] {
            let mut changes = StoreChanges::default();
            changes.rows.insert(b"k", Some(value));
            open(name).apply(changes, Offset(5));
        }
        assert_eq!(open("a").get(b"k").as_deref(), Some(&b"1"[..]));
        assert_eq!(
            shared_dir
                .stores_for_application("a")
                .task_offset_sums()
                .expect("progress"),
            [(task, 5)].into()
        );
        shared_dir
            .delete_state("a")
            .expect("the state should be deleted");
        assert_eq!(
            (open("a").get(b"k"), open("a").changelog()),
            (None, Offset(0))
        );
        assert_eq!(open("ab").get(b"k").as_deref(), Some(&b"2"[..]));
    }
}
