-- Values that do not fit their types. Same format as queries.sql.

# a sum of INT is a BIGINT, and combines with INT values
CREATE STREAM s (g INT KEY, n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE o AS SELECT g, SUM(n) AS total, IFNULL(SUM(n), 0) AS a, COALESCE(SUM(n), 0) AS b, GREATEST(SUM(n), 0) AS c,
    CASE WHEN SUM(n) > 0 THEN SUM(n) ELSE 0 END AS d FROM s GROUP BY g HAVING COUNT(*) = 2;
: O `G` INTEGER KEY, `TOTAL` BIGINT, `A` BIGINT, `B` BIGINT, `C` BIGINT, `D` BIGINT
< s 1 {"n": 2000000000}
< s 1 {"n": 2000000000}
> O 1 {"TOTAL":4000000000,"A":4000000000,"B":4000000000,"C":4000000000,"D":4000000000}

# a sum of a table may exceed its type between a retraction and an addition
CREATE TABLE t (id INT PRIMARY KEY, g INT, n BIGINT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
SELECT g, SUM(n) FROM t GROUP BY g EMIT CHANGES;
< t 1 {"g": 1, "n": -9000000000000000000}
< t 2 {"g": 1, "n": 9000000000000000000}
< t 3 {"g": 1, "n": 9000000000000000000}
< t 1 {"g": 1, "n": -9000000000000000001}
? 1 8999999999999999999

# an integer expression that overflows is NULL
CREATE STREAM s (n INT, b BIGINT, x DOUBLE) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT n * 2, n - 1, -n, ABS(n), n / -1, n % -1, b + b, CAST(b AS INT), CAST(x AS BIGINT), ROUND(x), n + b
    FROM s EMIT CHANGES;
< s null {"n": -2147483648, "b": 9000000000000000000, "x": 1e19}
? null null null null null 0 null null null null 8999999997852516352

# a fraction does not fit an integer column
CREATE STREAM s (k INT KEY, n INT, a ARRAY<BIGINT>) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON');
INSERT INTO s (k, n) VALUES (1, 9.99);
! cannot be converted to INTEGER
SELECT k, n FROM s EMIT CHANGES;
< s 1 {"n": 9.99}
< s 2 {"n": "9.99"}
< s 3 {"n": 1, "a": [0.5]}
< s 4.5 {"n": 1}
< s 5 {"n": 9.0}
? 5 9

# a declaration can ask for fractions to be truncated
CREATE STREAM s (n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON', TRUNCATE_FRACTIONS = true);
CREATE STREAM d (n INT) WITH (KAFKA_TOPIC = 'd', VALUE_FORMAT = 'DELIMITED', TRUNCATE_FRACTIONS = true);
SELECT n FROM s UNION ALL SELECT n FROM d EMIT CHANGES;
< s null {"n": 9.99}
< d null "8.99"
? 9
? 8

# DELIMITED reads ISO dates and numbers, and writes numbers that are not taken for dates
CREATE STREAM s (n INT, d DATE, t TIME, ts TIMESTAMP) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'DELIMITED');
CREATE STREAM o AS SELECT * FROM s;
< s null "1,2027-01-09,12:00:01,2027-01-09 00:00:01"
< s null "2,20270109,1000,20270109"
< s null "3,20827,1000,1970-01-01T05:37:50.109Z"
< s null "4,20827,1000,020270109"
< s null "5.5,20827,1000,0"
< s null "6,2027-02-30,1000,0"
> O null "1,20827,43201000,1799452801000"
> O null "2,20827,1000,1799452800000"
> O null "3,20827,1000,020270109"
> O null "4,20827,1000,020270109"
