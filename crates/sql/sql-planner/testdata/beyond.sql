-- Features that users request and ksqlDB rejects. Same format as queries.sql.

# stream self-join into a topic
CREATE STREAM clicks (who STRING KEY, page STRING) WITH (KAFKA_TOPIC = 'clicks', VALUE_FORMAT = 'JSON');
CREATE STREAM ways AS SELECT a.who, a.page AS first, b.page AS then_ FROM clicks a
    JOIN clicks b WITHIN (0 SECONDS, 1 MINUTE) ON a.who = b.who AND a.page <> b.page;
< clicks "ann" {"page": "home"} @10
< clicks "ann" {"page": "cart"} @20
< clicks "bob" {"page": "home"} @30
> WAYS "ann" {"FIRST":"home","THEN_":"cart"} @20

# table self-join
CREATE TABLE people (id INT PRIMARY KEY, name STRING, boss INT) WITH (KAFKA_TOPIC = 'people', VALUE_FORMAT = 'JSON');
CREATE TABLE bosses AS SELECT p.id, p.name AS name, b.name AS boss FROM people p JOIN people b ON p.boss = b.id;
SELECT p.name, b.name FROM people p LEFT JOIN people b ON p.boss = b.id EMIT CHANGES;
< people 1 {"name": "ann", "boss": null}
< people 2 {"name": "bob", "boss": 1}
> BOSSES 2 {"NAME":"bob","BOSS":"ann"}
? "ann" null
? "bob" "ann"

# table lookup by key with an additional condition
CREATE STREAM orders (id INT KEY, item STRING, n INT) WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON');
CREATE TABLE items (name STRING PRIMARY KEY, stock INT, sold BOOLEAN) WITH (KAFKA_TOPIC = 'items', VALUE_FORMAT = 'JSON');
CREATE STREAM sent AS SELECT o.item, o.id, stock FROM orders o JOIN items i ON o.item = i.name AND o.n <= i.stock AND sold;
CREATE STREAM seen AS SELECT o.item, o.id, stock FROM orders o LEFT JOIN items i ON i.stock >= o.n AND i.name = o.item;
< items "tea" {"stock": 5, "sold": true}
< items "pot" {"stock": 5, "sold": false}
< orders 1 {"item": "tea", "n": 5}
< orders 2 {"item": "tea", "n": 6}
< orders 3 {"item": "pot", "n": 1}
> SENT "tea" {"ID":1,"STOCK":5}
> SEEN "tea" {"ID":1,"STOCK":5}
> SEEN "tea" {"ID":2,"STOCK":null}
> SEEN "pot" {"ID":3,"STOCK":5}

