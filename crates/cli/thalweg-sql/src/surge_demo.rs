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
use std::io::{self, IsTerminal, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use streams::dsl::Datum;
use streams::{App, Json, StreamsOptions};
use surge::{City, Event, Price};
use tokio::time::{Duration, Instant};

const RIDES_TOPIC: &str = "ride-requests";
const DRIVERS_TOPIC: &str = "driver-locations";
const PRICES_TOPIC: &str = "prices";
const MINUTE_MS: i64 = 60_000;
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

    let client = Client::connect(&args.bootstrap, ClientOptions::default()).await?;
    create_topics(&client).await?;

    let mut outcome = Ok(());
    let show = async {
        outcome = if args.once {
            verify_ride_counts(&client).await
        } else {
            tokio::try_join!(produce_events(&client), watch_prices(&client)).map(drop)
        };
    };

    if args.sql {
        let engine = run_queries(&args.bootstrap, &args.state_dir).await?;
        show.await;
        drop(engine);
        return outcome;
    }

    let options = StreamsOptions {
        state_dir: args.state_dir.clone(),
        ..StreamsOptions::with_bootstrap(&args.bootstrap)
    };
    let app = App::new("surge", surge::build_topology, options).map_err(Failure::msg)?;
    app.run_until(show).await.map_err(Failure::msg)?;
    outcome
}

async fn create_topics(client: &Client) -> Result<(), Failure> {
    for name in [RIDES_TOPIC, DRIVERS_TOPIC, PRICES_TOPIC] {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(PARTITIONS),
            ..NewTopic::default()
        };
        Admin::new(client.clone())
            .create_topic(&topic, false)
            .await?;
    }
    Ok(())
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
            (RIDES_TOPIC, key)
        }
        Event::Driver(key, driver) => {
            Json(driver).encode(&mut value);
            (DRIVERS_TOPIC, key)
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
    let mut city = City::new(1, DRIVER_COUNT);
    let mut expected = ExpectedCounts::default();

    // Spread the timestamps over one calendar minute, so that all events fall into the same window.
    let minute_start_ms = now_ms() / MINUTE_MS * MINUTE_MS;
    for number in 0..ONE_SHOT_EVENT_COUNT {
        let event = city.next_event();
        expected.add(&event);
        let elapsed_ms = number as i64 * MINUTE_MS / ONE_SHOT_EVENT_COUNT as i64;
        produce_event(&producer, event, minute_start_ms + elapsed_ms).await?;
    }
    producer.flush().await?;

    let mut prices = PriceTable::read(client).await?;
    let started = Instant::now();
    let expected_totals = (expected.rides, expected.free_drivers_near_rides());
    while prices.ride_and_driver_totals() != expected_totals {
        prices.poll().await?;
    }

    for row in prices.format_top_rows() {
        print_line(row)?;
    }
    let rides = format_thousands(expected.rides.unsigned_abs());
    let millis = started.elapsed().as_millis();
    print_line(format_args!(
        "\n{rides} rides, each counted exactly once, {millis} ms after the last one was sent"
    ))
}

/// The counts that the computed prices must show for the events that were produced.
#[derive(Default)]
struct ExpectedCounts {
    rides: i64,
    /// The grid cells in which a ride started.
    ride_cells: BTreeSet<String>,
    /// The last known grid cell of each available driver.
    free_driver_cells: BTreeMap<String, String>,
}

impl ExpectedCounts {
    fn add(&mut self, event: &Event) {
        match event {
            Event::Ride(_, ride) => {
                self.rides += 1;
                self.ride_cells.insert(surge::grid_cell(ride.lat, ride.lon));
            }
            Event::Driver(name, driver) if driver.free => {
                let cell = surge::grid_cell(driver.lat, driver.lon);
                self.free_driver_cells.insert(name.clone(), cell);
            }
            Event::Driver(name, _) => {
                self.free_driver_cells.remove(name);
            }
        }
    }

    fn free_drivers_near_rides(&self) -> i64 {
        let cells = self.free_driver_cells.values();
        cells.filter(|cell| self.ride_cells.contains(*cell)).count() as i64
    }
}

/// Shows the prices as they change.
async fn watch_prices(client: &Client) -> Result<(), Failure> {
    let mut prices = PriceTable::read(client).await?;
    let mut ticks = tokio::time::interval(REFRESH_INTERVAL);
    let mut printed_lines = 0;
    let is_terminal = io::stdout().is_terminal();

    loop {
        tokio::select! {
            polled = prices.poll() => polled?,
            _ = ticks.tick() => {
                let rows = prices.format_top_rows();

                if printed_lines > 0 && is_terminal {
                    // Move the cursor back to the first row and clear everything below it.
                    write!(io::stdout(), "\x1b[{printed_lines}A\x1b[J")?;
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
                .assign(PRICES_TOPIC, partition, Start::Earliest)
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
        let prices = self.price_by_cell.values();
        let rides = prices.clone().map(|price| price.requests).sum();
        let drivers = prices.map(|price| price.drivers).sum();
        (rides, drivers)
    }

    /// Formats the map grid cells with the highest prices as table rows.
    fn format_top_rows(&self) -> Vec<String> {
        let mut cells: Vec<(&String, &Price)> = self.price_by_cell.iter().collect();
        cells.sort_by(|(_, left), (_, right)| {
            let by_surge = right.surge.total_cmp(&left.surge);
            by_surge.then(right.requests.cmp(&left.requests))
        });

        let heading = format!(
            "{:<14}{:>10}{:>14}{:>8}",
            "cell", "requests", "free drivers", "price"
        );
        let mut rows = vec![heading];
        for (cell, price) in cells.into_iter().take(DISPLAYED_ROWS) {
            let bar = "#".repeat((price.surge * 4.0) as usize);
            rows.push(format!(
                "{cell:<14}{:>10}{:>14}{:>7}x  {bar}",
                price.requests, price.drivers, price.surge
            ));
        }
        rows
    }
}
