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
