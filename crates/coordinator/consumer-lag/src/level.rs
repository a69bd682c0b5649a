//! Quantizes lag samples: each number is rounded to one of a few thousand values, called levels, so that the difference
//! between two samples takes only one or two bytes to encode.
//!
//! Numbers below 64 are represented exactly. Above that, the range between two consecutive powers of two is divided
//! into 64 levels, which gives an error of less than 1%. A larger number never maps to a lower level. Level 0 means "no
//! value".

/// Number of quantization levels between one power of two and the next.
const STEPS_PER_POWER_OF_TWO: u64 = 64;
const STEP_BITS: u32 = STEPS_PER_POWER_OF_TWO.trailing_zeros();

/// Returns the quantization level of `number`. `None` maps to level 0.
pub(crate) fn quantize(number: Option<u64>) -> u16 {
    let Some(number) = number else { return 0 };
    let level = if number < STEPS_PER_POWER_OF_TWO {
        number
    } else {
        let shift = number.ilog2() - STEP_BITS;
        STEPS_PER_POWER_OF_TWO * (u64::from(shift) + 1) + (number >> shift) - STEPS_PER_POWER_OF_TWO
    };
    u16::try_from(level + 1).expect("64 steps for each of 59 powers of two should fit in a u16")
}

/// Converts a quantization level back to a number: the midpoint of the range of numbers that map to that level. Returns
/// `None` for level 0.
pub(crate) fn dequantize(level: u16) -> Option<u64> {
    let level = u64::from(level).checked_sub(1)?;
    if level < STEPS_PER_POWER_OF_TWO {
        return Some(level);
    }

    let shift =
        u32::try_from(level / STEPS_PER_POWER_OF_TWO - 1).expect("a u16 level should fit in a u32");
    // A level that `quantize` never returns must not overflow the result.
    let shift = shift.min(63 - STEP_BITS);

    let floor = (STEPS_PER_POWER_OF_TWO + level % STEPS_PER_POWER_OF_TWO) << shift;
    let step = 1_u64 << shift;
    Some(floor + step / 2)
}

/// Encodes quantized samples as the differences between consecutive values, with run-length encoding for repeated
/// values.
pub(crate) fn encode_levels(levels: impl Iterator<Item = u16>, out: &mut Vec<u8>) {
    let mut previous = 0_i32;
    let mut run_length = 0_u64;

    for level in levels.map(i32::from) {
        if level == previous {
            run_length += 1;
            continue;
        }

        write_run_length(&mut run_length, out);
        write_varint(u64::from(zigzag_encode(level - previous)), out);
        previous = level;
    }

    write_run_length(&mut run_length, out);
}

fn zigzag_encode(number: i32) -> u32 {
    ((number << 1) ^ (number >> 31)) as u32
}

fn zigzag_decode(number: u32) -> i32 {
    (number >> 1) as i32 ^ -((number & 1) as i32)
}

fn write_run_length(count: &mut u64, out: &mut Vec<u8>) {
    if *count > 0 {
        out.push(0);
        write_varint(std::mem::take(count), out);
    }
}

/// Decodes quantized samples from `bytes` until `levels` is full. Returns `None` if the input is malformed.
pub(crate) fn decode_levels(bytes: &mut &[u8], levels: &mut [u16]) -> Option<()> {
    let mut level = 0_i32;
    let mut filled = 0;

    while filled < levels.len() {
        let change = read_varint(bytes)?;
        // A change of 0 is followed by the number of times that the previous level repeats.
        let run_length = if change == 0 {
            usize::try_from(read_varint(bytes)?).ok()?
        } else {
            let change = zigzag_decode(u32::try_from(change).ok()?);
            level = level.checked_add(change)?;
            1
        };

        if run_length == 0 || run_length > levels.len() - filled {
            return None;
        }
        levels[filled..filled + run_length].fill(u16::try_from(level).ok()?);
        filled += run_length;
    }

    Some(())
}

/// Writes an unsigned varint: seven bits per byte, least significant first.
pub(crate) fn write_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::{decode_levels, dequantize, encode_levels, quantize};

    #[test]
    fn quantization_error_is_at_most_one_percent() {
        let mut last = 0;
        for shift in 0..64_u32 {
            for low in [0_u64, 1, 37, 63, 12_345] {
                let exact = (1_u64 << shift).saturating_add(low << shift.saturating_sub(7));
                let found = dequantize(quantize(Some(exact)))
                    .expect("the level should map back to a number");
                assert!(
                    found.abs_diff(exact) as f64 <= exact as f64 / 100.0,
                    "{exact}: {found}"
                );
            }
            assert!(
                quantize(Some(1 << shift)) > last,
                "levels should preserve order"
            );
            last = quantize(Some(1 << shift));
        }
        assert_eq!(
            (0..64)
                .map(|exact| dequantize(quantize(Some(exact))))
                .collect::<Vec<_>>(),
            (0..64).map(Some).collect::<Vec<_>>()
        );
        assert_eq!((dequantize(quantize(None)), quantize(None)), (None, 0));
        assert!(dequantize(quantize(Some(u64::MAX))).is_some());
    }

    #[test]
    fn quantized_samples_round_trip_in_at_most_two_bytes_each() {
        let top = quantize(Some(u64::MAX));
        let series: [&[u16]; 5] = [
            &[0; 60],
            &[1, 1, 1, 5, 5, 2, 2],
            &[top, 0, top, 0, top],
            &[0, 0, 0, 7],
            &[top, top, 1],
        ];
        for levels in series {
            let mut bytes = Vec::new();
            encode_levels(levels.iter().copied(), &mut bytes);
            assert!(bytes.len() <= 2 * levels.len(), "{levels:?}: {bytes:?}");
            let (mut rest, mut found) = (&*bytes, vec![9; levels.len()]);
            assert_eq!(
                (decode_levels(&mut rest, &mut found), rest),
                (Some(()), &[][..])
            );
            assert_eq!(found, levels);
            // Truncation is detected.
            assert_eq!(
                decode_levels(&mut &bytes[..bytes.len() - 1], &mut found),
                None
            );
        }
        assert_eq!(
            decode_levels(&mut &[0, 0][..], &mut [0; 3]),
            None,
            "a run of length 0 should be rejected"
        );
        assert_eq!(
            decode_levels(&mut &[0, 4][..], &mut [0; 3]),
            None,
            "a run longer than the output should be rejected"
        );
    }
}
