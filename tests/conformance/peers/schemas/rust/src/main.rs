//! A test client that encodes and decodes Avro records with the `schema_registry_converter` crate.
//! `schemas-peer REGISTRY encode WRITER TOPIC..` prints a line `TOPIC HEX` for each topic.
//! `schemas-peer REGISTRY decode` reads such lines and prints each decoded record (a ride) as JSON.

use apache_avro::types::Value;
use schema_registry_converter::blocking::avro::{AvroDecoder, AvroEncoder};
use schema_registry_converter::blocking::schema_registry::SrSettings;
use schema_registry_converter::schema_registry_common::{SchemaType, SubjectNameStrategy, SuppliedSchema};

const RIDE: &str =
    r#"{"type":"record","name":"Ride","fields":[{"name":"city","type":"string"},{"name":"km","type":"int"}]}"#;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let settings = SrSettings::new(arguments[0].clone());
    if arguments[1] == "encode" {
        let encoder = AvroEncoder::new(settings);
        for topic in &arguments[3..] {
            let schema = SuppliedSchema::new(Some("Ride".to_owned()), SchemaType::Avro, RIDE.to_owned());
            let subject = SubjectNameStrategy::TopicNameStrategyWithSchema(topic.clone(), false, schema);
            let ride = vec![("city", Value::String(arguments[2].clone())), ("km", Value::Int(7))];
            let bytes = encoder.encode(ride, &subject).expect("the ride should encode");
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            println!("{topic} {hex}");
        }
        return;
    }
    let decoder = AvroDecoder::new(settings);
    for line in std::io::stdin().lines() {
        let line = line.expect("stdin should be readable");
        let (_, hex) = line.split_once(' ').expect("each line should have a topic and a value");
        let digits = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex"));
        let bytes: Vec<u8> = digits.collect();
        let Value::Record(fields) = decoder.decode(Some(&bytes)).expect("the ride should decode").value else {
            panic!("the value is not a record")
        };
        match fields.as_slice() {
            [(_, Value::String(city)), (_, Value::Int(km))] => println!("{{\"city\":\"{city}\",\"km\":{km}}}"),
            other => panic!("not a ride: {other:?}"),
        }
    }
}
