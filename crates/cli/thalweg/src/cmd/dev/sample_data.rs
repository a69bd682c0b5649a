//! The sample data of `thalweg dev`: an online shop's customers, orders and page views, and a consumer group.
//!
//! A topic gets records only if it has never had any, and the group gets offsets only if it has none. A restart
//! therefore adds nothing, and keeps what you have changed.

use crate::cmd::schema::write_registry_change;
use cli_common::output::Failure;
use cli_common::time::now_ms;
use client::{
    Admin, Client, ClientOptions, CommittedOffset, ErrorCode, Isolation, NewTopic, Producer,
    ProducerOptions, ProducerRecord,
};
use schema_formats::avro::JsonForm;
use schema_formats::registry::{NewSchema, RegistryChange};
use schema_formats::{Schema, SchemaType, wire_format};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use types::SeededRng;

pub(super) const ORDERS_TOPIC: &str = "shop-orders";
/// The consumer group, which has read most of the orders.
pub(super) const GROUP: &str = "shop-shipping";

const PARTITIONS: i32 = 3;
/// The records of each topic are spread over this time before now.
const HISTORY_MS: i64 = 3_600_000;
const ORDER_SCHEMA: &str = r#"{"type": "record", "name": "Order", "namespace": "shop", "fields": [
    {"name": "order_id", "type": "long"}, {"name": "customer_id", "type": "string"},
    {"name": "product", "type": "string"}, {"name": "quantity", "type": "int"},
    {"name": "total_cents", "type": "long"}]}"#;
/// Names and cities.
const CUSTOMERS: [(&str, &str); 8] = [
    ("Amara Okafor", "Lagos"),
    ("Jonas Weber", "Berlin"),
    ("Mei Tanaka", "Osaka"),
    ("Lucia Romero", "Lima"),
    ("Priya Nair", "Mumbai"),
    ("Noah Tremblay", "Montreal"),
    ("Tunde Bello", "Lagos"),
    ("Lena Vogel", "Berlin"),
];
/// Names and prices in cents.
const PRODUCTS: [(&str, usize); 5] = [
    ("coffee", 1_450),
    ("grinder", 6_900),
    ("kettle", 3_999),
    ("mug", 1_200),
    ("tea", 850),
];

/// A topic and the source of its records.
struct SampleTopic {
    name: &'static str,
    cleanup_policy: &'static str,
    /// The Avro schema of the values, or `None` for JSON.
    schema: Option<&'static str>,
    count: usize,
    /// Returns the value of the record with the given index. Its `customer_id` is the record's key.
    value: fn(usize, &mut SeededRng) -> Value,
}

const TOPICS: [SampleTopic; 3] = [
    SampleTopic {
        name: "shop-customers",
        cleanup_policy: "compact",
        schema: None,
        count: CUSTOMERS.len(),
        value: customer,
    },
    SampleTopic {
        name: ORDERS_TOPIC,
        cleanup_policy: "delete",
        schema: Some(ORDER_SCHEMA),
        count: 200,
        value: order,
    },
    SampleTopic {
        name: "shop-pageviews",
        cleanup_policy: "delete",
        schema: None,
        count: 1_000,
        value: page_view,
    },
];

/// Creates the parts of the sample data that do not exist yet.
pub(super) async fn create(bootstrap: &str) -> Result<(), Failure> {
    let admin = Admin::new(Client::connect(bootstrap, ClientOptions::default()).await?);

    for sample in &TOPICS {
        ensure_topic(&admin, sample).await?;

        let ends = end_offsets(admin.client(), sample.name).await?;
        if ends.values().all(|end| *end == 0) {
            produce(admin.client(), sample).await?;
        }
    }

    let committed = admin
        .group_offsets(GROUP, Isolation::ReadUncommitted)
        .await?;
    if committed.is_empty() {
        commit_group_offsets(&admin).await?;
    }
    Ok(())
}

