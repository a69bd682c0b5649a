//! Numeric functions.

use crate::cast::to_decimal;
use crate::decimal::{Decimal, Rounding, power_of_ten};
use crate::functions::arguments::{f64_arg, i64_arg, str_arg};
use crate::functions::definition::Function;
use crate::types::Type;
use crate::value::Value;

const EARTH_RADIUS_KM: f64 = 6371.0;
const EARTH_RADIUS_MILES: f64 = 3959.0;

pub(super) const MATH_FUNCTIONS: &[Function] = &[
    Function::new("ABS", "N -> N", "the absolute value", |a, _| {
        Some(match &a[0] {
            Value::Int(number) => Value::Int(number.checked_abs()?),
            Value::BigInt(number) => Value::BigInt(number.checked_abs()?),
            Value::Double(number) => Value::Double(number.abs()),
            Value::Decimal(number) => Value::decimal(Decimal {
                unscaled: number.unscaled.abs(),
                scale: number.scale,
            }),
            _ => return None,
        })
    }),
    Function::new("CEIL", "N -> N", "rounds up to a whole number", |a, _| {
        round_to_integer(&a[0], f64::ceil, Rounding::Ceiling)
    }),
    Function::new(
        "FLOOR",
        "N -> N",
        "rounds down to a whole number",
        |a, _| round_to_integer(&a[0], f64::floor, Rounding::Floor),
    ),
    Function::new(
        "ROUND",
        "BIGINT -> BIGINT; DOUBLE -> BIGINT; D -> D; DOUBLE, INT -> DOUBLE; D, INT -> D",
        "rounds to the given number of decimal places",
        |a, of| round_to_digits(a, of, Rounding::HalfUp),
    ),
    Function::new(
        "TRUNC",
        "BIGINT -> BIGINT; DOUBLE -> BIGINT; D -> D; DOUBLE, INT -> DOUBLE; D, INT -> D",
        "truncates to the given number of decimal places",
        |a, of| round_to_digits(a, of, Rounding::Down),
    ),
    Function::new("SIGN", "DOUBLE -> INT", "-1, 0 or 1", |a, _| {
        let number = f64_arg(a, 0);
        Some(Value::Int(
            i32::from(number > 0.0) - i32::from(number < 0.0),
        ))
    }),
    Function::new("SQRT", "DOUBLE -> DOUBLE", "the square root", |a, _| {
        Some(f64_arg(a, 0).sqrt().into())
    }),
    Function::new("CBRT", "DOUBLE -> DOUBLE", "the cube root", |a, _| {
        Some(f64_arg(a, 0).cbrt().into())
    }),
    Function::new(
        "EXP",
        "DOUBLE -> DOUBLE",
        "e raised to the given power",
        |a, _| Some(f64_arg(a, 0).exp().into()),
    ),
    Function::new("LN", "DOUBLE -> DOUBLE", "the natural logarithm", |a, _| {
        Some(f64_arg(a, 0).ln().into())
    }),
    Function::new(
        "LOG",
        "DOUBLE -> DOUBLE; DOUBLE, DOUBLE -> DOUBLE",
        "the natural logarithm; with two arguments, the first is the base",
        log,
    ),
    Function::new(
        "POWER",
        "DOUBLE, DOUBLE -> DOUBLE",
        "the first argument raised to the power of the second",
        |a, _| Some(f64_arg(a, 0).powf(f64_arg(a, 1)).into()),
    ),
    Function::new("PI", "-> DOUBLE", "3.14159..", |_, _| {
        Some(std::f64::consts::PI.into())
    }),
    Function::new(
        "DEGREES",
        "DOUBLE -> DOUBLE",
        "converts radians to degrees",
        |a, _| Some(f64_arg(a, 0).to_degrees().into()),
    ),
    Function::new(
        "RADIANS",
        "DOUBLE -> DOUBLE",
        "converts degrees to radians",
        |a, _| Some(f64_arg(a, 0).to_radians().into()),
    ),
    Function::new("SIN", "DOUBLE -> DOUBLE", "the sine", |a, _| {
        Some(f64_arg(a, 0).sin().into())
    }),
    Function::new("COS", "DOUBLE -> DOUBLE", "the cosine", |a, _| {
        Some(f64_arg(a, 0).cos().into())
    }),
    Function::new("TAN", "DOUBLE -> DOUBLE", "the tangent", |a, _| {
        Some(f64_arg(a, 0).tan().into())
    }),
    Function::new("COT", "DOUBLE -> DOUBLE", "the cotangent", |a, _| {
        Some((1.0 / f64_arg(a, 0).tan()).into())
    }),
    Function::new("ASIN", "DOUBLE -> DOUBLE", "the inverse sine", |a, _| {
        Some(f64_arg(a, 0).asin().into())
    }),
    Function::new("ACOS", "DOUBLE -> DOUBLE", "the inverse cosine", |a, _| {
        Some(f64_arg(a, 0).acos().into())
    }),
    Function::new("ATAN", "DOUBLE -> DOUBLE", "the inverse tangent", |a, _| {
        Some(f64_arg(a, 0).atan().into())
    }),
    Function::new(
        "ATAN2",
        "DOUBLE, DOUBLE -> DOUBLE",
        "the angle of the point (x, y), given y and then x",
        |a, _| Some(f64_arg(a, 0).atan2(f64_arg(a, 1)).into()),
    ),
    Function::new("SINH", "DOUBLE -> DOUBLE", "the hyperbolic sine", |a, _| {
        Some(f64_arg(a, 0).sinh().into())
    }),
    Function::new(
        "COSH",
        "DOUBLE -> DOUBLE",
        "the hyperbolic cosine",
        |a, _| Some(f64_arg(a, 0).cosh().into()),
    ),
    Function::new(
        "TANH",
        "DOUBLE -> DOUBLE",
        "the hyperbolic tangent",
        |a, _| Some(f64_arg(a, 0).tanh().into()),
    ),
    Function::new(
        "GREATEST",
        "T, T.. -> T",
        "the largest value, ignoring NULLs",
        |a, _| a.iter().filter(|value| !value.is_null()).max().cloned(),
    )
    .accepting_null(),
    Function::new(
        "LEAST",
        "T, T.. -> T",
        "the smallest value, ignoring NULLs",
        |a, _| a.iter().filter(|value| !value.is_null()).min().cloned(),
    )
    .accepting_null(),
    Function::new(
        "GEO_DISTANCE",
        "DOUBLE, DOUBLE, DOUBLE, DOUBLE, STRING? -> DOUBLE",
        "the distance between two latitude/longitude points, in KM or MILES",
        geo_distance,
    )
    .accepting_null(),
];

