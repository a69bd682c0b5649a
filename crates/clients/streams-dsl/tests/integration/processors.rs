//! Tests that the test driver's simulated aborts and restarts expose a processor that keeps state outside its stores.
//! Other tests rely on these simulations to catch such bugs.

use thalweg_streams_dsl::{
    KeyValueStore, Processor, ProcessorContext, Record, StreamsBuilder, TaskError, TestDriver,
    Topology,
};

/// A processor that assigns consecutive numbers to events. It keeps its counter either in a struct field or in a state
/// store.
struct NumberingProcessor {
    in_memory_count: i64,
    count_store: Option<KeyValueStore<String, i64>>,
}

impl Processor<String, String> for NumberingProcessor {
    type Key = Option<String>;
    type Value = i64;

    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Option<String>, i64>,
        record: Record<'_, String, String>,
    ) -> Result<(), TaskError> {
        let all = "all".to_owned();
        let before = self
            .count_store
            .as_ref()
            .map(|store| context.get(store, &all))
            .transpose()?;
        let number = before.map_or(self.in_memory_count, |number| number.unwrap_or(0)) + 1;
        match &self.count_store {
            Some(store) => context.put(store, &all, Some(&number)),
            None => self.in_memory_count = number,
        }
        context.forward(&record.key.cloned(), &number)
    }
}

fn run_numbering_processor(has_store: bool, inject_fault: impl Fn(&mut TestDriver)) -> Vec<i64> {
    let define = |builder: &StreamsBuilder| {
        let store = has_store.then(|| builder.key_value_store::<String, i64>("numbers"));
        let names: &[&str] = if has_store { &["numbers"] } else { &[] };
        let supplier = move || NumberingProcessor {
            in_memory_count: 0,
            count_store: store.clone(),
        };
        builder
            .stream::<String, String>("events")
            .process(names, supplier)
            .to("numbered");
    };
    let mut driver =
        TestDriver::new(&Topology::build("app", define).expect("the topology should be valid"));
    for number in 0..3 {
        inject_fault(&mut driver);
        driver.pipe_input::<String, String>("events", "key", "value", number);
    }
    driver
        .read::<String, i64>("numbered")
        .into_iter()
        .map(|(_, number)| number)
        .collect()
}

#[test]
fn processor_state_kept_in_store_survives_aborts_and_restarts() {
    assert_eq!(
        run_numbering_processor(true, TestDriver::abort_first_attempts),
        [1, 2, 3]
    );
    assert_eq!(
        run_numbering_processor(true, |driver| driver
            .restart()
            .expect("the changelog should decode")),
        [1, 2, 3]
    );
}

#[test]
fn processor_state_kept_in_struct_field_is_lost_on_abort_or_restart() {
    assert_eq!(run_numbering_processor(false, |_| ()), [1, 2, 3]);
    assert_eq!(
        run_numbering_processor(false, TestDriver::abort_first_attempts),
        [1, 1, 1]
    );
    assert_eq!(
        run_numbering_processor(false, |driver| driver
            .restart()
            .expect("the changelog should decode")),
        [1, 1, 1]
    );
}
