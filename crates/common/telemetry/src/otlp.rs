//! Zero-copy parser for the metrics that clients push (KIP-714), encoded as OpenTelemetry `MetricsData` protobuf.
//!
//! The message is not decoded into owned structures, to keep memory use bounded: a protobuf library could expand two
//! input bytes into a hundred-byte struct, and any client may send a megabyte of such input. Only gauges and sums are
//! read, because Kafka clients send nothing else. Other metric types and unknown fields are skipped.

/// A data point measured by a client.
#[derive(Clone, Debug, PartialEq)]
pub struct DataPoint<'a> {
    /// The metric's name, such as `org.apache.kafka.producer.record.send.total`.
    pub name: &'a str,
    /// The labels that have string values.
    pub labels: Vec<(&'a str, &'a str)>,
    /// The value.
    pub value: f64,
    /// Whether the value is a delta since the last push.
    pub is_delta: bool,
}

/// Maximum number of labels per data point. Further labels are ignored.
const MAX_LABELS: usize = 16;
/// OpenTelemetry's enum value for delta aggregation temporality.
const DELTA_TEMPORALITY: u64 = 1;

/// Protobuf's wire types, which are the low three bits of a field's tag.
const WIRE_VARINT: u64 = 0;
const WIRE_FIXED_64: u64 = 1;
const WIRE_LENGTH_DELIMITED: u64 = 2;
const WIRE_FIXED_32: u64 = 5;

/// The input is not a valid `MetricsData` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedMetrics;

/// Calls the `see` callback for each data point, stopping at the first malformed field.
///
/// # Errors
///
/// Returns [`MalformedMetrics`] if the input is not a valid message.
pub fn read_points(
    bytes: &[u8],
    mut see: impl FnMut(&DataPoint<'_>),
) -> Result<(), MalformedMetrics> {
    // Descend through the nested protobuf fields `MetricsData.resource_metrics` (field 1),
    // `ResourceMetrics.scope_metrics` (field 2) and `ScopeMetrics.metrics` (field 2).
    for_each_message(bytes, 1, &mut |resource| {
        for_each_message(resource, 2, &mut |scope| {
            for_each_message(scope, 2, &mut |metric| read_metric(metric, &mut see))
        })
    })
}

/// Calls `see` for each data point of a `Metric` that is a gauge or a sum.
fn read_metric(metric: &[u8], see: &mut dyn FnMut(&DataPoint<'_>)) -> Result<(), MalformedMetrics> {
    const NAME_FIELD: u64 = 1;
    const GAUGE_FIELD: u64 = 5;
    const SUM_FIELD: u64 = 7;
    const DATA_POINTS_FIELD: u64 = 1;

    let mut name = "";
    let mut data = None;
    for_each_field(metric, &mut |number, field| {
        match (number, field) {
            (NAME_FIELD, FieldValue::Bytes(bytes)) => name = parse_utf8(bytes)?,
            (GAUGE_FIELD | SUM_FIELD, FieldValue::Bytes(bytes)) => data = Some(bytes),
            _ => {}
        }
        Ok(())
    })?;
    let Some(data) = data else { return Ok(()) };

    // The temporality may follow the data points, so find it in a pass of its own.
    let is_delta = has_delta_temporality(data)?;

    for_each_message(data, DATA_POINTS_FIELD, &mut |point| {
        read_point(point, name, is_delta, see)
    })
}

/// Returns whether the data points of a `Gauge` or `Sum` are differences from the previous ones.
fn has_delta_temporality(data: &[u8]) -> Result<bool, MalformedMetrics> {
    const TEMPORALITY_FIELD: u64 = 2;

    let mut is_delta = false;
    for_each_field(data, &mut |number, field| {
        if number == TEMPORALITY_FIELD && field == FieldValue::Varint(DELTA_TEMPORALITY) {
            is_delta = true;
        }
        Ok(())
    })?;
    Ok(is_delta)
}

/// Calls `see` for a `NumberDataPoint`, unless it has no value.
fn read_point(
    point: &[u8],
    name: &str,
    is_delta: bool,
    see: &mut dyn FnMut(&DataPoint<'_>),
) -> Result<(), MalformedMetrics> {
    const AS_DOUBLE_FIELD: u64 = 4;
    const AS_INT_FIELD: u64 = 6;
    const ATTRIBUTES_FIELD: u64 = 7;

    let mut labels = Vec::new();
    let mut value = None;
    for_each_field(point, &mut |number, field| {
        match (number, field) {
            (AS_DOUBLE_FIELD, FieldValue::FixedWidth(bits)) => value = Some(f64::from_bits(bits)),
            (AS_INT_FIELD, FieldValue::FixedWidth(bits)) => value = Some(bits.cast_signed() as f64),
            (ATTRIBUTES_FIELD, FieldValue::Bytes(bytes)) if labels.len() < MAX_LABELS => {
                labels.extend(parse_label(bytes)?)
            }
            _ => {}
        }
        Ok(())
    })?;

    if let Some(value) = value {
        see(&DataPoint {
            name,
            labels,
            value,
            is_delta,
        });
    }
    Ok(())
}

/// Parses a `KeyValue`. Returns `None` if its value is not a string.
fn parse_label(bytes: &[u8]) -> Result<Option<(&str, &str)>, MalformedMetrics> {
    const KEY_FIELD: u64 = 1;
    const VALUE_FIELD: u64 = 2;
    const STRING_VALUE_FIELD: u64 = 1;

    let mut key = "";
    let mut value = None;
    for_each_field(bytes, &mut |number, field| {
        match (number, field) {
            (KEY_FIELD, FieldValue::Bytes(bytes)) => key = parse_utf8(bytes)?,
            (VALUE_FIELD, FieldValue::Bytes(any_value)) => {
                for_each_message(any_value, STRING_VALUE_FIELD, &mut |text| {
                    value = Some(parse_utf8(text)?);
                    Ok(())
                })?;
            }
            _ => {}
        }
        Ok(())
    })?;

    Ok(value.map(|value| (key, value)))
}

fn parse_utf8(bytes: &[u8]) -> Result<&str, MalformedMetrics> {
    std::str::from_utf8(bytes).map_err(|_| MalformedMetrics)
}

/// The value of a protobuf field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldValue<'a> {
    Varint(u64),
    FixedWidth(u64),
    Bytes(&'a [u8]),
}

/// Calls the `see` callback for each embedded message with field number `field_number`.
fn for_each_message<'a>(
    bytes: &'a [u8],
    field_number: u64,
    see: &mut dyn FnMut(&'a [u8]) -> Result<(), MalformedMetrics>,
) -> Result<(), MalformedMetrics> {
    for_each_field(bytes, &mut |number, field| match field {
        FieldValue::Bytes(inner) if number == field_number => see(inner),
        _ => Ok(()),
    })
}

/// Calls `see` with the number and value of each field of a message. 32-bit fields are skipped.
fn for_each_field<'a>(
    mut bytes: &'a [u8],
    see: &mut dyn FnMut(u64, FieldValue<'a>) -> Result<(), MalformedMetrics>,
) -> Result<(), MalformedMetrics> {
    while !bytes.is_empty() {
        let tag = read_varint(&mut bytes)?;
        let field_number = tag >> 3;
        let wire_type = tag & 0b111;

        let field = match wire_type {
            WIRE_VARINT => FieldValue::Varint(read_varint(&mut bytes)?),
            WIRE_FIXED_64 => {
                let bits = take(&mut bytes, 8)?
                    .try_into()
                    .map_err(|_| MalformedMetrics)?;
                FieldValue::FixedWidth(u64::from_le_bytes(bits))
            }
            WIRE_LENGTH_DELIMITED => {
                let len =
                    usize::try_from(read_varint(&mut bytes)?).map_err(|_| MalformedMetrics)?;
                FieldValue::Bytes(take(&mut bytes, len)?)
            }
            WIRE_FIXED_32 => {
                take(&mut bytes, 4)?;
                continue;
            }
            _ => return Err(MalformedMetrics),
        };
        see(field_number, field)?;
    }

    Ok(())
}

fn take<'a>(bytes: &mut &'a [u8], len: usize) -> Result<&'a [u8], MalformedMetrics> {
    let (head, rest) = bytes.split_at_checked(len).ok_or(MalformedMetrics)?;
    *bytes = rest;
    Ok(head)
}

fn read_varint(bytes: &mut &[u8]) -> Result<u64, MalformedMetrics> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = take(bytes, 1)?[0];
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(MalformedMetrics)
}

