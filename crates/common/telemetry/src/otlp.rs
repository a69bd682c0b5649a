//! Zero-copy parser for the metrics that clients push (KIP-714), encoded as OpenTelemetry `MetricsData` protobuf.
//!
//! The message is not decoded into owned structures: a library could turn two input bytes into a hundred-byte struct,
//! and any client may send a megabyte of them. Only gauges and sums are read, because Kafka clients send nothing else.
//! Other metric types and unknown fields are skipped.

/// A data point measured by a client.
#[derive(Clone, Debug, PartialEq)]
pub struct Point<'a> {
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
const LABELS_MAX: usize = 16;
/// OpenTelemetry's enum value for delta aggregation temporality.
const DELTA: u64 = 1;

/// The input is not a valid `MetricsData` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Calls `see` for each data point, stopping at the first malformed field.
///
/// # Errors
///
/// Returns [`Malformed`] if the input is not a valid message.
pub fn read_points(bytes: &[u8], mut see: impl FnMut(&Point<'_>)) -> Result<(), Malformed> {
    // MetricsData.resource_metrics, ResourceMetrics.scope_metrics, ScopeMetrics.metrics
    each(bytes, 1, &mut |resource| {
        each(resource, 2, &mut |scope| each(scope, 2, &mut |metric| read_metric(metric, &mut see)))
    })
}

fn read_metric(metric: &[u8], see: &mut dyn FnMut(&Point<'_>)) -> Result<(), Malformed> {
    const NAME: u64 = 1;
    const GAUGE: u64 = 5;
    const SUM: u64 = 7;
    let (mut name, mut data) = ("", None);
    fields(metric, &mut |number, field| {
        match (number, field) {
            (NAME, Field::Bytes(bytes)) => name = text(bytes)?,
            (GAUGE | SUM, Field::Bytes(bytes)) => data = Some(bytes),
            _ => {}
        }
        Ok(())
    })?;
    let Some(data) = data else { return Ok(()) };
    let mut is_delta = false;
    fields(data, &mut |number, field| {
        is_delta |= number == 2 && field == Field::Number(DELTA);
        Ok(())
    })?;
    each(data, 1, &mut |point| read_point(point, name, is_delta, see))
}

fn read_point(point: &[u8], name: &str, is_delta: bool, see: &mut dyn FnMut(&Point<'_>)) -> Result<(), Malformed> {
    const DOUBLE: u64 = 4;
    const INTEGER: u64 = 6;
    const LABEL: u64 = 7;
    let (mut labels, mut value) = (Vec::new(), None);
    fields(point, &mut |number, field| {
        match (number, field) {
            (DOUBLE, Field::Fixed(bits)) => value = Some(f64::from_bits(bits)),
            (INTEGER, Field::Fixed(bits)) => value = Some(bits.cast_signed() as f64),
            (LABEL, Field::Bytes(bytes)) if labels.len() < LABELS_MAX => labels.extend(label(bytes)?),
            _ => {}
        }
        Ok(())
    })?;
    if let Some(value) = value {
        see(&Point { name, labels, value, is_delta });
    }
    Ok(())
}

/// Parses a `KeyValue`. Returns `None` if its value is not a string.
fn label(bytes: &[u8]) -> Result<Option<(&str, &str)>, Malformed> {
    let (mut key, mut value) = ("", None);
    fields(bytes, &mut |number, field| {
        match (number, field) {
            (1, Field::Bytes(bytes)) => key = text(bytes)?,
            (2, Field::Bytes(any)) => fields(any, &mut |number, field| {
                if let (1, Field::Bytes(bytes)) = (number, field) {
                    value = Some(text(bytes)?);
                }
                Ok(())
            })?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(value.map(|value| (key, value)))
}

fn text(bytes: &[u8]) -> Result<&str, Malformed> {
    std::str::from_utf8(bytes).map_err(|_| Malformed)
}

/// The value of a protobuf field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field<'a> {
    Number(u64),
    Fixed(u64),
    Bytes(&'a [u8]),
}

/// Calls `see` for each embedded message with field number `wanted`.
fn each<'a>(
    bytes: &'a [u8],
    wanted: u64,
    see: &mut dyn FnMut(&'a [u8]) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    fields(bytes, &mut |number, field| match field {
        Field::Bytes(inner) if number == wanted => see(inner),
        _ => Ok(()),
    })
}

fn fields<'a>(
    mut bytes: &'a [u8],
    see: &mut dyn FnMut(u64, Field<'a>) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    while !bytes.is_empty() {
        let tag = varint(&mut bytes)?;
        let field = match tag & 7 {
            0 => Field::Number(varint(&mut bytes)?),
            1 => Field::Fixed(u64::from_le_bytes(take(&mut bytes, 8)?.try_into().map_err(|_| Malformed)?)),
            2 => {
                let len = usize::try_from(varint(&mut bytes)?).map_err(|_| Malformed)?;
                Field::Bytes(take(&mut bytes, len)?)
            }
            5 => {
                take(&mut bytes, 4)?;
                continue;
            }
            _ => return Err(Malformed),
        };
        see(tag >> 3, field)?;
    }
    Ok(())
}

fn take<'a>(bytes: &mut &'a [u8], len: usize) -> Result<&'a [u8], Malformed> {
    let (taken, rest) = bytes.split_at_checked(len).ok_or(Malformed)?;
    *bytes = rest;
    Ok(taken)
}

fn varint(bytes: &mut &[u8]) -> Result<u64, Malformed> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = take(bytes, 1)?[0];
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(Malformed)
}

#[cfg(test)]
mod tests {
    use super::{Malformed, read_points};

    fn message(number: u8, inner: &[u8]) -> Vec<u8> {
        [&[number << 3 | 2, u8::try_from(inner.len()).expect("short")][..], inner].concat()
    }

    fn pushed() -> Vec<u8> {
        let label = message(7, &[message(1, b"topic"), message(2, &message(1, b"rides"))].concat());
        let double = [&[4 << 3 | 1][..], &1.5_f64.to_le_bytes(), &label].concat();
        let integer = [&[6 << 3 | 1][..], &(-7_i64).to_le_bytes()].concat();
        let gauge = [message(1, b"lag"), message(5, &message(1, &double))].concat();
        let sum = [message(1, b"sent"), message(7, &[message(1, &integer), vec![2 << 3, 1]].concat())].concat();
        message(1, &message(2, &[message(2, &gauge), message(2, &sum)].concat()))
    }

    #[test]
    fn gauges_and_sums_are_read() {
        let mut seen = Vec::new();
        let see = |point: &super::Point<'_>| {
            let labels: Vec<_> = point.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
            seen.push((point.name.to_owned(), labels.join(","), point.value, point.is_delta));
        };
        assert_eq!(read_points(&pushed(), see), Ok(()));
        let want =
            [("lag".to_owned(), "topic=rides".to_owned(), 1.5, false), ("sent".to_owned(), String::new(), -7.0, true)];
        assert_eq!(seen, want);
    }

    #[test]
    fn truncated_input_is_malformed() {
        let pushed = pushed();
        for len in 1..pushed.len() {
            assert_eq!(read_points(&pushed[..len], |_| {}), Err(Malformed), "{len}");
        }
        assert_eq!(read_points(&[0xff; 64], |_| {}), Err(Malformed));
    }
}
