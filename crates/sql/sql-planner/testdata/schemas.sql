-- Avro, JSON Schema and Protobuf. Same format as queries.sql.

# Avro declares the columns
= rides-key AVRO "long"
= rides-value AVRO {"type": "record", "name": "a.Ride", "fields": [{"name": "city", "type": ["null", "string"]}, {"name": "at", "type": {"type": "record", "name": "Point", "fields": [{"name": "lat", "type": "float"}]}}, {"name": "to", "type": "Point"}, {"name": "fare", "type": {"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}}, {"name": "begun", "type": {"type": "long", "logicalType": "timestamp-millis"}}, {"name": "tags", "type": {"type": "array", "items": "string"}}, {"name": "next", "type": ["null", "Ride"]}]}
CREATE TABLE rides WITH (KAFKA_TOPIC = 'rides', FORMAT = 'AVRO');
: RIDES `ROWKEY` BIGINT KEY, `CITY` STRING, `AT` STRUCT<`LAT` DOUBLE>, `TO` STRUCT<`LAT` DOUBLE>, `FARE` DECIMAL(8, 2), `BEGUN` TIMESTAMP, `TAGS` ARRAY<STRING>, `NEXT` STRING
CREATE TABLE fares AS SELECT rowkey, fare, at->lat FROM rides;
< rides 7 {"at": {"lat": 1.5}, "to": {"lat": 2}, "fare": -12.50, "begun": 1, "tags": []}
> FARES 7 {"FARE":-12.50,"LAT":1.5}

# JSON Schema declares the columns, and a declared key is not repeated
= rides-value JSON {"type": "object", "definitions": {"n": {"type": ["null", "integer"]}}, "properties": {"km": {"type": "integer", "connect.index": 1, "connect.type": "int32"}, "city": {"connect.index": 0, "oneOf": [{"type": "null"}, {"type": "string"}]}, "rates": {"connect.index": 2, "type": "object", "additionalProperties": {"type": "number"}}, "n": {"connect.index": 3, "$ref": "#/definitions/n"}}}
CREATE STREAM rides (city STRING KEY) WITH (KAFKA_TOPIC = 'rides', VALUE_FORMAT = 'JSON_SR');
: RIDES `CITY` STRING KEY, `KM` INTEGER, `RATES` MAP<STRING, DOUBLE>, `N` BIGINT
SELECT city, km, n FROM rides EMIT CHANGES;
< rides "Ulm" {"km": 3}
? "Ulm" 3 null

# Protobuf declares the columns from the named message
= rides-key PROTOBUF syntax = "proto3"; message Key { int32 id = 1; }
= rides-value PROTOBUF syntax = "proto3"; package a; import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto"; message Other { bool b = 1; } message Ride { enum Kind { CAR = 0; BUS = 1; } Kind kind = 1; uint32 km = 2; google.protobuf.Timestamp begun = 3; google.protobuf.StringValue note = 4; map<int32, double> rates = 5; }
CREATE STREAM rides (id INT) WITH (KAFKA_TOPIC = 'rides', FORMAT = 'PROTOBUF');
! conflicts with an existing column
CREATE STREAM rides WITH (KAFKA_TOPIC = 'rides', FORMAT = 'PROTOBUF', VALUE_SCHEMA_FULL_NAME = 'a.Ride');
: RIDES `ID` INTEGER KEY, `KIND` STRING, `KM` BIGINT, `BEGUN` TIMESTAMP, `NOTE` STRING, `RATES` MAP<INTEGER, DOUBLE>
SELECT * FROM rides EMIT CHANGES;
< rides {"id":1} {"kind": "BUS", "begun": 1500, "rates": {"2": 0.5}}
? 1 "BUS" 0 1500 null {"2":0.5}

# every type passes through every format
CREATE STREAM j (k INT KEY, d DECIMAL(30, 20), day DATE, t TIME, ts TIMESTAMP, b BYTES, l BIGINT, none INT,
    s STRUCT<ds ARRAY<DECIMAL(2, 1)>, m MAP<STRING, DATE>>) WITH (KAFKA_TOPIC = 'j', VALUE_FORMAT = 'JSON');
CREATE STREAM a WITH (FORMAT = 'AVRO', VALUE_SCHEMA_FULL_NAME = 'com.example.All') AS SELECT * FROM j;
CREATE STREAM p WITH (FORMAT = 'PROTOBUF') AS SELECT * FROM a;
CREATE STREAM w WITH (VALUE_PROTOBUF_NULLABLE_REPRESENTATION = 'WRAPPER') AS SELECT * FROM p;
CREATE STREAM n WITH (FORMAT = 'PROTOBUF_NOSR') AS SELECT * FROM w;
CREATE STREAM s WITH (FORMAT = 'JSON_SR') AS SELECT * FROM n;
CREATE STREAM back WITH (FORMAT = 'JSON') AS SELECT * FROM s;
< j 1 {"d": -1.23456789012345678901, "day": -10, "t": 3723004, "ts": -1, "b": "AP8=", "l": 9007199254740993, "s": {"ds": [0.0], "m": {"x": 0}}}
> BACK 1 {"D":-1.23456789012345678901,"DAY":-10,"T":3723004,"TS":-1,"B":"AP8=","L":9007199254740993,"NONE":null,"S":{"DS":[0.0],"M":{"x":0}}}

# a schema referenced by ID keeps its spelling and supplies defaults
= other-value AVRO {"type": "record", "name": "R", "fields": [{"name": "fare", "type": "long"}, {"name": "unit", "type": "string", "default": "EUR"}, {"name": "note", "type": ["null", "string"]}]}
CREATE STREAM r WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'AVRO', VALUE_SCHEMA_ID = 1);
: R `fare` BIGINT, `unit` STRING, `note` STRING
CREATE STREAM s (fare INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM o WITH (VALUE_FORMAT = 'AVRO', VALUE_SCHEMA_ID = 1) AS SELECT * FROM s;
< s null {"fare": 3}
> O null {"fare":3,"unit":"EUR","note":null}

# an Avro map as Kafka Connect writes it, and a number in a STRING column
= m-value AVRO {"type": "record", "name": "R", "fields": [{"name": "n", "type": "int"}, {"name": "m", "type": {"type": "array", "items": {"type": "record", "name": "E", "fields": [{"name": "key", "type": ["null", "string"]}, {"name": "value", "type": ["null", "int"]}]}}}]}
CREATE STREAM m (n STRING, m MAP<STRING, INT>) WITH (KAFKA_TOPIC = 'm', VALUE_FORMAT = 'AVRO');
SELECT n, m FROM m EMIT CHANGES;
< m null {"n": 7, "m": {"a": 1, "b": null}}
? "7" {"a":1,"b":null}

# a value without fields
= n-value AVRO "int"
CREATE STREAM n WITH (KAFKA_TOPIC = 'n', VALUE_FORMAT = 'AVRO');
! set WRAP_SINGLE_VALUE = false
CREATE STREAM n WITH (KAFKA_TOPIC = 'n', VALUE_FORMAT = 'AVRO', WRAP_SINGLE_VALUE = false);
: N `ROWVAL` INTEGER

# invalid uses of a schema
= r-value AVRO {"type": "record", "name": "R", "fields": [{"name": "fare", "type": "int"}]}
CREATE STREAM t WITH (KAFKA_TOPIC = 'trips', VALUE_FORMAT = 'AVRO');
! declare the columns
CREATE STREAM r WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'PROTOBUF');
! set VALUE_FORMAT = 'AVRO'
CREATE STREAM r WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'AVRO', VALUE_SCHEMA_ID = 9);
! schema ID 9 is not in the registry
CREATE STREAM r (fare INT) WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'AVRO', VALUE_SCHEMA_ID = 1);
! remove either VALUE_SCHEMA_ID or the column definitions
CREATE STREAM r (fare INT) WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'JSON', VALUE_SCHEMA_FULL_NAME = 'R');
! does not apply to format JSON
CREATE STREAM r (fare INT, tip INT) WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'AVRO');
INSERT INTO r VALUES (1, 2);
! the schema has no field TIP
CREATE STREAM o WITH (VALUE_SCHEMA_ID = 1) AS SELECT CAST(fare AS STRING) AS fare FROM r;
! select the fields of the schema
CREATE STREAM o WITH (VALUE_SCHEMA_ID = 1) AS SELECT tip FROM r;
! select the fields of the schema
CREATE STREAM o WITH (VALUE_FORMAT = 'PROTOBUF') AS SELECT ARRAY[ARRAY[fare]] AS fares FROM r;
! cannot represent a column name or type

