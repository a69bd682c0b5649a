-- Rejected statements and their error messages.

# an unknown column
CREATE STREAM s (price INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT prize FROM s;
! line 1:8: unknown column PRIZE; is PRICE meant?

# an unknown source
SELECT a FROM orders;
! unknown stream or table ORDERS

# a name that is ambiguous between two sources
CREATE STREAM a (k INT KEY, v INT) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE STREAM b (k INT KEY, v INT) WITH (KAFKA_TOPIC = 'b', VALUE_FORMAT = 'JSON');
SELECT v FROM a JOIN b WITHIN 1 HOUR ON a.k = b.k;
! write A.V or B.V

# keys and values of a topic
CREATE STREAM s (id INT KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM t AS SELECT v FROM s;
! add ID
CREATE STREAM t AS SELECT id FROM s;
! has no value columns
CREATE TABLE t AS SELECT id, v FROM s;
! use CREATE STREAM, or add GROUP BY
CREATE TABLE t AS SELECT id, v, COUNT(*) FROM s GROUP BY id;
! column V is neither grouped nor aggregated

# types
CREATE STREAM s (v INT, t STRING) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT v FROM s WHERE v = 'x';
! 'x' is not a valid INTEGER
SELECT v + t FROM s;
! CAST one of them
SELECT v FROM s WHERE v = NULL;
! write IS NULL
SELECT LENN(t) FROM s;
! is LEN meant?
SELECT SUBSTRING(v, 1) FROM s;
! usage: SUBSTRING(STRING, INT, INT?)

# syntax
SELECT v FORM s;
! line 1:15: syntax error: expected FROM, found S
SELECT 'open;
! unterminated string literal

# ASSERT compares each option that it lists
CREATE STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (KAFKA_TOPIC = 'trips', KEY_FORMAT = 'JSON',
    VALUE_FORMAT = 'DELIMITED', VALUE_DELIMITER = '|', TIMESTAMP = 'began', PARTITIONS = 3,
    WINDOW_TYPE = 'HOPPING', WINDOW_SIZE = '1 MINUTE');
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT);
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (KAFKA_TOPIC = 'trips', KEY_FORMAT = 'json',
    VALUE_FORMAT = 'delimited', VALUE_DELIMITER = '|', TIMESTAMP = 'began', PARTITIONS = 3,
    WINDOW_TYPE = 'HOPPING', WINDOW_SIZE = '60 SECONDS');
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (KAFKA_TOPIC = 'TRIPS');
! TRIPS does not have KAFKA_TOPIC = 'TRIPS'
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (FORMAT = 'JSON');
! TRIPS does not have FORMAT = 'JSON'
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (KEY_FORMAT = 'KAFKA');
! TRIPS does not have KEY_FORMAT = 'KAFKA'
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (VALUE_FORMAT = 'JSON');
! TRIPS does not have VALUE_FORMAT = 'JSON'
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (VALUE_DELIMITER = ',');
! TRIPS does not have VALUE_DELIMITER = ','
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (TIMESTAMP = 'ended');
! TRIPS does not have TIMESTAMP = 'ended'
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (PARTITIONS = '4');
! TRIPS does not have PARTITIONS = '4'
ASSERT STREAM trips (cab INT KEY, began BIGINT, ended BIGINT) WITH (WINDOW_TYPE = 'SESSION');
! TRIPS does not have WINDOW_TYPE = 'SESSION'
ASSERT NOT EXISTS STREAM trips (cab INT KEY, began BIGINT, ended BIGINT);
! syntax error
CREATE STREAM fares (cents INT) WITH (KAFKA_TOPIC = 'fares', FORMAT = 'JSON');
ASSERT STREAM fares (cents INT) WITH (FORMAT = 'JSON', WRAP_SINGLE_VALUE = true, TRUNCATE_FRACTIONS = false);
ASSERT STREAM fares (cents INT) WITH (WRAP_SINGLE_VALUE = false);
! FARES does not have WRAP_SINGLE_VALUE
ASSERT STREAM fares (cents INT) WITH (TRUNCATE_FRACTIONS = true);
! FARES does not have TRUNCATE_FRACTIONS

# a window's RETENTION becomes the retention of the result topic, or is refused
CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON');
CREATE TABLE kept AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 1 HOUR, RETENTION 1 DAY) GROUP BY k;
ASSERT TABLE kept (k INT PRIMARY KEY, n BIGINT) WITH (RETENTION_MS = 86400000);
CREATE TABLE t AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 1 DAY, RETENTION 1 HOUR) GROUP BY k;
! RETENTION must be at least
CREATE TABLE t WITH (RETENTION_MS = 5) AS
    SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 1 HOUR, RETENTION 1 DAY) GROUP BY k;
! RETENTION_MS differs
CREATE TABLE t AS
    SELECT k, n FROM (SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 1 HOUR, RETENTION 1 DAY) GROUP BY k) AS w;
! a subquery does not have

# DROP MATERIALIZED VIEW requires a view
CREATE STREAM s (v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
DROP MATERIALIZED VIEW s;
! S is not a materialized view; use DROP STREAM S
DROP MATERIALIZED VIEW IF EXISTS m;
DROP MATERIALIZED VIEW m;
! materialized view M does not exist

# invalid limit of a collection
CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SET 'ksql.functions.collect_list.limit' = 'many';
CREATE TABLE t AS SELECT k, COLLECT_LIST(v) AS items FROM s GROUP BY k;
! ksql.functions.collect_list.limit must be a number of values

# INSERT has no options
CREATE STREAM s (v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM t (v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
INSERT INTO t WITH (QUERY_ID = 'copy') SELECT v FROM s;
! INSERT does not support the option QUERY_ID; remove the WITH clause
INSERT INTO t WITH (VALUE_FORMAT = 'DELIMITED') (v) VALUES (1);
! INSERT does not support the option VALUE_FORMAT; remove the WITH clause
