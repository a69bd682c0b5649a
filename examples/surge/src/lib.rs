//! Surge pricing: a ride costs more where demand is high and few drivers are free.
//!
//! The topology reads ride requests and driver locations, counts both for each grid cell of the city, and writes a
//! price whenever either count changes. [`City`] generates the input for the demo and for tests, and [`router`]
//! serves the prices over HTTP.

mod city;
mod http;

pub use city::{City, Event};
pub use http::router;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use streams::Json;
use streams::dsl::{Materialized, StreamsBuilder, TimeWindows, Windowed};

/// The SQL version of the topology. Each query writes a topic that the next one reads.
pub const TOPOLOGY_SQL: &str = include_str!("surge.sql");

/// A ride request. Records in `ride-requests` are keyed by passenger.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ride {
    /// The latitude, in degrees.
    pub lat: f64,
    /// The longitude, in degrees.
    pub lon: f64,
}

/// A driver's last known location. Records in `driver-locations` are keyed by driver, so the topic is a table.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Driver {
    /// The latitude, in degrees.
    pub lat: f64,
    /// The longitude, in degrees.
    pub lon: f64,
    /// Whether the driver is available for a ride.
    pub free: bool,
}

/// The price of a ride that starts in a grid cell. Records in `prices` are keyed by cell.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Price {
    /// The number of ride requests in the most recent one-minute window that had at least one request.
    pub requests: i64,
    /// The number of available drivers.
    pub drivers: i64,
    /// The multiplier on the usual price, between 1 and 5.
    pub surge: f64,
}

impl Price {
    /// Computes the price for the given demand and supply.
    #[must_use]
    pub fn from_demand(requests: i64, drivers: i64) -> Price {
        let surge = (requests as f64 / drivers.max(1) as f64).clamp(1.0, 5.0);
        Price {
            requests,
            drivers,
            surge: (surge * 10.0).round() / 10.0,
        }
    }
}

/// Returns the grid cell that contains a location. A cell is about a kilometer wide and is named after its southwest
/// corner.
#[must_use]
pub fn grid_cell(lat: f64, lon: f64) -> String {
    format!(
        "{:.2} {:.2}",
        (lat * 100.0).floor() / 100.0,
        (lon * 100.0).floor() / 100.0
    )
}

/// Adds the surge pricing topology to `builder`.
pub fn build_topology(builder: &StreamsBuilder) {
    let minute = TimeWindows::of_size(Duration::from_secs(60)).grace(Duration::from_secs(10));
    let last_hour = Materialized::from("demand").with_retention(Duration::from_secs(3_600));
    let demand = builder
        .stream::<String, Json<Ride>>("ride-requests")
        .group_by(|_, ride| grid_cell(ride.lat, ride.lon))
        .windowed_by(minute)
        .count(last_hour)
        .to_stream()
        .select_key(|window: Option<&Windowed<String>>, _| window.map(|window| window.key.clone()))
        .to_table("newest-demand");
    let supply = builder
        .table::<String, Json<Driver>>("driver-locations")
        .filter(|_, driver| driver.free)
        .group_by(|_, driver| (grid_cell(driver.lat, driver.lon), 1_i64))
        .count("supply");
    demand
        .left_join(&supply, |requests, drivers| {
            Json(Price::from_demand(*requests, drivers.copied().unwrap_or(0)))
        })
        .materialized("current-prices")
        .to_stream()
        .to("prices");
}

#[cfg(test)]
mod tests {
    use super::{Driver, Json, Price, Ride, build_topology};
    use streams::dsl::{TestDriver, Topology};

    #[test]
    fn sql_in_guide_matches_surge_sql_file() {
        let page = include_str!("../../../docs/book/ksqldb.md");
        assert!(
            page.contains(super::TOPOLOGY_SQL.trim()),
            "the statements in docs/book/ksqldb.md differ from surge.sql"
        );
    }

    #[test]
    fn a_ride_costs_more_where_drivers_are_few() {
        let mut driver = TestDriver::new(
            &Topology::build("surge", build_topology).expect("the topology should build"),
        );
        let (lat, lon) = (52.525, 13.369);
        for (name, free) in [("ada", true), ("bo", true), ("cy", false)] {
            driver.pipe_input::<String, Json<Driver>>(
                "driver-locations",
                name,
                Json(Driver { lat, lon, free }),
                0,
            );
        }
        for second in 0..6 {
            driver.pipe_input::<String, Json<Ride>>(
                "ride-requests",
                "eve",
                Json(Ride { lat, lon }),
                second * 1_000,
            );
        }
        let mut price = || {
            driver
                .read::<String, Json<Price>>("prices")
                .pop()
                .expect("a price should have been written")
        };
        assert_eq!(
            price(),
            (
                "52.52 13.36".to_owned(),
                Json(Price {
                    requests: 6,
                    drivers: 2,
                    surge: 3.0
                })
            )
        );
        driver.pipe_input::<String, Json<Driver>>(
            "driver-locations",
            "cy",
            Json(Driver {
                lat,
                lon,
                free: true,
            }),
            7_000,
        );
        let price = driver
            .read::<String, Json<Price>>("prices")
            .pop()
            .expect("a price should have been written");
        assert_eq!(
            price.1,
            Json(Price {
                requests: 6,
                drivers: 3,
                surge: 2.0
            })
        );
    }
}