async fn ensure_topic(admin: &Admin, sample: &SampleTopic) -> Result<(), Failure> {
    let configs = [(
        "cleanup.policy".to_owned(),
        sample.cleanup_policy.to_owned(),
    )]
    .into();
    let topic = NewTopic {
        name: sample.name.to_owned(),
        partitions: Some(PARTITIONS),
        configs,
        ..NewTopic::default()
    };

    match admin.create_topic(&topic, false).await {
        Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Commits offsets as if the group had read four fifths of the orders.
async fn commit_group_offsets(admin: &Admin) -> Result<(), Failure> {
    let mut offsets = BTreeMap::new();
    for (partition, end) in end_offsets(admin.client(), ORDERS_TOPIC).await? {
        let offset = CommittedOffset {
            offset: end * 4 / 5,
            leader_epoch: -1,
            metadata: String::new(),
        };
        offsets.insert((ORDERS_TOPIC.to_owned(), partition), offset);
    }

    admin.commit_group_offsets(GROUP, &offsets).await?;
    Ok(())
}

async fn end_offsets(client: &Client, topic: &str) -> Result<BTreeMap<i32, i64>, Failure> {
    let mut ends = BTreeMap::new();
    for state in client.refresh_topic(topic, true).await?.partitions {
        let (_, end) = client
            .offset_range(topic, state.partition, Isolation::ReadUncommitted)
            .await?;
        ends.insert(state.partition, end);
    }
    Ok(ends)
}

/// Sends a topic's sample records, with timestamps spread over the last [`HISTORY_MS`], and waits for them.
async fn produce(client: &Client, sample: &SampleTopic) -> Result<(), Failure> {
    let schema = match sample.schema {
        Some(text) => Some(register(client, sample.name, text).await?),
        None => None,
    };
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await?;

    let start_ms = now_ms() - HISTORY_MS;
    let step_ms = HISTORY_MS / i64::try_from(sample.count).unwrap_or(1);
    let mut rng = SeededRng::new(1);
    let mut deliveries = Vec::new();
    for (index, step) in (0..sample.count).zip(1..) {
        let json = (sample.value)(index, &mut rng);
        let value = match &schema {
            Some((id, schema)) => {
                let data = schema
                    .encode(&json, JsonForm::HumanReadable)
                    .map_err(Failure::msg)?;
                wire_format::prefix_with_schema_id(*id, &data)
            }
            None => json.to_string().into_bytes(),
        };

        let record = ProducerRecord {
            key: json["customer_id"].as_str().map(str::as_bytes),
            value: Some(&value),
            timestamp_ms: Some(start_ms + step * step_ms),
            ..ProducerRecord::default()
        };
        deliveries.push(producer.send(sample.name, &record).await?);
    }

    for delivery in deliveries {
        delivery.wait().await?;
    }
    Ok(())
}

/// Registers the Avro schema of a topic's values. Returns its ID and the parsed schema.
async fn register(client: &Client, topic: &str, text: &str) -> Result<(i32, Schema), Failure> {
    let change = RegistryChange::Register {
        subject: format!("{topic}-value"),
        schema: NewSchema {
            text: text.to_owned(),
            ..NewSchema::default()
        },
        normalize: false,
    };
    let reply = write_registry_change(client, change).await?;

    let id = reply["id"].as_i64().and_then(|id| i32::try_from(id).ok());
    let id = id.ok_or_else(|| {
        Failure::msg(format!(
            "registering the schema of {topic} returned no ID: {reply}"
        ))
    })?;

    let schema = Schema::parse(SchemaType::Avro, text, &[]).map_err(Failure::msg)?;
    Ok((id, schema))
}

fn customer(index: usize, _: &mut SeededRng) -> Value {
    let (name, city) = CUSTOMERS[index];
    json!({"customer_id": customer_id(index), "name": name, "city": city})
}

fn order(index: usize, rng: &mut SeededRng) -> Value {
    let (product, price) = PRODUCTS[below(rng, PRODUCTS.len())];
    let quantity = 1 + below(rng, 3);

    json!({
        "order_id": 1_001 + index,
        "customer_id": customer_id(below(rng, CUSTOMERS.len())),
        "product": product,
        "quantity": quantity,
        "total_cents": price * quantity,
    })
}

fn page_view(_: usize, rng: &mut SeededRng) -> Value {
    json!({
        "customer_id": customer_id(below(rng, CUSTOMERS.len())),
        "path": format!("/products/{}", PRODUCTS[below(rng, PRODUCTS.len())].0),
        "duration_ms": 200 + below(rng, 20_000),
    })
}

fn customer_id(index: usize) -> String {
    format!("customer-{}", index + 1)
}

fn below(rng: &mut SeededRng, limit: usize) -> usize {
    usize::try_from(rng.below(limit as u64)).unwrap_or(0)
}
