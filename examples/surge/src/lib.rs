//! Surge pricing: a ride costs more where many ask for one and few drivers are free.
//!
//! The topology reads ride requests and the drivers' locations, counts both in each cell of the city, and writes a
//! price whenever one of the two counts changes. [`City`] makes up what it reads, for the demo and for tests.

mod city;

pub use city::{City, Event};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use streams::Json;
use streams::dsl::{StreamsBuilder, TimeWindows, Windowed};

/// The same in SQL: each query writes a topic that the next one reads.
pub const SQL: &str = include_str!("surge.sql");

/// Somebody asks for a ride. Records of `ride-requests` have the passenger as their key.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ride {
    /// Degrees.
    pub lat: f64,
    /// Degrees.
    pub lon: f64,
}

/// A driver's last known place. Records of `driver-locations` have the driver as their key, so the topic is a table.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Driver {
    /// Degrees.
    pub lat: f64,
    /// Degrees.
    pub lon: f64,
    /// Whether a passenger can get in.
    pub free: bool,
}

/// The price of a ride that begins in a cell. Records of `prices` have the cell as their key.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Price {
    /// Requests in the newest minute that had any.
    pub requests: i64,
    /// Drivers that are free.
    pub drivers: i64,
    /// How many times the usual price a ride costs: between 1 and 5.
    pub surge: f64,
}

impl Price {
    /// The price for this demand and supply.
    #[must_use]
    pub fn from_demand(requests: i64, drivers: i64) -> Price {
        let surge = (requests as f64 / drivers.max(1) as f64).clamp(1.0, 5.0);
        Price { requests, drivers, surge: (surge * 10.0).round() / 10.0 }
    }
}

/// A piece of the city, about a kilometre wide, by its corner in the south-west.
#[must_use]
pub fn grid_cell(lat: f64, lon: f64) -> String {
    format!("{:.2} {:.2}", (lat * 100.0).floor() / 100.0, (lon * 100.0).floor() / 100.0)
}

/// The topology.
pub fn build_topology(builder: &StreamsBuilder) {
    let minute = TimeWindows::of_size(Duration::from_secs(60)).grace(Duration::from_secs(10));
    let demand = builder
        .stream::<String, Json<Ride>>("ride-requests")
        .group_by(|_, ride| grid_cell(ride.lat, ride.lon))
        .windowed_by(minute)
        .count("demand")
        .to_stream()
        .select_key(|window: Option<&Windowed<String>>, _| window.map(|window| window.key.clone()))
        .to_table("newest-demand");
    let supply = builder
        .table::<String, Json<Driver>>("driver-locations")
        .filter(|_, driver| driver.free)
        .group_by(|_, driver| (grid_cell(driver.lat, driver.lon), 1_i64))
        .count("supply");
    demand
        .left_join(&supply, |requests, drivers| Json(Price::from_demand(*requests, drivers.copied().unwrap_or(0))))
        .to_stream()
        .to("prices");
}

#[cfg(test)]
mod tests {
    use super::{Driver, Json, Price, Ride, build_topology};
    use streams::dsl::{TestDriver, Topology};

    #[test]
    fn guide_shows_same_sql_statements() {
        let page = include_str!("../../../docs/book/sql.md");
        assert!(page.contains(super::SQL.trim()), "docs/book/sql.md has other statements than surge.sql");
    }

    #[test]
    fn a_ride_costs_more_where_drivers_are_few() {
        let mut driver = TestDriver::new(&Topology::build("surge", build_topology).expect("a topology"));
        let (lat, lon) = (52.525, 13.369);
        for (name, free) in [("ada", true), ("bo", true), ("cy", false)] {
            driver.pipe_input::<String, Json<Driver>>("driver-locations", name, Json(Driver { lat, lon, free }), 0);
        }
        for second in 0..6 {
            driver.pipe_input::<String, Json<Ride>>("ride-requests", "eve", Json(Ride { lat, lon }), second * 1_000);
        }
        let mut price = || driver.read::<String, Json<Price>>("prices").pop().expect("a price");
        assert_eq!(price(), ("52.52 13.36".to_owned(), Json(Price { requests: 6, drivers: 2, surge: 3.0 })));
        driver.pipe_input::<String, Json<Driver>>(
            "driver-locations",
            "cy",
            Json(Driver { lat, lon, free: true }),
            7_000,
        );
        let price = driver.read::<String, Json<Price>>("prices").pop().expect("a price");
        assert_eq!(price.1, Json(Price { requests: 6, drivers: 3, surge: 2.0 }));
    }
}
