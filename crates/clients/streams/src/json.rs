//! JSON serialization of user-defined types for topics and stores.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ops::Deref;
use streams_dsl::{Datum, DeserializationError};

/// A value that is stored as JSON in topics and stores. Dereferences to the inner value.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Json<T>(pub T);

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Serialize + DeserializeOwned + Clone + Send + Sync + 'static> Datum for Json<T> {
    /// # Panics
    ///
    /// Panics if the value cannot be represented in JSON, such as a map with non-string keys.
    fn encode(&self, bytes: &mut Vec<u8>) {
        serde_json::to_writer(bytes, &self.0).expect("the type is serializable as JSON");
    }

    fn decode(bytes: &[u8]) -> Result<Self, DeserializationError> {
        serde_json::from_slice(bytes).map(Json).map_err(|error| {
            DeserializationError(format!(
                "the JSON does not match the expected type: {error}"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Json;
    use streams_dsl::Datum;

    #[test]
    fn value_round_trips_and_mismatched_json_is_rejected() {
        let mut bytes = Vec::new();
        Json(vec![1, 2]).encode(&mut bytes);
        assert_eq!(bytes, b"[1,2]");
        assert_eq!(Json::<Vec<i32>>::decode(&bytes), Ok(Json(vec![1, 2])));
        let error =
            Json::<Vec<i32>>::decode(b"{}").expect_err("an object should not decode as a list");
        assert!(error.to_string().contains("does not match"), "{error}");
    }
}
