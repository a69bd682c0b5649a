//! Live surge pricing demo. A simulated city produces ride requests and driver locations, the application in
//! `examples/surge` computes prices from them, and the terminal shows the prices as they change.

use cli_common::output::{Failure, format_thousands, print_line};
use cli_common::time::now_ms;
use client::{
    Admin, Client, ClientOptions, Consumer, ConsumerOptions, Isolation, NewTopic, PartitionRecords,
    Producer, ProducerOptions, ProducerRecord, Start,
};
use schema_registry::ClusterConnectionConfig;
use sql_server::{Engine, QueryOptions};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use streams::dsl::Datum;
use streams::{App, Json, StreamsOptions};
use surge::{City, Event, Price};
use tokio::time::{Duration, Instant};

const TOPICS: [&str; 3] = ["ride-requests", "driver-locations", "prices"];
const PARTITIONS: i32 = 4;
const DRIVER_COUNT: usize = 2_000;
/// Number of events produced per `PRODUCE_INTERVAL`.
const EVENTS_PER_INTERVAL: usize = 10;
const PRODUCE_INTERVAL: Duration = Duration::from_millis(50);
/// The number of events produced with `--once`. All of their timestamps fall within the same minute, so that the final
/// counts for that minute include every ride.
const ONE_SHOT_EVENT_COUNT: usize = 20_000;
const DISPLAYED_ROWS: usize = 12;
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub(crate) struct SurgeDemoArgs {
    bootstrap: String,
    state_dir: PathBuf,
    /// Compute the prices with SQL instead of the streams library
    #[arg(long)]
    sql: bool,
    /// Produce a fixed number of rides, and exit once each has been counted exactly once
    #[arg(long)]
    once: bool,
}

/// Runs the surge pricing demo until the parent `thalweg demo` process exits. With `--once`, runs only until every ride
/// has been counted.
pub(crate) async fn run(args: &SurgeDemoArgs) -> Result<(), Failure> {
    supervisor::exit_with_parent().map_err(Failure::msg)?;
    let (bootstrap, state_dir, in_sql, once) =
        (&*args.bootstrap, &*args.state_dir, args.sql, args.once);
    let client = Client::connect(bootstrap, ClientOptions::default()).await?;
    for name in TOPICS {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(PARTITIONS),
            ..NewTopic::default()
        };
        Admin::new(client.clone())
            .create_topic(&topic, false)
            .await?;
    }
    let mut outcome = Ok(());
    let show = async {
        outcome = match once {
            true => verify_ride_counts(&client).await,
            false => tokio::try_join!(produce_events(&client), watch_prices(&client)).map(drop),
        };
    };
    if in_sql {
        let engine = run_queries(bootstrap, state_dir).await?;
        show.await;
        drop(engine);
        return outcome;
    }
    let options = StreamsOptions {
        state_dir: state_dir.to_owned(),
        ..StreamsOptions::with_bootstrap(bootstrap)
    };
    let app = App::new("surge", surge::build_topology, options).map_err(Failure::msg)?;
    app.run_until(show).await.map_err(Failure::msg)?;
    outcome
}

/// Prints the SQL statements that compute the prices, and starts running them.
async fn run_queries(bootstrap: &str, dir: &Path) -> Result<Engine, Failure> {
    print_line(surge::TOPOLOGY_SQL)?;
    let cluster = ClusterConnectionConfig {
        bootstrap: bootstrap.to_owned(),
        security: None,
    };
    let engine = Engine::start(cluster, dir, None, &QueryOptions::default())?;
    let sessions = engine.session_factory("thalweg-sql");
    let mut session = sessions.open(sql_server::User::anonymous()).await?;
    for (_, statement) in sql_planner::split_statements(surge::TOPOLOGY_SQL) {
        session.execute(statement).await?;
    }
    Ok(engine)
}

async fn produce_event(
    producer: &Producer,
    event: Event,
    timestamp_ms: i64,
) -> Result<(), Failure> {
    let mut value = Vec::new();
    let (topic, key) = match event {
        Event::Ride(key, ride) => {
            Json(ride).encode(&mut value);
            (TOPICS[0], key)
        }
        Event::Driver(key, driver) => {
            Json(driver).encode(&mut value);
            (TOPICS[1], key)
        }
    };
    let record = ProducerRecord {
        key: Some(key.as_bytes()),
        value: Some(&value),
        timestamp_ms: Some(timestamp_ms),
        ..ProducerRecord::default()
    };
    producer.send(topic, &record).await?;
    Ok(())
}

/// Produces the simulated ride requests and driver locations in real time.
async fn produce_events(client: &Client) -> Result<(), Failure> {
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await?;
    let mut city = City::new(now_ms().unsigned_abs(), DRIVER_COUNT);
    let mut ticks = tokio::time::interval(PRODUCE_INTERVAL);
    loop {
        ticks.tick().await;
        for _ in 0..EVENTS_PER_INTERVAL {
            produce_event(&producer, city.next_event(), now_ms()).await?;
        }
    }
}

