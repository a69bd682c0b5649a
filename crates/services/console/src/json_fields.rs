//! Reads the fields of untyped JSON: request bodies, and the responses of other servers.

use crate::response::HttpError;
use serde_json::Value;

/// Returns the elements of an array, or nothing if the value is not an array.
pub(crate) fn array_items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns the value if it is an integer in the range of `i32`.
pub(crate) fn as_i32(value: &Value) -> Option<i32> {
    i32::try_from(value.as_i64()?).ok()
}

/// Returns the value if it is a string that is not empty.
pub(crate) fn non_empty_text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

/// Reads an integer field of a request body. Returns `None` if the field is null or absent.
pub(crate) fn optional_integer(body: &Value, field: &str) -> Result<Option<i64>, HttpError> {
    let value = &body[field];
    if value.is_null() {
        return Ok(None);
    }

    let Some(number) = value.as_i64() else {
        let message = format!("`{field}` must be a number, not {value}");
        return Err(HttpError::bad_request(message));
    };
    Ok(Some(number))
}

/// Reads a boolean field of a request body. Returns false if the field is null or absent.
pub(crate) fn optional_flag(body: &Value, field: &str) -> Result<bool, HttpError> {
    match body[field] {
        Value::Null => Ok(false),
        Value::Bool(is_set) => Ok(is_set),
        _ => {
            let message = format!("`{field}` must be true or false");
            Err(HttpError::bad_request(message))
        }
    }
}