# JSON Schema allOf and references become columns
= j-value JSON {"allOf": [{"$ref": "#/$defs/base"}, {"properties": {"price": {"type": "number"}}}], "$defs": {"base": {"type": "object", "properties": {"id": {"allOf": [{"type": "integer"}]}}}}}
CREATE STREAM j WITH (KAFKA_TOPIC = 'j', VALUE_FORMAT = 'JSON_SR');
: J `ID` BIGINT, `PRICE` DOUBLE

# an Avro decimal can be a key
CREATE STREAM d (k DECIMAL(6, 2) KEY, n INT) WITH (KAFKA_TOPIC = 'd', KEY_FORMAT = 'AVRO', VALUE_FORMAT = 'JSON');
CREATE STREAM o AS SELECT k, AS_VALUE(k) AS v FROM d;
< d 12.50 {"N":1}
> O 12.50 {"V":12.50}

# a column can be widened after its schema has evolved from int to long
= e-value AVRO {"type": "record", "name": "E", "fields": [{"name": "n", "type": "int"}]}
CREATE STREAM e WITH (KAFKA_TOPIC = 'e', VALUE_FORMAT = 'AVRO');
= e-value AVRO {"type": "record", "name": "E", "fields": [{"name": "n", "type": "long"}]}
CREATE OR REPLACE STREAM e WITH (KAFKA_TOPIC = 'e', VALUE_FORMAT = 'AVRO');
: E `N` BIGINT
CREATE OR REPLACE STREAM e (n INT) WITH (KAFKA_TOPIC = 'e', VALUE_FORMAT = 'AVRO');
! can only append columns
