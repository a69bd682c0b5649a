//! A node's event loop: the leader of its partitions, and a follower of the other two nodes.
//!
//! The partitions of a leader share one sequence of requests. A *position* is a number of requests in that sequence.

use crate::storage::Storage;
use crate::wire::{self, Connection, Role};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

pub(crate) const NODES: usize = 3;
/// The requests that a producer's connection has in flight, as with an idempotent Kafka producer.
const MAX_IN_FLIGHT: usize = 5;
/// The requests that a leader keeps for its consumer. A consumer that lags further ends the measurement.
const MAX_RETAINED_REQUESTS: usize = 100_000;

/// Runs `main` and the tasks that it spawns on the calling thread.
fn run_event_loop(main: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    tokio::task::LocalSet::new().block_on(&runtime, main)
}

fn spawn(task: impl Future<Output = io::Result<()>> + 'static) {
    tokio::task::spawn_local(async { crate::exit_on_error(task.await) });
}

/// Starts the thread of node `id`. `addresses` has the listeners of all nodes.
pub(crate) fn start(
    id: usize,
    listener: std::net::TcpListener,
    addresses: Vec<SocketAddr>,
    storage: Storage,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;

    let main = async move || {
        for leader in (0..NODES).filter(|leader| *leader != id) {
            spawn(follow(id, addresses[leader], storage.clone()));
        }

        let leader = Rc::new(Leader::new(id, storage));
        let listener = TcpListener::from_std(listener)?;
        loop {
            let (stream, _) = listener.accept().await?;
            let serving = Rc::clone(&leader).serve(stream);

            spawn(async {
                match serving.await {
                    // The client has finished.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                    result => result,
                }
            });
        }
    };

    std::thread::Builder::new().spawn(move || crate::exit_on_error(run_event_loop(main())))?;
    Ok(())
}

/// Replicates from one leader. Each fetch acknowledges that the previous response is durable.
async fn follow(id: usize, leader: SocketAddr, storage: Storage) -> io::Result<()> {
    let id = u8::try_from(id).expect("there are three nodes");
    let mut connection = wire::connect_follower(leader, id).await?;

    let mut position = 0;
    loop {
        let batches = wire::fetch(&mut connection, &mut position).await?;
        wire::verify(&batches)?;

        let durable = storage.append(batches.into()).await?;
        durable.await.map_err(io::Error::other)?;
    }
}

struct Leader {
    id: usize,
    storage: Storage,
    /// The batches of the requests that the consumer does not have yet.
    retained: RefCell<VecDeque<Arc<[u8]>>>,
    /// The position after the last request.
    appended: watch::Sender<u64>,
    /// The position up to which each node has the requests on disk.
    durable: [Cell<u64>; NODES],
    /// The lowest durable position.
    committed: watch::Sender<u64>,
}

impl Leader {
    fn new(id: usize, storage: Storage) -> Self {
        Self {
            id,
            storage,
            retained: RefCell::default(),
            appended: watch::Sender::new(0),
            durable: Default::default(),
            committed: watch::Sender::new(0),
        }
    }

    async fn serve(self: Rc<Self>, stream: TcpStream) -> io::Result<()> {
        let (mut connection, role) = wire::accept(stream).await?;

        match role {
            Role::Producer => self.serve_producer(connection).await,
            Role::Follower(node) => loop {
                let position = connection.read_u64().await?;
                self.record_durable(node.into(), position);
                self.respond(&mut connection, position, &self.appended)
                    .await?;
            },
            Role::Consumer => loop {
                let position = connection.read_u64().await?;
                self.discard_before(position);
                self.respond(&mut connection, position, &self.committed)
                    .await?;
            },
        }
    }

    async fn serve_producer(&self, connection: Connection) -> io::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(connection);
        let (waiting, mut waiters) = mpsc::channel(MAX_IN_FLIGHT);

        let append = async {
            loop {
                let batches = Arc::<[u8]>::from(wire::read_frame(&mut reader).await?);
                wire::verify(&batches)?;

                let durable = self.storage.append(Arc::clone(&batches)).await?;
                let position = self.retain(batches)?;
                waiting
                    .send((position, durable))
                    .await
                    .map_err(io::Error::other)?;
            }
        };

        let acknowledge = async {
            while let Some((position, durable)) = waiters.recv().await {
                durable.await.map_err(io::Error::other)?;
                self.record_durable(self.id, position);

                wait_for_position(&self.committed, position).await?;
                writer.write_u8(0).await?;
            }

            Ok(())
        };

        tokio::select! {
            result = append => result,
            result = acknowledge => result,
        }
    }

    /// Makes a request available to the followers, and returns the position after it.
    fn retain(&self, batches: Arc<[u8]>) -> io::Result<u64> {
        let mut retained = self.retained.borrow_mut();
        if retained.len() == MAX_RETAINED_REQUESTS {
            return Err(io::Error::other(
                "the consumer cannot keep up; lower the rate",
            ));
        }

        retained.push_back(batches);
        self.appended.send_modify(|position| *position += 1);

        Ok(*self.appended.borrow())
    }

    fn record_durable(&self, node: usize, position: u64) {
        self.durable[node].set(position.max(self.durable[node].get()));

        let lowest = self.durable.iter().map(Cell::get).fold(u64::MAX, u64::min);
        self.committed
            .send_if_modified(|committed| std::mem::replace(committed, lowest) != lowest);
    }

    /// Returns the index in `retained` of the request after `position`.
    fn index_of(&self, position: u64) -> usize {
        let later_requests = usize::try_from(*self.appended.borrow() - position);
        self.retained.borrow().len() - later_requests.expect("the request is retained")
    }

    fn discard_before(&self, position: u64) {
        let index = self.index_of(position);
        self.retained.borrow_mut().drain(..index);
    }

    /// Waits until `limit` has passed `position`, and sends the batches between the two.
    async fn respond(
        &self,
        connection: &mut Connection,
        position: u64,
        limit: &watch::Sender<u64>,
    ) -> io::Result<()> {
        let end = wait_for_position(limit, position + 1).await?;

        let mut response = end.to_be_bytes().to_vec();
        {
            let retained = self.retained.borrow();
            let requests = retained.range(self.index_of(position)..self.index_of(end));
            wire::put_frame(&mut response, requests.map(|batches| &**batches));
        }

        connection.write_all(&response).await
    }
}

/// Waits until `current` has reached `position`, and returns its value.
async fn wait_for_position(current: &watch::Sender<u64>, position: u64) -> io::Result<u64> {
    let mut changes = current.subscribe();
    let reached = changes.wait_for(|current| *current >= position).await;

    reached.map(|current| *current).map_err(io::Error::other)
}
