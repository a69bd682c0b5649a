//! The text and binary formats of the type `numeric`.

/// The values of the sign field in a binary `numeric`.
const NUMERIC_POSITIVE: i16 = 0;
const NUMERIC_NEGATIVE: i16 = 0x4000;

pub(super) fn format_decimal(unscaled: i128, scale: u32) -> String {
    let digits = format!(
        "{:0>width$}",
        unscaled.unsigned_abs(),
        width = scale as usize + 1
    );
    let (int_part, fraction) = digits.split_at(digits.len() - scale as usize);

    let sign = if unscaled < 0 { "-" } else { "" };
    let dot = if fraction.is_empty() { "" } else { "." };
    format!("{sign}{int_part}{dot}{fraction}")
}

/// Encodes a decimal as a binary `numeric`, in groups of four digits.
pub(super) fn encode_numeric(text: &str) -> Vec<u8> {
    let is_negative = text.starts_with('-');
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (int_part, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let (groups, weight) = to_digit_groups(int_part, fraction);

    let is_zero = groups.is_empty();
    let weight = if is_zero { 0 } else { weight };
    let sign = if is_negative && !is_zero {
        NUMERIC_NEGATIVE
    } else {
        NUMERIC_POSITIVE
    };
    let header = [groups.len() as i16, weight, sign, fraction.len() as i16];

    header
        .iter()
        .chain(&groups)
        .flat_map(|word| word.to_be_bytes())
        .collect()
}

/// Splits the digits before and after a decimal point into groups of four, without leading or trailing zero groups.
/// Also returns the weight, which is the power of 10,000 of the first group.
fn to_digit_groups(int_part: &str, fraction: &str) -> (Vec<i16>, i16) {
    // Pad with zeros on both sides, so that the decimal point falls between two groups.
    let int_width = int_part.len().next_multiple_of(4);
    let fraction_width = fraction.len().next_multiple_of(4);
    let digits = format!("{int_part:0>int_width$}{fraction:0<fraction_width$}");
    let mut groups: Vec<i16> = digits.as_bytes().chunks(4).map(digit_group_value).collect();

    let mut weight = int_part.len().div_ceil(4) as i16 - 1;
    while groups.first() == Some(&0) {
        groups.remove(0);
        weight -= 1;
    }
    while groups.last() == Some(&0) {
        groups.pop();
    }

    (groups, weight)
}

fn digit_group_value(digits: &[u8]) -> i16 {
    digits.iter().fold(0, |value, digit| {
        value * 10 + i16::from(digit.saturating_sub(b'0'))
    })
}

/// Decodes a binary `numeric` to decimal text. Returns `None` if it is malformed or not finite.
pub(super) fn decode_numeric(value: &[u8]) -> Option<String> {
    let words: Vec<i16> = value
        .chunks(2)
        .map(|pair| pair.try_into().map(i16::from_be_bytes).ok())
        .collect::<Option<_>>()?;
    let [count, weight, sign, scale, groups @ ..] = words.as_slice() else {
        return None;
    };

    let weight = i32::from(*weight);
    let scale = usize::try_from(*scale).ok()?;
    let sign = match *sign {
        NUMERIC_POSITIVE => "",
        NUMERIC_NEGATIVE => "-",
        _ => return None,
    };
    let is_valid = groups.len() == usize::try_from(*count).ok()?
        && groups.iter().all(|group| (0..10_000).contains(group));
    if !is_valid {
        return None;
    }

    // The group at index `weight` is the last one before the decimal point.
    let int_part = format_digit_groups(groups, 0..=weight);
    let int_part = int_part.trim_start_matches('0');
    let fraction = format_digit_groups(groups, weight + 1..=weight + scale.div_ceil(4) as i32);

    let dot = if scale == 0 { "" } else { "." };
    Some(format!("{sign}{int_part:0>1}{dot}{}", &fraction[..scale]))
}

/// Formats the groups at `indexes` with four digits each. A group outside `groups` is zero.
fn format_digit_groups(groups: &[i16], indexes: std::ops::RangeInclusive<i32>) -> String {
    let mut digits = String::new();
    for index in indexes {
        let group = usize::try_from(index)
            .ok()
            .and_then(|index| groups.get(index));
        digits += &format!("{:04}", group.unwrap_or(&0));
    }

    digits
}
