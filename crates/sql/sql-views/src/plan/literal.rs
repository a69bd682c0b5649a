//! Constants and column types, in the form in which a plan stores them.

use crate::error::PlanResult;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sql_batch::rows::{RowReader, RowWriter};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Literal {
    pub(crate) ty: ColumnType,
    /// `None` for `NULL`.
    pub(crate) value: Option<Encoded>,
}

/// An Arrow type, which is stored as text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ColumnType(pub(crate) DataType);

/// A row in the format of [`sql_batch::rows`], which is stored as Base64.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Encoded(pub(crate) Vec<u8>);

pub(crate) fn data_types(types: &[ColumnType]) -> Vec<DataType> {
    types.iter().map(|ty| ty.0.clone()).collect()
}

pub(crate) fn column_types(types: &[DataType]) -> Vec<ColumnType> {
    types.iter().cloned().map(ColumnType).collect()
}

impl Serialize for ColumnType {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for ColumnType {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ColumnType, D::Error> {
        let text = String::deserialize(deserializer)?;

        text.parse().map(ColumnType).map_err(de::Error::custom)
    }
}

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Encoded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Encoded, D::Error> {
        let text = String::deserialize(deserializer)?;

        STANDARD
            .decode(text)
            .map(Encoded)
            .map_err(de::Error::custom)
    }
}

impl Literal {
    pub(crate) fn new(value: &ScalarValue) -> PlanResult<Literal> {
        let mut encoded = None;
        if !value.is_null() {
            let mut bytes = Vec::new();
            RowWriter::new([&value.to_array()?])?.write_row(0, &mut bytes);
            encoded = Some(Encoded(bytes));
        }

        Ok(Literal {
            ty: ColumnType(value.data_type()),
            value: encoded,
        })
    }

    pub(crate) fn to_value(&self) -> PlanResult<ScalarValue> {
        let Some(Encoded(bytes)) = &self.value else {
            return Ok(ScalarValue::try_from(&self.ty.0)?);
        };

        let mut reader = RowReader::new([&self.ty.0])?;
        reader.read_row(bytes)?;
        Ok(ScalarValue::try_from_array(&reader.finish()?[0], 0)?)
    }
}