fn round_to_integer(number: &Value, round: fn(f64) -> f64, rounding: Rounding) -> Option<Value> {
    Some(match number {
        Value::Double(number) => Value::Double(round(*number)),
        Value::Decimal(number) => Value::decimal(
            number
                .with_scale(0, rounding)?
                .with_scale(number.scale, rounding)?,
        ),
        other => other.clone(),
    })
}

/// Implements `ROUND` and `TRUNC`. The optional second argument is the number of decimal places.
fn round_to_digits(arguments: &[Value], ty: &Type, rounding: Rounding) -> Option<Value> {
    if let Value::Int(_) | Value::BigInt(_) = arguments[0] {
        return Some(arguments[0].clone());
    }
    if let Value::Double(number) = arguments[0]
        && !number.is_finite()
    {
        // NaN and the infinities have no decimal form, and do not fit the BIGINT that a call without places returns.
        let has_places = arguments.len() > 1;
        return has_places.then_some(number.into());
    }

    let number = to_decimal(&arguments[0])?;
    // Ties round toward positive infinity, so -1.5 becomes -1.
    let rounding = match rounding {
        Rounding::HalfUp if number.unscaled < 0 => Rounding::HalfDown,
        other => other,
    };
    let places = i64_arg(arguments, 1).unwrap_or(0);
    let rounded = round_decimal(number, places, rounding)?;

    Some(match ty {
        Type::Double => Value::Double(rounded.to_f64()),
        Type::Decimal(precision, scale) => {
            Value::decimal(rounded.round_to_type(*precision, *scale)?)
        }
        _ => Value::BigInt(rounded.integer_part().try_into().ok()?),
    })
}

/// Rounds to at most `places` decimal places. A negative number rounds to tens, hundreds and so on.
fn round_decimal(number: Decimal, places: i64, rounding: Rounding) -> Option<Decimal> {
    if let Ok(places) = u32::try_from(places) {
        return number.with_scale(places.min(number.scale), rounding);
    }

    // Move the point to the left, round to an integer, and move it back.
    let zeros = u32::try_from(-places).ok()?;
    let shifted = Decimal {
        unscaled: number.unscaled,
        scale: number.scale + zeros,
    };
    let rounded = shifted.with_scale(0, rounding)?;
    Some(Decimal {
        unscaled: rounded.unscaled.checked_mul(power_of_ten(zeros)?)?,
        scale: 0,
    })
}

fn log(arguments: &[Value], _: &Type) -> Option<Value> {
    if arguments.len() == 1 {
        return Some(f64_arg(arguments, 0).ln().into());
    }

    let base = f64_arg(arguments, 0);
    let number = f64_arg(arguments, 1);
    if base <= 0.0 || base == 1.0 {
        return Some(f64::NAN.into());
    }
    Some((number.ln() / base.ln()).into())
}

/// Computes the distance with the haversine formula.
fn geo_distance(arguments: &[Value], _: &Type) -> Option<Value> {
    if arguments[..4].iter().any(Value::is_null) {
        return None;
    }

    let radius = match str_arg(arguments, 4).to_ascii_lowercase().as_str() {
        unit if unit.starts_with("mi") => EARTH_RADIUS_MILES,
        _ => EARTH_RADIUS_KM,
    };

    let [latitude, longitude, to_latitude, to_longitude] =
        [0, 1, 2, 3].map(|at| f64_arg(arguments, at).to_radians());
    let haversine = |from: f64, to: f64| ((to - from) / 2.0).sin().powi(2);
    let angle_haversine = haversine(latitude, to_latitude)
        + haversine(longitude, to_longitude) * latitude.cos() * to_latitude.cos();

    Some((radius * 2.0 * angle_haversine.sqrt().asin()).into())
}
