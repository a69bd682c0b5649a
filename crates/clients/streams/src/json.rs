//! Types of the user's own in topics and stores, as JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::Deref;
use streams_dsl::{Datum, Undecodable};

/// A value that stands in topics and stores as JSON. It can be used as what it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Json<T>(pub T);

impl<T> Deref for Json<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Serialize + DeserializeOwned + Clone + Send + Sync + 'static> Datum for Json<T> {
    /// # Panics
    /// When the type has no form in JSON, as a map whose keys are no text.
    fn encode(&self, bytes: &mut Vec<u8>) {
        serde_json::to_writer(bytes, &self.0).expect("the type is serializable as JSON");
    }

    fn decode(bytes: &[u8]) -> Result<Self, Undecodable> {
        serde_json::from_slice(bytes)
            .map(Json)
            .map_err(|error| Undecodable(format!("the JSON does not fit the expected type: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::Json;
    use streams_dsl::Datum;

    #[test]
    fn a_value_comes_back_and_other_text_is_refused() {
        let mut bytes = Vec::new();
        Json(vec![1, 2]).encode(&mut bytes);
        assert_eq!(bytes, b"[1,2]");
        assert_eq!(Json::<Vec<i32>>::decode(&bytes), Ok(Json(vec![1, 2])));
        let refused = Json::<Vec<i32>>::decode(b"{}").expect_err("no list");
        assert!(refused.to_string().contains("does not fit"), "{refused}");
    }
}
