//! Encodes the result of a query as a Parquet, CSV or JSON file, one batch at a time.

use crate::columns::{array_to_values, arrow_type, sql_type, values_to_array};
use crate::error::{BatchError, Result};
use crate::query::ResultColumn;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, Float64Array, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::{
    Encoder, EncoderFactory, EncoderOptions, LineDelimited, NullableEncoder, WriterBuilder,
    make_encoder,
};
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use sql_planner::Type;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum encoded size of a Parquet row group, which stays in memory until it is complete.
const MAX_ROW_GROUP_BYTES: usize = 16 << 20;

/// The format of an exported file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFormat {
    /// Apache Parquet, compressed with Snappy.
    Parquet,
    /// CSV with PostgreSQL's quoting: `NULL` is an empty field, and an empty string is `""`. Arrays, maps and structs
    /// are written as JSON.
    Csv {
        /// Whether the first line holds the column names.
        header: bool,
        /// The ASCII character between fields.
        delimiter: u8,
    },
    /// One JSON object per line.
    Json,
}

/// Encodes batches. The file is the concatenation of the bytes that [`FileEncoder::encode`] and
/// [`FileEncoder::finish`] return.
pub struct FileEncoder {
    schema: SchemaRef,
    writer: Writer,
}

enum Writer {
    Parquet(Box<ArrowWriter<Vec<u8>>>),
    /// `pending` holds the header until it has been returned.
    Csv {
        delimiter: u8,
        pending: Vec<u8>,
    },
    Json,
}

impl Writer {
    fn parquet(schema: SchemaRef) -> Result<Writer> {
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_max_row_group_bytes(Some(MAX_ROW_GROUP_BYTES))
            .build();
        let writer = ArrowWriter::try_new(Vec::new(), schema, Some(properties))?;
        Ok(Writer::Parquet(Box::new(writer)))
    }

    fn csv(header: Option<&[ResultColumn]>, delimiter: u8) -> Result<Writer> {
        if !delimiter.is_ascii() || matches!(delimiter, b'"' | b'\r' | b'\n') {
            let message =
                "the CSV delimiter must be an ASCII character other than a quote or a line break";
            return Err(BatchError::new("22023", message));
        }

        let mut pending = Vec::new();
        if let Some(columns) = header {
            let names = columns.iter().map(|column| Some(column.name.as_bytes()));
            write_csv_line(names, delimiter, &mut pending);
        }
        Ok(Writer::Csv { delimiter, pending })
    }
}

impl FileEncoder {
    /// Creates an encoder for a result with the given columns.
    ///
    /// # Errors
    ///
    /// Returns [`BatchError`] if the delimiter is invalid, or if the format cannot represent the columns. Parquet and
    /// JSON require unique column names.
    pub fn new(format: FileFormat, columns: &[ResultColumn]) -> Result<FileEncoder> {
        if !matches!(format, FileFormat::Csv { .. }) {
            check_unique_names(columns)?;
        }

        let fields = columns
            .iter()
            .map(|column| Field::new(&column.name, file_type(&column.data_type), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));

        let writer = match format {
            FileFormat::Parquet => Writer::parquet(Arc::clone(&schema))?,
            FileFormat::Csv { header, delimiter } => {
                Writer::csv(header.then_some(columns), delimiter)?
            }
            FileFormat::Json => Writer::Json,
        };
        Ok(FileEncoder { schema, writer })
    }

    /// Encodes a batch, and returns the next bytes of the file. Parquet buffers a whole row group.
    ///
    /// # Errors
    ///
    /// Returns [`BatchError`] if the format cannot represent a value.
    pub fn encode(&mut self, batch: &RecordBatch) -> Result<Vec<u8>> {
        let columns = batch
            .columns()
            .iter()
            .map(to_file_type)
            .collect::<Result<_>>()?;
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;

        match &mut self.writer {
            Writer::Parquet(writer) => {
                writer.write(&batch)?;
                Ok(std::mem::take(writer.inner_mut()))
            }
            Writer::Csv { delimiter, pending } => {
                write_csv_rows(&batch, *delimiter, pending)?;
                Ok(std::mem::take(pending))
            }
            Writer::Json => json_lines(&batch),
        }
    }

    /// Returns the last bytes of the file.
    ///
    /// # Errors
    ///
    /// Returns [`BatchError`] if the last Parquet row group cannot be encoded.
    pub fn finish(self) -> Result<Vec<u8>> {
        match self.writer {
            Writer::Parquet(writer) => Ok(writer.into_inner()?),
            Writer::Csv { pending, .. } => Ok(pending),
            Writer::Json => Ok(Vec::new()),
        }
    }
}

impl From<ParquetError> for BatchError {
    fn from(error: ParquetError) -> BatchError {
        BatchError::new(
            "22000",
            format!("failed to encode the result as Parquet: {error}"),
        )
    }
}

fn check_unique_names(columns: &[ResultColumn]) -> Result<()> {
    let mut names = BTreeSet::new();
    for ResultColumn { name, .. } in columns {
        let is_new = names.insert(name.as_str());
        if !is_new {
            let message =
                format!("the file would have two columns named {name}; give one an alias");
            return Err(BatchError::new("42701", message));
        }
    }
    Ok(())
}

/// Converts a column to its [`file_type`].
fn to_file_type(column: &ArrayRef) -> Result<ArrayRef> {
    if file_type(column.data_type()) == *column.data_type() {
        return Ok(Arc::clone(column));
    }

    let texts = array_to_values(column.as_ref())?;
    Ok(values_to_array(&texts, &Type::String)?)
}

