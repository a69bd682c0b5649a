//! A simulated city with wandering drivers and passengers who cluster around a moving hotspot.

use crate::{Driver, Ride};
use types::SeededRng;

const CENTER: (f64, f64) = (52.52, 13.40);
/// The distance from the center to the outskirts, in degrees.
const RADIUS_DEGREES: f64 = 0.04;
/// The number of events after which the hotspot moves.
const EVENTS_PER_HOTSPOT_MOVE: u64 = 20_000;
const HOTSPOT_RADIUS_DEGREES: f64 = 0.015;
/// The percentage of events that are ride requests. The rest are driver locations.
const RIDE_PERCENT: u64 = 15;

/// A generator of city events. The same seed gives the same events.
pub struct City {
    rng: SeededRng,
    drivers: Vec<Driver>,
    hotspot: (f64, f64),
    events: u64,
}

/// An event and its record key.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A passenger requests a ride.
    Ride(String, Ride),
    /// A driver reports a location.
    Driver(String, Driver),
}

impl City {
    /// Creates a city with `drivers` drivers.
    #[must_use]
    pub fn new(seed: u64, drivers: usize) -> City {
        let mut rng = SeededRng::new(seed);
        let drivers = (0..drivers.max(1)).map(|_| {
            let (lat, lon) = random_location_near(&mut rng, CENTER, RADIUS_DEGREES);
            Driver {
                lat,
                lon,
                free: true,
            }
        });
        City {
            drivers: drivers.collect(),
            hotspot: CENTER,
            events: 0,
            rng,
        }
    }

    /// Returns the next event.
    pub fn next_event(&mut self) -> Event {
        if self.events.is_multiple_of(EVENTS_PER_HOTSPOT_MOVE) {
            self.hotspot = random_location_near(&mut self.rng, CENTER, RADIUS_DEGREES);
        }
        self.events += 1;
        if self.rng.below(100) < RIDE_PERCENT {
            let (center, radius) = if self.rng.below(2) == 0 {
                (self.hotspot, HOTSPOT_RADIUS_DEGREES)
            } else {
                (CENTER, RADIUS_DEGREES)
            };
            let (lat, lon) = random_location_near(&mut self.rng, center, radius);
            return Event::Ride(
                format!("passenger-{}", self.rng.below(100_000)),
                Ride { lat, lon },
            );
        }
        let number = self.rng.below(self.drivers.len() as u64) as usize;
        let driver = &mut self.drivers[number];
        (driver.lat, driver.lon) =
            random_location_near(&mut self.rng, (driver.lat, driver.lon), 0.002);
        driver.free = self.rng.below(3) > 0;
        Event::Driver(format!("driver-{number}"), *driver)
    }
}

/// Returns a random location in a square around the given point.
fn random_location_near(random: &mut SeededRng, (lat, lon): (f64, f64), radius: f64) -> (f64, f64) {
    let mut offset = || (random.below(2_001) as f64 / 1_000.0 - 1.0) * radius;
    (lat + offset(), lon + offset())
}
