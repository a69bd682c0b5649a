-- Subqueries, UNION and DISTINCT in continuous queries. Same format as queries.sql.

# events look up a table's current keys and keep their own key
CREATE STREAM orders (id INT KEY, customer STRING) WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON');
CREATE TABLE customers (name STRING PRIMARY KEY, city STRING) WITH (KAFKA_TOPIC = 'customers', VALUE_FORMAT = 'JSON');
CREATE STREAM near AS SELECT * FROM orders WHERE customer IN (SELECT name FROM customers WHERE city = 'Ulm');
CREATE STREAM far AS SELECT * FROM orders WHERE customer NOT IN (SELECT name FROM customers WHERE city = 'Ulm');
< customers "ann" {"city": "Ulm"}
< orders 1 {"customer": "ann"}
< orders 2 {"customer": "bob"}
< orders 3 {"customer": null}
< orders null {"customer": "ann"}
< customers "ann" {"city": "Bonn"}
< orders 4 {"customer": "ann"}
> NEAR 1 {"CUSTOMER":"ann"}
> NEAR null {"CUSTOMER":"ann"}
> FAR 2 {"CUSTOMER":"bob"}
> FAR 3 {"CUSTOMER":null}
> FAR 4 {"CUSTOMER":"ann"}

# a value stays in the list as long as any row has it
CREATE STREAM rides (id INT KEY, zone INT) WITH (KAFKA_TOPIC = 'rides', VALUE_FORMAT = 'JSON');
CREATE TABLE cars (id INT PRIMARY KEY, zone BIGINT) WITH (KAFKA_TOPIC = 'cars', VALUE_FORMAT = 'JSON');
CREATE STREAM served (id INT KEY, ok BOOLEAN) WITH (KAFKA_TOPIC = 'served', VALUE_FORMAT = 'JSON');
INSERT INTO served SELECT id, zone IN (SELECT zone FROM cars) AS ok FROM rides;
< cars 1 {"zone": 7}
< cars 2 {"zone": 7}
< cars 1 {"zone": 8}
< rides 1 {"zone": 7}
< cars 2 null
< rides 2 {"zone": 7}
< rides 3 {"zone": 8}
> served 1 {"OK":true}
> served 2 {"OK":false}
> served 3 {"OK":true}

# table rows are added and removed as the list changes; as with any WHERE, a row that fails it is deleted
CREATE TABLE people (id INT PRIMARY KEY, city STRING) WITH (KAFKA_TOPIC = 'people', VALUE_FORMAT = 'JSON');
CREATE TABLE storms (id INT PRIMARY KEY, city STRING) WITH (KAFKA_TOPIC = 'storms', VALUE_FORMAT = 'JSON');
CREATE TABLE warned AS SELECT id, city FROM people WHERE city IN (SELECT city FROM storms);
< people 1 {"city": "Ulm"}
< people 2 {"city": "Bonn"}
< storms 9 {"city": "Ulm"}
< storms 9 {"city": "Bonn"}
< people 2 null
> WARNED 1 null
> WARNED 2 null
> WARNED 1 {"CITY":"Ulm"}
> WARNED 1 null
> WARNED 2 {"CITY":"Bonn"}
> WARNED 2 null

# a stream's values as the list, two subqueries, and grouping of the remaining rows
CREATE STREAM logins (who STRING KEY, ip STRING) WITH (KAFKA_TOPIC = 'logins', VALUE_FORMAT = 'JSON');
CREATE STREAM alarms (ip STRING, who STRING) WITH (KAFKA_TOPIC = 'alarms', VALUE_FORMAT = 'JSON');
CREATE TABLE risky AS SELECT who, COUNT(*) AS n FROM logins
    WHERE ip IN (SELECT ip FROM alarms) OR who IN (SELECT who FROM alarms) GROUP BY who;
< logins "ann" {"ip": "a"}
< alarms null {"ip": "a", "who": "bob"}
< logins "ann" {"ip": "a"}
< logins "ann" {"ip": "b"}
< logins "bob" {"ip": "b"}
< logins "ann" {"ip": "a"}
> RISKY "ann" {"N":1}
> RISKY "bob" {"N":1}
> RISKY "ann" {"N":2}

# an aggregate, and a row of a table, as a value
CREATE STREAM orders (id INT KEY, price INT) WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON');
CREATE TABLE rates (currency STRING PRIMARY KEY, rate INT) WITH (KAFKA_TOPIC = 'rates', VALUE_FORMAT = 'JSON');
CREATE STREAM priced AS SELECT id, price * (SELECT rate FROM rates WHERE currency = 'EUR') AS euros,
    (SELECT COUNT(*) FROM rates) FROM orders;