/// Returns the type of a column in the file. Types that only have a text form, such as intervals, become strings.
fn file_type(ty: &DataType) -> DataType {
    let is_text = matches!(
        ty,
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View
    );
    if !is_text && sql_type(ty) == Type::String {
        arrow_type(&Type::String)
    } else {
        ty.clone()
    }
}

fn json_lines(batch: &RecordBatch) -> Result<Vec<u8>> {
    let builder = WriterBuilder::new()
        .with_explicit_nulls(true)
        .with_encoder_factory(Arc::new(Doubles));
    let mut writer = builder.build::<_, LineDelimited>(Vec::new());

    writer.write(batch)?;
    writer.finish()?;
    Ok(writer.into_inner())
}

fn write_csv_rows(batch: &RecordBatch, delimiter: u8, out: &mut Vec<u8>) -> Result<()> {
    let fields = batch.schema_ref().fields().iter().zip(batch.columns());
    let columns = fields
        .map(|(field, column)| csv_fields(field, column))
        .collect::<Result<Vec<_>>>()?;

    for row in 0..batch.num_rows() {
        let values = columns.iter().map(|column| column[row].as_deref());
        write_csv_line(values, delimiter, out);
    }
    Ok(())
}

/// Returns the text of each value, or `None` for `NULL`.
fn csv_fields(field: &FieldRef, column: &ArrayRef) -> Result<Vec<Option<Vec<u8>>>> {
    if column.data_type().is_nested() {
        json_fields(field, column)
    } else {
        text_fields(column)
    }
}

/// Formats nested values as JSON.
fn json_fields(field: &FieldRef, column: &ArrayRef) -> Result<Vec<Option<Vec<u8>>>> {
    let options = EncoderOptions::default()
        .with_explicit_nulls(true)
        .with_encoder_factory(Arc::new(Doubles));
    let mut encoder = make_encoder(field, column.as_ref(), &options)?;

    map_non_null(column, |row| {
        let mut json = Vec::new();
        encoder.encode(row, &mut json);
        Ok(json)
    })
}

fn text_fields(column: &ArrayRef) -> Result<Vec<Option<Vec<u8>>>> {
    // PostgreSQL writes `bytea` as `\x` and hex digits. Arrow's formatter writes only the digits.
    let prefix = if sql_type(column.data_type()) == Type::Bytes {
        "\\x"
    } else {
        ""
    };
    let options = FormatOptions::default();
    let formatter = ArrayFormatter::try_new(column.as_ref(), &options)?;

    map_non_null(column, |row| {
        let text = formatter.value(row).try_to_string()?;
        Ok(format!("{prefix}{text}").into_bytes())
    })
}

/// Returns the result of `format` for each row of `column`, or `None` for a row that is `NULL`.
fn map_non_null(
    column: &ArrayRef,
    mut format: impl FnMut(usize) -> Result<Vec<u8>>,
) -> Result<Vec<Option<Vec<u8>>>> {
    let nulls = column.logical_nulls();

    let mut fields = Vec::with_capacity(column.len());
    for row in 0..column.len() {
        let is_null = nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
        fields.push(if is_null { None } else { Some(format(row)?) });
    }
    Ok(fields)
}

fn write_csv_line<'a>(
    fields: impl Iterator<Item = Option<&'a [u8]>>,
    delimiter: u8,
    out: &mut Vec<u8>,
) {
    for (index, field) in fields.enumerate() {
        if index > 0 {
            out.push(delimiter);
        }
        if let Some(text) = field {
            write_csv_field(text, delimiter, out);
        }
    }

    out.push(b'\n');
}

/// Appends a field that is not `NULL`, in quotes if it needs them.
fn write_csv_field(text: &[u8], delimiter: u8, out: &mut Vec<u8>) {
    let is_special = |byte: &u8| *byte == delimiter || matches!(byte, b'"' | b'\r' | b'\n');
    // PostgreSQL reads an unquoted `\.` as the end of the data.
    let needs_quotes = text.is_empty() || text == b"\\." || text.iter().any(is_special);
    if !needs_quotes {
        out.extend_from_slice(text);
        return;
    }

    out.push(b'"');
    for byte in text {
        if *byte == b'"' {
            out.push(b'"');
        }
        out.push(*byte);
    }
    out.push(b'"');
}

/// Writes NaN and the infinities as strings, as PostgreSQL does. Arrow would write them as `null`.
#[derive(Debug)]
struct Doubles;

impl EncoderFactory for Doubles {
    fn make_default_encoder<'a>(
        &self,
        _: &'a FieldRef,
        array: &'a dyn Array,
        _: &'a EncoderOptions,
    ) -> std::result::Result<Option<NullableEncoder<'a>>, ArrowError> {
        let Some(doubles) = array.as_primitive_opt::<Float64Type>() else {
            return Ok(None);
        };
        Ok(Some(NullableEncoder::new(
            Box::new(DoubleEncoder(doubles)),
            array.nulls().cloned(),
        )))
    }
}

struct DoubleEncoder<'a>(&'a Float64Array);

impl Encoder for DoubleEncoder<'_> {
    fn encode(&mut self, index: usize, out: &mut Vec<u8>) {
        let text = match self.0.value(index) {
            number if number.is_finite() => format!("{number:?}"),
            number if number.is_nan() => r#""NaN""#.to_owned(),
            number if number > 0.0 => r#""Infinity""#.to_owned(),
            _ => r#""-Infinity""#.to_owned(),
        };
        out.extend_from_slice(text.as_bytes());
    }
}