/// Produces a fixed number of events, and waits until the ride counts in the computed prices show that each ride was
/// counted exactly once.
async fn verify_ride_counts(client: &Client) -> Result<(), Failure> {
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await?;
    let (mut city, mut rides) = (City::new(1, DRIVER_COUNT), 0);
    // Track the grid cells in which a ride started, and the last known grid cell of each available driver.
    let (mut cells, mut free) = (BTreeSet::new(), BTreeMap::new());
    let minute = now_ms() / 60_000 * 60_000;
    for number in 0..ONE_SHOT_EVENT_COUNT {
        let event = city.next_event();
        match &event {
            Event::Ride(_, ride) => {
                rides += 1;
                cells.insert(surge::grid_cell(ride.lat, ride.lon));
            }
            Event::Driver(name, driver) => {
                free.insert(
                    name.clone(),
                    driver
                        .free
                        .then(|| surge::grid_cell(driver.lat, driver.lon)),
                );
            }
        }
        produce_event(
            &producer,
            event,
            minute + (number * 60_000 / ONE_SHOT_EVENT_COUNT) as i64,
        )
        .await?;
    }
    producer.flush().await?;
    let (mut prices, started) = (PriceTable::read(client).await?, Instant::now());
    let drivers = free
        .values()
        .flatten()
        .filter(|cell| cells.contains(*cell))
        .count() as i64;
    while prices.ride_and_driver_totals() != (rides, drivers) {
        prices.poll().await?;
    }
    for row in prices.format_top_rows() {
        print_line(row)?;
    }
    let (rides, millis) = (
        format_thousands(rides.unsigned_abs()),
        started.elapsed().as_millis(),
    );
    print_line(format_args!(
        "\n{rides} rides, each counted exactly once, {millis} ms after the last one was sent"
    ))
}

/// Shows the prices as they change.
async fn watch_prices(client: &Client) -> Result<(), Failure> {
    let mut prices = PriceTable::read(client).await?;
    let (mut ticks, mut printed_lines) = (tokio::time::interval(REFRESH_INTERVAL), 0);
    let is_terminal = io::stdout().is_terminal();
    loop {
        tokio::select! {
            polled = prices.poll() => polled?,
            _ = ticks.tick() => {
                let mut rows = prices.format_top_rows();
                if printed_lines > 0 && is_terminal {
                    // Move the cursor back to the first row and clear everything below it.
                    rows[0].insert_str(0, &format!("\x1b[{printed_lines}A\x1b[J"));
                }
                printed_lines = rows.len();
                rows.into_iter().try_for_each(print_line)?;
            }
        }
    }
}

/// A local copy of the surge pricing application's output: the price in each cell of the city's map grid.
struct PriceTable {
    consumer: Consumer,
    price_by_cell: BTreeMap<String, Price>,
}

impl PriceTable {
    async fn read(client: &Client) -> Result<PriceTable, Failure> {
        let options = ConsumerOptions {
            isolation: Isolation::ReadCommitted,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client.clone(), options);
        for partition in 0..PARTITIONS {
            consumer
                .assign(TOPICS[2], partition, Start::Earliest)
                .await?;
        }
        Ok(PriceTable {
            consumer,
            price_by_cell: BTreeMap::new(),
        })
    }

    async fn poll(&mut self) -> Result<(), Failure> {
        for records in self.consumer.poll().await? {
            self.apply_records(&records)?;
        }
        Ok(())
    }

    fn apply_records(&mut self, records: &PartitionRecords) -> Result<(), Failure> {
        let mut outcome = Ok(());
        records.for_each(&mut |record| {
            let cell = String::from_utf8_lossy(record.key.unwrap_or_default()).into_owned();
            match record.value.map(Json::<Price>::decode).transpose() {
                Ok(Some(price)) => drop(self.price_by_cell.insert(cell, price.0)),
                Ok(None) => drop(self.price_by_cell.remove(&cell)),
                Err(error) => outcome = Err(Failure::msg(error)),
            }
            ControlFlow::Continue(())
        })?;
        outcome
    }

    /// Returns the total number of rides and the total number of available drivers, counting only grid cells that have
    /// rides.
    fn ride_and_driver_totals(&self) -> (i64, i64) {
        let add =
            |(rides, drivers), price: &Price| (rides + price.requests, drivers + price.drivers);
        self.price_by_cell.values().fold((0, 0), add)
    }

    /// Formats the map grid cells with the highest prices as table rows.
    fn format_top_rows(&self) -> Vec<String> {
        let mut cells: Vec<(&String, &Price)> = self.price_by_cell.iter().collect();
        cells.sort_by(|(_, one), (_, other)| {
            other
                .surge
                .total_cmp(&one.surge)
                .then_with(|| other.requests.cmp(&one.requests))
        });
        let heading = format!(
            "{:<14}{:>10}{:>14}{:>8}",
            "cell", "requests", "free drivers", "price"
        );
        let row = |(cell, price): (&String, &Price)| {
            let bar = "#".repeat((price.surge * 4.0) as usize);
            format!(
                "{cell:<14}{:>10}{:>14}{:>7}x  {bar}",
                price.requests, price.drivers, price.surge
            )
        };
        std::iter::once(heading)
            .chain(cells.into_iter().take(DISPLAYED_ROWS).map(row))
            .collect()
    }
}
