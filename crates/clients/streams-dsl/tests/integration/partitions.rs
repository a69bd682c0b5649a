//! Tests that a topology produces the same results with several partitions, each with its own task, as with a single
//! partition.

use std::collections::BTreeMap;
use thalweg_streams_dsl::{StreamsBuilder, TestDriver, Topology};

fn rides_topology(builder: &StreamsBuilder) {
    let drivers = builder.table::<String, String>("drivers");
    let cities = builder.table::<String, String>("cities");
    drivers
        .join_foreign_key(
            &cities,
            |_, city| city.clone(),
            |city, country| format!("{city}, {country}"),
        )
        .to_stream()
        .to("places");
    drivers
        .group_by(|driver, city| (city.clone(), driver.clone()))
        .count("by-city")
        .to_stream()
        .to("counts");
}

/// Returns the latest value of each key.
fn latest_values<V: thalweg_streams_dsl::Value>(
    driver: &mut TestDriver,
    topic: &str,
) -> BTreeMap<String, V> {
    driver.read::<String, V>(topic).into_iter().collect()
}

#[test]
fn topology_produces_same_results_with_one_or_several_partitions() {
    let topology = Topology::build("rides", rides_topology).expect("the topology should be valid");
    let results = [1, 7].map(|partitions| {
        let mut driver = TestDriver::with_partitions(&topology, partitions);
        for number in 0..200 {
            let (driver_id, city) = (
                format!("driver {}", number % 40),
                format!("city {}", number % 9),
            );
            driver.pipe_input::<String, String>("drivers", driver_id, city, number);
            driver.pipe_input::<String, String>(
                "cities",
                format!("city {}", number % 9),
                format!("land {}", number % 4),
                number,
            );
        }
        (
            latest_values::<Option<String>>(&mut driver, "places"),
            latest_values::<Option<i64>>(&mut driver, "counts"),
        )
    });
    assert_eq!(results[0].0.len(), 40);
    assert_eq!(results[0].1.values().flatten().sum::<i64>(), 40);
    assert_eq!(results[0], results[1]);
}