#[cfg(test)]
mod tests {
    use super::{MalformedMetrics, read_points};

    fn encode_message_field(number: u8, inner: &[u8]) -> Vec<u8> {
        [
            &[number << 3 | 2, u8::try_from(inner.len()).expect("short")][..],
            inner,
        ]
        .concat()
    }

    fn sample_payload() -> Vec<u8> {
        let label = encode_message_field(
            7,
            &[
                encode_message_field(1, b"topic"),
                encode_message_field(2, &encode_message_field(1, b"rides")),
            ]
            .concat(),
        );
        let double = [&[4 << 3 | 1][..], &1.5_f64.to_le_bytes(), &label].concat();
        let integer = [&[6 << 3 | 1][..], &(-7_i64).to_le_bytes()].concat();
        let gauge = [
            encode_message_field(1, b"lag"),
            encode_message_field(5, &encode_message_field(1, &double)),
        ]
        .concat();
        let sum = [
            encode_message_field(1, b"sent"),
            encode_message_field(
                7,
                &[encode_message_field(1, &integer), vec![2 << 3, 1]].concat(),
            ),
        ]
        .concat();
        encode_message_field(
            1,
            &encode_message_field(
                2,
                &[
                    encode_message_field(2, &gauge),
                    encode_message_field(2, &sum),
                ]
                .concat(),
            ),
        )
    }

    #[test]
    fn gauge_and_sum_data_points_are_parsed() {
        let mut seen = Vec::new();
        let see = |point: &super::DataPoint<'_>| {
            let labels: Vec<_> = point
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            seen.push((
                point.name.to_owned(),
                labels.join(","),
                point.value,
                point.is_delta,
            ));
        };
        assert_eq!(read_points(&sample_payload(), see), Ok(()));
        let expected = [
            ("lag".to_owned(), "topic=rides".to_owned(), 1.5, false),
            ("sent".to_owned(), String::new(), -7.0, true),
        ];
        assert_eq!(seen, expected);
    }

    #[test]
    fn truncated_input_is_malformed() {
        let pushed = sample_payload();
        for len in 1..pushed.len() {
            assert_eq!(
                read_points(&pushed[..len], |_| {}),
                Err(MalformedMetrics),
                "{len}"
            );
        }
        assert_eq!(read_points(&[0xff; 64], |_| {}), Err(MalformedMetrics));
    }
}
