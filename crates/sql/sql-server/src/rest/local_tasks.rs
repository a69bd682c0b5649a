//! Runs request handlers as local tasks, because axum requires `Send` futures and a SQL session is not `Send`.

use super::{RestError, RestRequest, SqlRestServer};
use axum::Extension;
use axum::extract::State;
use axum::routing::{MethodFilter, MethodRouter, on};
use http_server::{Request, Response};
use schema_registry::User;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;

/// The maximum number of requests whose task has not been spawned yet. Further requests wait.
const MAX_QUEUED_REQUESTS: usize = 64;

type SpawnTask = Box<dyn FnOnce(Rc<SqlRestServer>) + Send>;

/// The router's handle to the server.
#[derive(Clone)]
pub(super) struct LocalTasks(mpsc::Sender<SpawnTask>);

impl LocalTasks {
    /// Moves `server` to a local task, which ends when the last handle is dropped.
    pub(super) fn start(server: SqlRestServer) -> LocalTasks {
        let server = Rc::new(server);
        let (sender, mut queue) = mpsc::channel::<SpawnTask>(MAX_QUEUED_REQUESTS);

        spawn_local(async move {
            while let Some(spawn_task) = queue.recv().await {
                spawn_task(Rc::clone(&server));
            }
        });

        LocalTasks(sender)
    }

    /// Reads the body, and runs `handler` in a local task. Dropping the future, as a disconnect does, cancels the task.
    async fn run<F>(
        self,
        handler: fn(Rc<SqlRestServer>, RestRequest) -> F,
        user: Arc<User>,
        http: Request,
    ) -> Result<Response, Response>
    where
        F: Future<Output = Result<Response, RestError>> + 'static,
    {
        let body = http.read_body().await?;
        let request = RestRequest { user, http, body };

        let (mut reply, response) = oneshot::channel();
        let spawn_task: SpawnTask = Box::new(move |server| {
            spawn_local(async move {
                tokio::select! {
                    // Ignore the error if the client has just disconnected.
                    result = handler(server, request) => drop(reply.send(result)),
                    () = reply.closed() => {}
                }
            });
        });

        // If the queue is closed, `reply` is dropped, which the next statement reports.
        drop(self.0.send(spawn_task).await);
        let result = response.await.map_err(|_| RestError::task_failed())?;

        Ok(result?)
    }
}

/// Returns a route that runs `handler` in a local task. Any other method is an unknown endpoint.
pub(super) fn route<F>(
    method: MethodFilter,
    handler: fn(Rc<SqlRestServer>, RestRequest) -> F,
) -> MethodRouter<LocalTasks>
where
    F: Future<Output = Result<Response, RestError>> + 'static,
{
    let run = move |State(tasks): State<LocalTasks>,
                    Extension(user): Extension<Arc<User>>,
                    request: Request| tasks.run(handler, user, request);

    // Without a handler for HEAD, axum would use the one for GET.
    on(method, run)
        .head(super::unknown_endpoint)
        .fallback(super::unknown_endpoint)
}
