//! Processor state belongs in a store. These tests show that the driver exposes state kept elsewhere, so the abort and
//! restart tests would detect it too.

use thalweg_streams_dsl::{
    Fault, KeyValueStore, Processor, ProcessorContext, Record, StreamsBuilder, TestDriver, Topology,
};

/// Numbers all events, keeping the counter in a field or in a store.
struct Numbering {
    in_field: i64,
    in_store: Option<KeyValueStore<String, i64>>,
}

impl Processor<String, String> for Numbering {
    type Key = Option<String>;
    type Value = i64;

    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Option<String>, i64>,
        record: Record<'_, String, String>,
    ) -> Result<(), Fault> {
        let all = "all".to_owned();
        let before = self.in_store.as_ref().map(|store| context.get(store, &all)).transpose()?;
        let number = before.map_or(self.in_field, |number| number.unwrap_or(0)) + 1;
        match &self.in_store {
            Some(store) => context.put(store, &all, Some(&number)),
            None => self.in_field = number,
        }
        context.forward(&record.key.cloned(), &number)
    }
}

fn numbers(has_store: bool, trouble: impl Fn(&mut TestDriver)) -> Vec<i64> {
    let define = |builder: &StreamsBuilder| {
        let store = has_store.then(|| builder.key_value_store::<String, i64>("numbers"));
        let names: &[&str] = if has_store { &["numbers"] } else { &[] };
        let make = move || Numbering { in_field: 0, in_store: store.clone() };
        builder.stream::<String, String>("events").process(names, make).to("numbered");
    };
    let mut driver = TestDriver::new(&Topology::build("app", define).expect("a sound topology"));
    for number in 0..3 {
        trouble(&mut driver);
        driver.pipe::<String, String>("events", "key", "value", number);
    }
    driver.read::<String, i64>("numbered").into_iter().map(|(_, number)| number).collect()
}

#[test]
fn store_state_survives_aborts_and_restarts() {
    assert_eq!(numbers(true, TestDriver::abort_first), [1, 2, 3]);
    assert_eq!(numbers(true, |driver| driver.restart().expect("a sound changelog")), [1, 2, 3]);
}

#[test]
fn field_state_is_lost_on_abort_and_restart() {
    assert_eq!(numbers(false, |_| ()), [1, 2, 3]);
    assert_eq!(numbers(false, TestDriver::abort_first), [1, 1, 1]);
    assert_eq!(numbers(false, |driver| driver.restart().expect("a sound changelog")), [1, 1, 1]);
}