< orders 1 {"price": 10}
< rates "EUR" {"rate": 2}
< rates "GBP" {"rate": 3}
< orders 2 {"price": 10}
> PRICED 1 {"EUROS":null,"KSQL_COL_0":0}
> PRICED 2 {"EUROS":20,"KSQL_COL_0":2}

# rows of a table are compared again when the value changes
CREATE TABLE scores (who STRING PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 'scores', VALUE_FORMAT = 'JSON');
CREATE STREAM records (n INT) WITH (KAFKA_TOPIC = 'records', VALUE_FORMAT = 'JSON');
CREATE TABLE best AS SELECT * FROM scores WHERE n >= (SELECT MAX(n) FROM records);
< scores "ann" {"n": 5}
< records null {"n": 4}
< records null {"n": 6}
> BEST "ann" null
> BEST "ann" {"N":5}
> BEST "ann" null

# a subquery in a push query
CREATE STREAM s (v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM t (v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
SELECT * FROM s WHERE v IN (SELECT v FROM t) EMIT CHANGES;
< s null {"v": 1}
< t null {"v": 1}
< s null {"v": 2}
< s null {"v": 1}
? 1

# UNION of streams writes each event the first time, and PARTITION BY gives all of them a key
CREATE STREAM a (k INT, v STRING) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE STREAM b (k INT, v STRING) WITH (KAFKA_TOPIC = 'b', VALUE_FORMAT = 'JSON');
CREATE STREAM once AS SELECT k, v FROM a UNION SELECT k, v FROM b;
CREATE STREAM every (k INT KEY, v STRING) WITH (KAFKA_TOPIC = 'every', VALUE_FORMAT = 'JSON');
INSERT INTO every SELECT k, v FROM a UNION ALL SELECT k, v FROM b PARTITION BY k;
SELECT k FROM a UNION SELECT k FROM b EMIT CHANGES;
< a null {"k": 1, "v": null}
< b null {"k": 1, "v": null}
< b null {"k": 2, "v": "x"}
> ONCE null {"K":1,"V":null}
> ONCE null {"K":2,"V":"x"}
> every 1 {"V":null}
> every 1 {"V":null}
> every 2 {"V":"x"}
? 1
? 2

# numbers widen to the columns of INSERT INTO
CREATE STREAM s (n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM wide (n DOUBLE) WITH (KAFKA_TOPIC = 'wide', VALUE_FORMAT = 'JSON');
INSERT INTO wide SELECT n FROM s;
INSERT INTO s SELECT n FROM wide;
! the query produces N DOUBLE
< s null {"n": 1}
> wide null {"N":1.0}

# DISTINCT drops repeated events
CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM once AS SELECT DISTINCT k, v FROM s PARTITION BY k;
< s 1 {"v": 1}
< s 1 {"v": 1}
< s 1 {"v": 2}
> ONCE 1 {"V":1}
> ONCE 1 {"V":2}

# unions of tables are tables with a key of their own
CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
CREATE TABLE u (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 'u', VALUE_FORMAT = 'JSON');
CREATE TABLE every AS SELECT id, v FROM t UNION ALL SELECT id, v FROM u;
: EVERY `ROWKEY` STRING KEY, `ID` INTEGER, `V` INTEGER
CREATE TABLE once AS SELECT v FROM t UNION SELECT v FROM u;
< t 1 {"v": 5}
< u 1 {"v": 5}
< t 1 null
< u 1 {"v": 6}
> EVERY "1:1" {"ID":1,"V":5}
> EVERY "2:1" {"ID":1,"V":5}
> EVERY "1:1" null
> EVERY "2:1" {"ID":1,"V":6}
> ONCE "[5]" {"V":5}
> ONCE "[5]" {"V":5}
> ONCE "[5]" {"V":5}
> ONCE "[5]" null
> ONCE "[6]" {"V":6}

# DISTINCT lost the rows with a NULL
CREATE STREAM s (k STRING KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT DISTINCT k, v FROM s EMIT CHANGES;
< s "a" {"v": null}
< s "a" {"v": null}
< s "b" {"v": 1}
? "a" null
? "b" 1

# features that continuous queries reject
CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT v FROM s WHERE v > (SELECT v FROM t) EMIT CHANGES;
! may return several rows
SELECT v FROM s WHERE v IN (SELECT id, v FROM t) EMIT CHANGES;
! returns 2 columns
SELECT k, COUNT(*) FROM s GROUP BY k HAVING COUNT(*) > (SELECT COUNT(*) FROM t) EMIT CHANGES;
! select it as a column in FROM (SELECT ..)
CREATE TABLE n AS SELECT v, COUNT(*) AS n FROM (SELECT v FROM t UNION ALL SELECT v FROM s) GROUP BY v;
! the queries in a UNION must be all streams or all tables
CREATE STREAM o AS SELECT v FROM (SELECT v FROM s);
! add it to the select lists of both the subquery and this query
