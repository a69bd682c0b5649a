//! Tests of the formats of values.

use super::numeric::{decode_numeric, encode_numeric};
use super::text::parse_datum;
use super::time::{format_date, format_time};
use super::{Datum, Interval, parameter_to_literal};
use crate::types::PgType;

#[test]
fn text_and_binary_formats_round_trip() {
    assert_eq!(
        [0, 11_016, -1].map(format_date),
        ["1970-01-01", "2000-02-29", "1969-12-31"]
    );
    assert_eq!(format_time(3_600_050_000), "01:00:00.05");
    assert_eq!(
        encode_numeric("-12345.67"),
        [0, 3, 0, 1, 0x40, 0, 0, 2, 0, 1, 0x09, 0x29, 0x1a, 0x2c]
    );
    for text in ["-12345.67", "0.00", "0.00012", "10000", "7"] {
        assert_eq!(decode_numeric(&encode_numeric(text)).as_deref(), Some(text));
        assert_eq!(
            Datum::parse_numeric(text)
                .expect("the number should parse")
                .to_text(),
            text
        );
    }
    assert_eq!(
        [&[0, 0][..], &[0, 9, 0, 0, 0, 0, 0, 0]].map(decode_numeric),
        [None, None]
    );
    assert_eq!(encode_numeric("0.00"), [0, 0, 0, 0, 0, 0, 0, 2]);
    for (text, ty) in [
        ("2026-12-01 00:00:01.5+00", PgType::TIMESTAMPTZ),
        ("{1,NULL,3}", PgType::INT4.array_type()),
        ("{\"a b\",c,\"\"}", PgType::TEXT.array_type()),
        ("\\x00ff", PgType::BYTEA),
    ] {
        assert_eq!(
            parse_datum(text, ty)
                .expect("the value should parse")
                .to_text(),
            text
        );
    }
    assert_eq!(
        parse_datum("2026-12-01T02:00+02", PgType::TIMESTAMPTZ),
        parse_datum("2026-12-01", PgType::TIMESTAMPTZ)
    );
}

#[test]
fn time_with_an_extra_part_is_invalid() {
    assert!(parse_datum("10:20:30.123456", PgType::TIME).is_some());
    for (text, ty) in [
        ("10:20:30:40", PgType::TIME),
        ("10:20:30.123456:40", PgType::TIME),
        ("2026-12-01 10:20:30:40", PgType::TIMESTAMP),
    ] {
        assert_eq!(parse_datum(text, ty), None, "{text}");
    }
}

#[test]
fn only_a_zone_may_follow_a_time() {
    for suffix in ["abc", " abc", ".7", "Zzz", "Z!5"] {
        let time = format!("10:20:30.123456{suffix}");
        assert_eq!(parse_datum(&time, PgType::TIME), None, "{time}");
        assert_eq!(
            parse_datum(&format!("2026-12-01 {time}"), PgType::TIMESTAMP),
            None,
            "{time}"
        );
    }

    for text in ["00:00:01.500000+02", "00:00:01.5Z", "00:00:01.5 -03:30"] {
        assert_eq!(
            parse_datum(text, PgType::TIME),
            Some(Datum::Time(1_500_000)),
            "{text}"
        );
    }
}

#[test]
fn bind_parameters_are_converted_to_escaped_sql_literals() {
    let text = |value: &str, ty| parameter_to_literal(Some(value.as_bytes()), ty, false, true);
    for (value, ty, expected) in [
        ("it's", PgType::TEXT, Some("'it''s'")),
        ("${x}", PgType::TEXT, Some("('$' || '{x}')")),
        ("-7", PgType::INT8, Some("CAST((-7) AS bigint)")),
        ("1; DROP", PgType::INT4, None),
        ("1--", PgType::NUMERIC, Some("'1--'")),
        ("10", PgType::NUMERIC, Some("10.0")),
        ("yes", PgType::BOOL, Some("TRUE")),
        (
            "{}",
            PgType::INT4.array_type(),
            Some("CAST(ARRAY[] AS integer[])"),
        ),
    ] {
        assert_eq!(text(value, ty).as_deref(), expected, "{value}");
    }
    let binary = |value: &[u8], ty| parameter_to_literal(Some(value), ty, true, false);
    assert_eq!(binary(&[0, 0, 0, 7], PgType::INT4).as_deref(), Some("7"));
    assert_eq!(
        parameter_to_literal(None, PgType(0), false, true).as_deref(),
        Some("NULL")
    );
    assert_eq!(binary(&[1], PgType(600)), None);
    assert_eq!(
        binary(&[0, 255], PgType::BYTEA).as_deref(),
        Some("TO_BYTES('00ff', 'hex')")
    );
    let array = [
        0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 23, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 4, 0, 0, 0, 9,
    ];
    assert_eq!(binary(&array, PgType(1007)).as_deref(), Some("ARRAY[9]"));
}

#[test]
fn intervals_are_formatted_in_both_styles() {
    for (months, days, micros, postgres, iso) in [
        (0, 0, 0, "00:00:00", "PT0S"),
        (
            14,
            1,
            3_610_500_000,
            "1 year 2 mons 1 day 01:00:10.5",
            "P1Y2M1DT1H10.5S",
        ),
        (0, -1, 60_000_000, "-1 days +00:01:00", "P-1DT1M"),
        (0, 0, -10_000_000, "-00:00:10", "PT-10S"),
    ] {
        let texts = [false, true].map(|is_iso_8601| {
            Interval {
                months,
                days,
                micros,
                is_iso_8601,
            }
            .to_text()
        });
        assert_eq!(texts, [postgres, iso]);
    }
}
