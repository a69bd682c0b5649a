//! Processor state belongs in a store. These tests show that the driver exposes state kept elsewhere, so the abort and
//! restart tests would detect it too.

use thalweg_streams_dsl::{
    KeyValueStore, Processor, ProcessorContext, Record, StreamsBuilder, TaskError, TestDriver, Topology,
};

/// Numbers all events, keeping the counter in a field or in a store.
struct NumberingProcessor {
    field_counter: i64,
    store_counter: Option<KeyValueStore<String, i64>>,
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
        let before = self.store_counter.as_ref().map(|store| context.get(store, &all)).transpose()?;
        let number = before.map_or(self.field_counter, |number| number.unwrap_or(0)) + 1;
        match &self.store_counter {
            Some(store) => context.put(store, &all, Some(&number)),
            None => self.field_counter = number,
        }
        context.forward(&record.key.cloned(), &number)
    }
}

fn run_numbering_processor(has_store: bool, inject_fault: impl Fn(&mut TestDriver)) -> Vec<i64> {
    let define = |builder: &StreamsBuilder| {
        let store = has_store.then(|| builder.key_value_store::<String, i64>("numbers"));
        let names: &[&str] = if has_store { &["numbers"] } else { &[] };
        let supplier = move || NumberingProcessor { field_counter: 0, store_counter: store.clone() };
        builder.stream::<String, String>("events").process(names, supplier).to("numbered");
    };
    let mut driver = TestDriver::new(&Topology::build("app", define).expect("the topology should be valid"));
    for number in 0..3 {
        inject_fault(&mut driver);
        driver.pipe_input::<String, String>("events", "key", "value", number);
    }
    driver.read::<String, i64>("numbered").into_iter().map(|(_, number)| number).collect()
}

#[test]
fn store_state_survives_aborts_and_restarts() {
    assert_eq!(run_numbering_processor(true, TestDriver::abort_first_attempts), [1, 2, 3]);
    assert_eq!(
        run_numbering_processor(true, |driver| driver.restart().expect("the changelog should decode")),
        [1, 2, 3]
    );
}

#[test]
fn field_state_is_lost_on_abort_and_restart() {
    assert_eq!(run_numbering_processor(false, |_| ()), [1, 2, 3]);
    assert_eq!(run_numbering_processor(false, TestDriver::abort_first_attempts), [1, 1, 1]);
    assert_eq!(
        run_numbering_processor(false, |driver| driver.restart().expect("the changelog should decode")),
        [1, 1, 1]
    );
}
