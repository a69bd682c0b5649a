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
const DELTA: u64 = 1;

/// The input is not a valid `MetricsData` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedMetrics;

/// Calls `see` for each data point, stopping at the first malformed field.
///
/// # Errors
///
/// Returns [`MalformedMetrics`] if the input is not a valid message.
pub fn read_points(bytes: &[u8], mut see: impl FnMut(&DataPoint<'_>)) -> Result<(), MalformedMetrics> {
    // Descend through the nested protobuf fields `MetricsData.resource_metrics` (field 1),
    // `ResourceMetrics.scope_metrics` (field 2) and `ScopeMetrics.metrics` (field 2).
    for_each_message(bytes, 1, &mut |resource| {
        for_each_message(resource, 2, &mut |scope| {
            for_each_message(scope, 2, &mut |metric| read_metric(metric, &mut see))
        })
    })
}

fn read_metric(metric: &[u8], see: &mut dyn FnMut(&DataPoint<'_>)) -> Result<(), MalformedMetrics> {
    const NAME: u64 = 1;
    const GAUGE_FIELD: u64 = 5;
    const SUM_FIELD: u64 = 7;
    let (mut name, mut data) = ("", None);
    fields(metric, &mut |number, field| {
        match (number, field) {
            (NAME, Field::Bytes(bytes)) => name = parse_utf8(bytes)?,
            (GAUGE_FIELD | SUM_FIELD, Field::Bytes(bytes)) => data = Some(bytes),
            _ => {}
        }
        Ok(())
    })?;
    let Some(data) = data else { return Ok(()) };
    let mut is_delta = false;
    fields(data, &mut |number, field| {
        is_delta |= number == 2 && field == Field::Varint(DELTA);
        Ok(())
    })?;
    for_each_message(data, 1, &mut |point| read_point(point, name, is_delta, see))
}

fn read_point(
    point: &[u8],
    name: &str,
    is_delta: bool,
    see: &mut dyn FnMut(&DataPoint<'_>),
) -> Result<(), MalformedMetrics> {
    const AS_DOUBLE_FIELD: u64 = 4;
    const AS_INT_FIELD: u64 = 6;
    const LABEL: u64 = 7;
    let (mut labels, mut value) = (Vec::new(), None);
    fields(point, &mut |number, field| {
        match (number, field) {
            (AS_DOUBLE_FIELD, Field::Fixed(bits)) => value = Some(f64::from_bits(bits)),
            (AS_INT_FIELD, Field::Fixed(bits)) => value = Some(bits.cast_signed() as f64),
            (LABEL, Field::Bytes(bytes)) if labels.len() < MAX_LABELS => labels.extend(label(bytes)?),
            _ => {}
        }
        Ok(())
    })?;
    if let Some(value) = value {
        see(&DataPoint { name, labels, value, is_delta });
    }
    Ok(())
}

/// Parses a `KeyValue`. Returns `None` if its value is not a string.
fn label(bytes: &[u8]) -> Result<Option<(&str, &str)>, MalformedMetrics> {
    let (mut key, mut value) = ("", None);
    fields(bytes, &mut |number, field| {
        match (number, field) {
            (1, Field::Bytes(bytes)) => key = parse_utf8(bytes)?,
            (2, Field::Bytes(any)) => fields(any, &mut |number, field| {
                if let (1, Field::Bytes(bytes)) = (number, field) {
                    value = Some(parse_utf8(bytes)?);
                }
                Ok(())
            })?,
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
enum Field<'a> {
    Varint(u64),
    Fixed(u64),
    Bytes(&'a [u8]),
}

/// Calls `see` for each embedded message with field number `field_number`.
fn for_each_message<'a>(
    bytes: &'a [u8],
    field_number: u64,
    see: &mut dyn FnMut(&'a [u8]) -> Result<(), MalformedMetrics>,
) -> Result<(), MalformedMetrics> {
    fields(bytes, &mut |number, field| match field {
        Field::Bytes(inner) if number == field_number => see(inner),
        _ => Ok(()),
    })
}

fn fields<'a>(
    mut bytes: &'a [u8],
    see: &mut dyn FnMut(u64, Field<'a>) -> Result<(), MalformedMetrics>,
) -> Result<(), MalformedMetrics> {
    while !bytes.is_empty() {
        let tag = varint(&mut bytes)?;
        let field = match tag & 7 {
            0 => Field::Varint(varint(&mut bytes)?),
            1 => Field::Fixed(u64::from_le_bytes(take(&mut bytes, 8)?.try_into().map_err(|_| MalformedMetrics)?)),
            2 => {
                let len = usize::try_from(varint(&mut bytes)?).map_err(|_| MalformedMetrics)?;
                Field::Bytes(take(&mut bytes, len)?)
            }
            5 => {
                take(&mut bytes, 4)?;
                continue;
            }
            _ => return Err(MalformedMetrics),
        };
        see(tag >> 3, field)?;
    }
    Ok(())
}

fn take<'a>(bytes: &mut &'a [u8], len: usize) -> Result<&'a [u8], MalformedMetrics> {
    let (head, rest) = bytes.split_at_checked(len).ok_or(MalformedMetrics)?;
    *bytes = rest;
    Ok(head)
}

fn varint(bytes: &mut &[u8]) -> Result<u64, MalformedMetrics> {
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

    fn message(number: u8, inner: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, u8::try_from(inner.len()).expect("short")][..], inner].concat()
    }

    fn sample_payload() -> Vec<u8> {
        let label = message(7, &[message(1, b"topic"), message(2, &message(1, b"rides"))].concat());
        let double = [&[4 << 3 | 1][..], &1.5_f64.to_le_bytes(), &label].concat();
        let integer = [&[6 << 3 | 1][..], &(-7_i64).to_le_bytes()].concat();
        let gauge = [message(1, b"lag"), message(5, &message(1, &double))].concat();
        let sum = [message(1, b"sent"), message(7, &[message(1, &integer), vec![2 << 3, 1]].concat())].concat();
        message(1, &message(2, &[message(2, &gauge), message(2, &sum)].concat()))
    }

    #[test]
    fn gauge_and_sum_data_points_are_parsed() {
        let mut seen = Vec::new();
        let see = |point: &super::DataPoint<'_>| {
            let labels: Vec<_> = point.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
            seen.push((point.name.to_owned(), labels.join(","), point.value, point.is_delta));
        };
        assert_eq!(read_points(&sample_payload(), see), Ok(()));
        let expected =
            [("lag".to_owned(), "topic=rides".to_owned(), 1.5, false), ("sent".to_owned(), String::new(), -7.0, true)];
        assert_eq!(seen, expected);
    }

    #[test]
    fn truncated_input_is_malformed() {
        let pushed = sample_payload();
        for len in 1..pushed.len() {
            assert_eq!(read_points(&pushed[..len], |_| {}), Err(MalformedMetrics), "{len}");
        }
        assert_eq!(read_points(&[0xff; 64], |_| {}), Err(MalformedMetrics));
    }
}