# table-table join by key with an additional condition, including row updates
CREATE TABLE a (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE TABLE b (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 'b', VALUE_FORMAT = 'JSON');
CREATE TABLE same AS SELECT a.id, a.v AS v FROM a JOIN b ON a.id = b.id AND a.v = b.v;
SELECT a.id, b.v FROM a LEFT JOIN b ON a.id = b.id AND a.v < b.v EMIT CHANGES;
< a 1 {"v": 1}
< b 1 {"v": 1}
< b 1 {"v": 2}
< a 2 {"v": 5}
< b 2 {"v": 4}
> SAME 1 {"V":1}
> SAME 1 null
? 1 2
? 2 null

# windowed source joined with a non-windowed table
CREATE STREAM s (k STRING KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE per AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY k;
CREATE TABLE names (k STRING PRIMARY KEY, name STRING) WITH (KAFKA_TOPIC = 'names', VALUE_FORMAT = 'JSON');
CREATE TABLE named AS SELECT per.k, n, name FROM per JOIN names ON per.k = names.k;
SELECT name, per.WINDOWSTART AS start, n FROM per LEFT JOIN names ON per.k = names.k EMIT CHANGES;
< s "a" {"v": 1} @1000
< s "a" {"v": 1} @12000
< s "a" {"v": 1} @13000
< names "a" {"name": "ann"} @14000
? "ann" 0 1
? "ann" 10000 2

# the latest window of each key
CREATE STREAM s (k STRING KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE demand AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY k;
CREATE TABLE supply (k STRING PRIMARY KEY, free INT) WITH (KAFKA_TOPIC = 'supply', VALUE_FORMAT = 'JSON');
CREATE TABLE prices AS SELECT d.k, n, free FROM LATEST(demand) d LEFT JOIN supply s ON d.k = s.k;
SELECT k, n FROM LATEST(demand) EMIT CHANGES;
< s "a" {"v": 1} @1000
< s "a" {"v": 1} @12000
< s "a" {"v": 1} @13000
< s "a" {"v": 1} @2000
< s "b" {"v": 1} @3000
? "a" 2
? "b" 1
> PRICES "a" {"N":1,"FREE":null} @1000
> PRICES "a" {"N":1,"FREE":null} @12000
> PRICES "a" {"N":2,"FREE":null} @13000
> PRICES "a" {"N":2,"FREE":null} @13000
> PRICES "b" {"N":1,"FREE":null} @3000

# grouping a table's windows
CREATE STREAM s (k STRING KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY k;
CREATE TABLE totals AS SELECT k, SUM(n) AS n FROM t GROUP BY k;
< s "a" {"v": 1} @1000
< s "a" {"v": 1} @2000
< s "a" {"v": 1} @12000
> TOTALS "a" {"N":1} @1000
> TOTALS "a" {"N":2} @2000
> TOTALS "a" {"N":3} @12000

# derived table joined with a stream in a continuous query
CREATE STREAM orders (customer STRING KEY, price INT) WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON');
CREATE TABLE customers (name STRING PRIMARY KEY, city STRING) WITH (KAFKA_TOPIC = 'customers', VALUE_FORMAT = 'JSON');
CREATE STREAM ulm AS SELECT o.customer, price FROM orders o
    JOIN (SELECT name FROM customers WHERE city = 'Ulm') c ON o.customer = c.name;
< customers "ann" {"city": "Ulm"}
< customers "bob" {"city": "Bonn"}
< orders "ann" {"price": 1}
< orders "bob" {"price": 2}
< customers "ann" {"city": "Bonn"}
< orders "ann" {"price": 3}
> ULM "ann" {"PRICE":1}

# common table expressions
CREATE STREAM s (city STRING, n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
WITH totals AS (SELECT city, SUM(n) AS total FROM s GROUP BY city), large AS (SELECT * FROM totals WHERE total > 1)
    SELECT city, total FROM large EMIT CHANGES;
< s null {"city": "Ulm", "n": 2}
< s null {"city": "Ulm", "n": 2}
< s null {"city": "Rom", "n": 9}
? "Rom" 9
? "Ulm" 4

# two streams in one topic
CREATE STREAM a (k INT KEY, v INT) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE STREAM b (k INT KEY, v INT) WITH (KAFKA_TOPIC = 'b', VALUE_FORMAT = 'JSON');
CREATE STREAM both AS SELECT k, v FROM a UNION ALL SELECT k, -v AS v FROM b;
< a 1 {"v": 1}
< b 2 {"v": 2}
> BOTH null {"K":1,"V":1}
> BOTH null {"K":2,"V":-2}

# union of tables and a stream
CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
CREATE TABLE u (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 'u', VALUE_FORMAT = 'JSON');
CREATE STREAM s (v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT 't' AS of, v FROM t UNION ALL SELECT 'u', v FROM u UNION ALL SELECT 's', v FROM s EMIT CHANGES;
< t 1 {"v": 1}
< u 1 {"v": 2}
< s null {"v": 3}
< t 1 {"v": 5}
< s null {"v": 3}
? "s" 3
? "s" 3
? "t" 5
? "u" 2

# GROUP BY by position
CREATE TABLE people (id INT PRIMARY KEY, city STRING, age INT) WITH (KAFKA_TOPIC = 'people', VALUE_FORMAT = 'JSON');
SELECT UCASE(city), COUNT(*), SUM(age) AS age FROM people GROUP BY 1 HAVING MAX_AGE IS NULL EMIT CHANGES;
! unknown column MAX_AGE
SELECT UCASE(city), COUNT(*), SUM(age) AS age FROM people GROUP BY 1 EMIT CHANGES;
< people 1 {"city": "Ulm", "age": 20}
< people 2 {"city": "Rom", "age": 30}
< people 3 {"city": "Rom", "age": 5}
? "ROM" 2 35
? "ULM" 1 20

# rejected statements
CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE w AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY k;
SELECT s.v FROM s JOIN w ON s.k = w.k;
! use JOIN LATEST(W)
SELECT * FROM LATEST(t);
! LATEST requires a windowed table
SELECT s.v FROM s JOIN t ON s.v > t.v;
! such as ON a.x = b.y
SELECT s.v FROM s LEFT JOIN s b WITHIN 1 HOUR ON s.k = b.k AND s.v > b.v;
! move the others to WHERE
SELECT v FROM s WHERE v IN (SELECT k, v FROM s);
! returns 2 columns
SELECT v FROM s;
! add EMIT CHANGES
SELECT v FROM s ORDER BY v EMIT CHANGES;
! cannot be sorted

# sums of floats recover when an outlier is corrected
CREATE TABLE t (id INT PRIMARY KEY, g INT, x DOUBLE, y DOUBLE) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
SELECT g, SUM(x), SUM_LIST(ARRAY[x, y]), AVG(x / y), ROUND(STDDEV_SAMP(x), 6), ROUND(CORRELATION(x, y), 6)
    FROM t GROUP BY g EMIT CHANGES;
< t 1 {"g": 1, "x": 3.4e38, "y": 0}
< t 2 {"g": 1, "x": 20, "y": 1}
< t 1 {"g": 1, "x": 22, "y": 2}
? 1 42.0 45.0 15.5 1.414214 1.0

# sums of floats recover behind a value index
CREATE TABLE t (id INT PRIMARY KEY, g INT, x DOUBLE) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');
SELECT g, SUM(x), AVG(x), MAX(x) FROM t GROUP BY g EMIT CHANGES;
< t 1 {"g": 1, "x": 3.4e38}
< t 2 {"g": 1, "x": 20}
< t 1 null
? 1 20.0 20.0 20.0

# variance does not depend on an offset, also when sessions merge
CREATE STREAM s (g INT KEY, x DOUBLE) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE spread AS SELECT g, STDDEV_SAMP(x) AS v, ARRAY_LENGTH(COLLECT_LIST(x)) AS n FROM s
    WINDOW SESSION (10 SECONDS) GROUP BY g HAVING COUNT(*) = 3;
< s 1 {"x": 1798000000} @0
< s 1 {"x": 1798000002} @15000
< s 1 {"x": 1798000001} @8000
> SPREAD 1 {"V":1.0,"N":3} @15000

# a computed value that its column could not read is NULL
CREATE STREAM s (d DECIMAL(2, 1), n BIGINT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM o AS SELECT CEIL(d) AS up, CAST(CEIL(d) AS INT) AS whole, ARRAY[FROM_UNIXTIME(n)] AS times FROM s;
CREATE TABLE counts WITH (KEY_FORMAT = 'JSON') AS SELECT CEIL(d) AS up, COUNT(*) AS n FROM s GROUP BY CEIL(d);
< s null {"d": 9.9, "n": 9223372036854775807}
< s null {"d": 8.9, "n": 1}
> O null {"UP":null,"WHOLE":10,"TIMES":null}
> O null {"UP":9.0,"WHOLE":9,"TIMES":[1]}
> COUNTS 9.0 {"N":1}
