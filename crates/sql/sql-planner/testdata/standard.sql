-- The standard SQL features of continuous queries.

# aggregates without GROUP BY, with FILTER
CREATE STREAM s (v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t AS SELECT COUNT(*) AS n, COUNT(*) FILTER (WHERE v > 1) AS big,
  SUM(v) FILTER (WHERE v > 1) AS total FROM s;
< s null {"v":null}
< s null {"v":5}
> T "#" {"N":1,"BIG":0,"TOTAL":0}
> T "#" {"N":2,"BIG":1,"TOTAL":5}

# COUNT(DISTINCT) over a stream ignores NULL and counts each tumbling window separately
CREATE STREAM s (k STRING KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t AS SELECT k, COUNT(DISTINCT v) AS n FROM s GROUP BY k;
CREATE TABLE w AS SELECT k, COUNT(DISTINCT v) AS n FROM s WINDOW TUMBLING (SIZE 1 SECOND) GROUP BY k;
< s "a" {"v":1} @10
< s "a" {"v":1} @20
< s "a" {"v":null} @30
< s "a" {"v":1} @1000
< s "a" {"v":2} @1010
> T "a" {"N":1} @10
> T "a" {"N":1} @20
> T "a" {"N":1} @30
> T "a" {"N":1} @1000
> T "a" {"N":2} @1010
> W "a" {"N":1} @10
> W "a" {"N":1} @20
> W "a" {"N":1} @30
> W "a" {"N":1} @1000
> W "a" {"N":2} @1010

# MIN, MAX and COUNT(DISTINCT) over a table follow updates and deletions
CREATE TABLE t (k INT PRIMARY KEY, g STRING, v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
CREATE TABLE m AS SELECT g, MIN(v) AS lo, MAX(v) AS hi, COUNT(DISTINCT v) AS n FROM t GROUP BY g;
< t 1 {"g":"a","v":5}
< t 2 {"g":"a","v":9}
< t 2 {"g":"a","v":5}
< t 1 null
< t 2 {"g":null,"v":null}
> M "a" {"LO":5,"HI":5,"N":1}
> M "a" {"LO":5,"HI":9,"N":2}
> M "a" {"LO":5,"HI":5,"N":1}
> M "a" {"LO":5,"HI":5,"N":1}
> M "a" {"LO":null,"HI":null,"N":0}

# deduplication keeps the first row in the given order
CREATE STREAM s (k STRING, v INT, at INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t AS SELECT k, v
  FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY at DESC NULLS LAST) AS rn FROM s) WHERE rn = 1;
< s null {"k":"a","v":1,"at":5}
< s null {"k":"a","v":2,"at":4}
< s null {"k":"a","v":3,"at":null}
< s null {"k":"a","v":4,"at":6}
> T "a" {"V":1}
> T "a" {"V":4}

# top-N over a table refills a rank after a deletion
CREATE TABLE t (k INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
CREATE TABLE top AS SELECT rn, v FROM (SELECT v, ROW_NUMBER() OVER (ORDER BY v DESC) AS rn FROM t) WHERE rn <= 2;
< t 1 {"v":10}
< t 2 {"v":20}
< t 3 {"v":5}
< t 2 null
< t 3 null
> TOP 1 {"V":10}
> TOP 1 {"V":20}
> TOP 2 {"V":10}
> TOP 1 {"V":10}
> TOP 2 {"V":5}
> TOP 2 null

# top-N of each window
CREATE STREAM s (k STRING) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE top AS SELECT at, k, n FROM (
  SELECT k, WINDOWSTART AS at, COUNT(*) AS n,
    ROW_NUMBER() OVER (PARTITION BY WINDOWSTART ORDER BY COUNT(*) DESC, k) AS rn
  FROM s WINDOW TUMBLING (SIZE 1 SECOND) GROUP BY k) WHERE rn < 2;
< s null {"k":"a"} @1
< s null {"k":"b"} @2
< s null {"k":"b"} @3
< s null {"k":"a"} @1000
> TOP 0 {"K":"a","N":1} @1
> TOP 0 {"K":"b","N":2} @3
> TOP 1000 {"K":"a","N":1} @1000

# aggregates over a frame follow ksqlDB's rules for NULL
CREATE STREAM s (at INT, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE m AS SELECT at, AVG(v) OVER (ORDER BY at ROWS 1 PRECEDING) AS mean,
  COUNT(*) OVER (ORDER BY at ROWS 1 PRECEDING) AS n, COUNT(DISTINCT v) OVER (ORDER BY at ROWS 2 PRECEDING) AS d,
  COUNT(*) FILTER (WHERE NOT (v > 1)) OVER (ORDER BY at ROWS 2 PRECEDING) AS small FROM s;
SELECT at, mean, n, d, small FROM m EMIT CHANGES;
< s null {"at":4,"v":2}
< s null {"at":1,"v":null}
< s null {"at":3,"v":1}
< s null {"at":2,"v":1}
? 1 0.0 1 0 1
? 2 1.0 2 1 2
? 3 1.0 2 1 3
? 4 1.5 2 2 2

# events that tie in a frame keep their order of arrival
CREATE STREAM s (at INT, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT v, COLLECT_LIST(v) OVER (ORDER BY at ROWS 1 PRECEDING) AS items FROM s EMIT CHANGES;
< s null {"at":1,"v":9}
< s null {"at":1,"v":3}
< s null {"at":1,"v":5}
? 9 [9]
? 3 [9,3]
? 5 [3,5]

# unsupported window functions and frames
CREATE STREAM s (v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE m AS SELECT LAG(v) OVER (ORDER BY v) AS n FROM s;
! ROWS BETWEEN n PRECEDING AND CURRENT ROW
CREATE TABLE m AS SELECT SUM(v) OVER (ORDER BY v) AS n FROM s;
! ROWS BETWEEN n PRECEDING AND CURRENT ROW
CREATE TABLE m AS SELECT SUM(v) OVER (PARTITION BY v ROWS 1 PRECEDING) AS n FROM s;
! ROWS BETWEEN n PRECEDING AND CURRENT ROW
CREATE TABLE m AS SELECT SUM(v) OVER (ORDER BY v RANGE 1 PRECEDING) AS n FROM s;
! ROWS BETWEEN n PRECEDING AND CURRENT ROW
CREATE TABLE m AS SELECT SUM(v) OVER (ORDER BY v ROWS UNBOUNDED PRECEDING) AS n FROM s;
! ROWS BETWEEN n PRECEDING AND CURRENT ROW
CREATE TABLE m AS SELECT SUM(v) OVER (ORDER BY v ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING) AS n FROM s;
! ROWS BETWEEN n PRECEDING AND CURRENT ROW
CREATE TABLE m AS SELECT SUM(v) OVER (ORDER BY v ROWS 1 PRECEDING EXCLUDE CURRENT ROW) AS n FROM s;
! ROWS BETWEEN n PRECEDING AND CURRENT ROW
CREATE TABLE m AS SELECT SUM(v) OVER (ORDER BY v ROWS 251 PRECEDING) AS n FROM s;
! at most 250 PRECEDING
CREATE TABLE m AS SELECT LATEST_BY_OFFSET(v) OVER (ORDER BY v ROWS 1 PRECEDING) AS n FROM s;
! LATEST_BY_OFFSET does not support OVER
CREATE TABLE m AS SELECT v, SUM(v) OVER (ORDER BY v ROWS 1 PRECEDING) AS n FROM s GROUP BY v;
! allowed only in the select list of a query without grouping
CREATE TABLE m AS SELECT v FROM s WHERE SUM(v) OVER (ORDER BY v ROWS 1 PRECEDING) > 1;
! allowed only in the select list of a query without grouping
CREATE TABLE m AS SELECT TRANSFORM(ARRAY[1], v => SUM(v) OVER (ORDER BY v ROWS 1 PRECEDING)) AS n FROM s;
! not inside a lambda

# a temporal join uses the version at the time of each event, whatever the order of the records
CREATE STREAM s (n INT, id INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
CREATE STREAM i AS SELECT n, v FROM s JOIN t FOR SYSTEM_TIME AS OF s.ROWTIME AS r ON s.id = r.id;
CREATE STREAM l AS SELECT n, r.id, v FROM s LEFT JOIN t FOR SYSTEM_TIME AS OF ROWTIME r
  ON s.id = r.id AND v <> 2;
< t 1 {"v":1} @10
< t 1 {"v":null} @30
< t 1 {"v":2} @20
< s null {"n":1,"id":1} @9
< s null {"n":2,"id":1} @10
< s null {"n":3,"id":1} @29
< s null {"n":4,"id":1} @30
< t 1 null @40
< s null {"n":5,"id":1} @40
< s null {"n":6,"id":1} @19
< s null {"n":7,"id":null} @19
< s null {"n":8,"id":2} @19
> I null {"N":2,"V":1} @10
> I null {"N":3,"V":2} @29
> I null {"N":4,"V":null} @30
> I null {"N":6,"V":1} @19
> L null {"N":1,"ID":null,"V":null} @9
> L null {"N":2,"ID":1,"V":1} @10
> L null {"N":3,"ID":null,"V":null} @29
> L null {"N":4,"ID":null,"V":null} @30
> L null {"N":5,"ID":null,"V":null} @40
> L null {"N":6,"ID":1,"V":1} @19
> L null {"N":7,"ID":null,"V":null} @19
> L null {"N":8,"ID":null,"V":null} @19

# temporal joins use the TIMESTAMP columns of both sides, also through a subquery and an earlier join
CREATE STREAM s (id INT, at BIGINT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON', TIMESTAMP = 'at');
CREATE TABLE t (id INT PRIMARY KEY, v INT, since BIGINT)
  WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON', TIMESTAMP = 'since');
SELECT ts, a.v, b.v AS w FROM (SELECT id, at AS ts FROM s) q
  JOIN t FOR SYSTEM_TIME AS OF q.ts a ON q.id = a.id
  LEFT JOIN t FOR SYSTEM_TIME AS OF q.ts b ON a.v = b.id EMIT CHANGES;
< t 1 {"v":1,"since":100} @1
< t 1 {"v":2,"since":200} @2
< s null {"id":1,"at":150} @300
< s null {"id":1,"at":250} @301
? 150 1 1
? 250 2 null

# unsupported temporal joins
CREATE STREAM s (id INT, at BIGINT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
CREATE STREAM m AS SELECT v FROM s JOIN t FOR SYSTEM_TIME AS OF s.at ON s.id = t.id;
! requires the stream's event time
CREATE STREAM m AS SELECT v FROM s JOIN t FOR SYSTEM_TIME AS OF PROCTIME() ON s.id = t.id;
! requires the stream's event time
CREATE STREAM m AS SELECT at FROM t JOIN s FOR SYSTEM_TIME AS OF t.ROWTIME ON s.id = t.id;
! requires a stream on the left
CREATE STREAM m AS SELECT s.at FROM s JOIN s FOR SYSTEM_TIME AS OF s.ROWTIME r ON s.id = r.id;
! requires the name of a table
CREATE STREAM m AS WITH q AS (SELECT * FROM t)
  SELECT v FROM s JOIN q FOR SYSTEM_TIME AS OF s.ROWTIME ON s.id = q.id;
! requires the name of a table
CREATE STREAM m AS SELECT v FROM s JOIN t FOR SYSTEM_TIME AS OF s.ROWTIME ON s.id = t.v;
! must match on all of its key columns
CREATE STREAM m AS SELECT v FROM s FULL JOIN t FOR SYSTEM_TIME AS OF s.ROWTIME ON s.id = t.id;
! use JOIN or LEFT JOIN
CREATE STREAM m AS SELECT v FROM s JOIN t r FOR SYSTEM_TIME AS OF s.ROWTIME ON s.id = r.id;
! must directly follow the name of a joined table
CREATE STREAM m AS SELECT v FROM t FOR SYSTEM_TIME AS OF ROWTIME;
! must directly follow the name of a joined table

# a stream-stream join without a time bound
CREATE STREAM a (id INT, lo INT, hi INT) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE STREAM b (id INT, v INT) WITH (KAFKA_TOPIC = 'b', VALUE_FORMAT = 'JSON');
CREATE STREAM j AS SELECT a.id, v FROM a, b WHERE a.id = b.id AND v BETWEEN lo AND hi AND v <> 3;
< b null {"id":1,"v":2}
< b null {"id":1,"v":3}
< b null {"id":null,"v":2}
< a null {"id":null,"lo":0,"hi":5}
< a null {"id":1,"lo":0,"hi":5} @900000000
< b null {"id":1,"v":6} @900000001
< b null {"id":1,"v":2} @900000002
> J null {"ID":1,"V":2} @900000000
> J null {"ID":1,"V":2} @900000002

# intervals, DATE_TRUNC and EXTRACT
CREATE STREAM s (ts TIMESTAMP) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM t AS SELECT
  ts + INTERVAL '1 month' = TIMESTAMP '2024-02-29 10:20:30.5' AS a,
  DATE '2024-02-07' - INTERVAL '7' DAY = DATE_TRUNC('day', ts) AS b,
  DATE_TRUNC('week', ts) = DATE '2024-01-29' AS c,
  DATE_TRUNC('quarter', ts) = TIMESTAMPTZ '2024-01-01' AS d,
  EXTRACT(SECOND FROM ts)::TEXT AS e, EXTRACT(DOW FROM ts)::INT4 AS f, MOD(EXTRACT(HOUR FROM ts)::INT8, 4) AS g
  FROM s;
< s null {"ts":1706696430500}
> T null {"A":true,"B":true,"C":true,"D":true,"E":"30.500","F":3,"G":2}

# dotted fields and lowercase quoted names
CREATE STREAM s (p STRUCT<q STRUCT<r INT>, n INT>) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM m AS SELECT p.q.r, s.p.n AS n2, "p"."n" > 1 AS big FROM "s" WHERE p.q.r <= 5;
< s null {"p":{"q":{"r":1},"n":null}}
< s null {"p":{"q":{"r":null},"n":2}}
< s null {"p":{"q":{"r":2},"n":2}}
> M null {"R":1,"N2":null,"BIG":false}
> M null {"R":2,"N2":2,"BIG":true}

# unsupported forms
CREATE STREAM s (v INT, ts TIMESTAMP) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM m AS SELECT v, ROW_NUMBER() OVER (ORDER BY v) AS rn FROM s;
! WHERE rn <= 10
CREATE STREAM m AS SELECT COLLECT_LIST(v) FILTER (WHERE v > 1) AS items FROM s;
! COLLECT_LIST does not support FILTER
CREATE STREAM m AS SELECT ts + INTERVAL '1.5 days' AS later FROM s;
! unsupported interval
CREATE STREAM m AS SELECT DATE_TRUNC('fortnight', ts) AS start FROM s;
! does not support fortnight
CREATE STREAM m AS SELECT v FROM s WHERE ts > TIMESTAMP 'soon';
! 'soon' is not a valid TIMESTAMP
