//! The protocol of the bare program, which `bench/floor/src/wire.rs` describes.

use crate::clock;
use crate::cluster::{Cluster, Connection, Leader};
use crate::ledger::SharedLedger;
use crate::request::{EncodedRequest, Layout};
use record::BatchView;
use std::io;
use types::{ProducerEpoch, ProducerId};

const PRODUCER_ROLE: u8 = u8::MAX;
const CONSUMER_ROLE: u8 = u8::MAX - 1;
const LENGTH_BYTES: usize = 4;
const PARTITION_BYTES: usize = 4;

pub(crate) struct Bare {
    leaders: Vec<Leader>,
}

impl Bare {
    /// `addresses` are separated by commas. The nodes lead the partitions in turn.
    pub(crate) fn new(addresses: &str, partitions: u16) -> Bare {
        let nodes = addresses.split(',').count();
        let end = i32::from(partitions);
        let leaders = addresses
            .split(',')
            .zip(0..end)
            .map(|(address, first)| Leader {
                address: address.to_owned(),
                partitions: (first..end).step_by(nodes).collect(),
            });

        Bare {
            leaders: leaders.collect(),
        }
    }
}

impl Cluster for Bare {
    fn leaders(&self) -> &[Leader] {
        &self.leaders
    }

    fn register_producer(&self, number: usize) -> io::Result<(ProducerId, ProducerEpoch)> {
        let id = i64::try_from(number).map_err(io::Error::other)?;
        Ok((ProducerId(id), ProducerEpoch(0)))
    }

    fn connect_producer(&self, leader: &Leader) -> io::Result<Connection> {
        connect(leader, PRODUCER_ROLE)
    }

    fn encode_request(&self, batches: &[Vec<u8>]) -> io::Result<EncodedRequest> {
        let batch_bytes = batches[0].len();
        let layout = Layout {
            first_entry_at: LENGTH_BYTES,
            entry_bytes: PARTITION_BYTES + batch_bytes,
            batch_at: PARTITION_BYTES,
            batch_bytes,
        };

        let length = u32::try_from(batches.len() * layout.entry_bytes).map_err(io::Error::other)?;
        let mut frame = length.to_be_bytes().to_vec();
        for batch in batches {
            frame.extend([0; PARTITION_BYTES]);
            frame.extend(batch);
        }

        Ok(EncodedRequest::new(frame, layout))
    }

    fn read_acknowledgement(&self, connection: &mut Connection) -> io::Result<()> {
        connection.read_bytes::<1>().map(drop)
    }

    fn consume(&self, leader: &Leader, ledger: &SharedLedger) -> io::Result<()> {
        let mut connection = connect(leader, CONSUMER_ROLE)?;

        let mut position = 0_u64.to_be_bytes();
        loop {
            connection.write(&position)?;
            position = connection.read_bytes()?;
            let mut entries = connection.read_frame()?;

            let received_at = clock::now();
            let mut ledger = ledger.lock();
            while let Some((partition, rest)) = entries.split_first_chunk() {
                let (batch, rest) = BatchView::parse(rest).map_err(io::Error::other)?;
                ledger.on_consumed(i32::from_be_bytes(*partition), &batch, received_at)?;
                entries = rest;
            }
        }
    }
}

fn connect(leader: &Leader, role: u8) -> io::Result<Connection> {
    let mut connection = Connection::open(&leader.address)?;
    connection.write(&[role])?;

    Ok(connection)
}
