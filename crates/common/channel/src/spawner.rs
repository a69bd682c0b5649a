//! Selects where the tasks of an outbound connection run.

/// The place on the calling thread where a task is spawned.
///
/// When a task of the runtime wakes a task of a `LocalSet`, Tokio polls the sockets before it runs the woken task. A
/// caller in a `LocalSet` therefore saves one epoll_wait per response if the connection's tasks are in that set too.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Spawner {
    Runtime,
    LocalSet,
}

impl Spawner {
    /// Spawns a detached task.
    pub(crate) fn spawn(self, task: impl Future<Output = ()> + Send + 'static) {
        match self {
            Spawner::Runtime => drop(tokio::spawn(task)),
            Spawner::LocalSet => drop(tokio::task::spawn_local(task)),
        }
    }
}
