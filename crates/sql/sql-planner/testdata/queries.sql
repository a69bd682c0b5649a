-- Test cases for tests/cases.rs, which describes the format.

# a projection and a condition
CREATE STREAM orders (id INT KEY, item STRING, price DOUBLE) WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON');
CREATE STREAM dear AS SELECT id, UCASE(item) AS item, price * 2 AS twice FROM orders WHERE price >= 10;
< orders 1 {"item": "tea", "price": 4.5}
< orders 2 {"item": "pot", "price": 20} @7
> DEAR 2 {"ITEM":"POT","TWICE":40.0} @7

# an unnamed expression gets a generated name
CREATE STREAM a (v INT) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE STREAM b AS SELECT v + 1, v / 2, v % 2 = 0 FROM a;
< a null {"v": 5}
> B null {"KSQL_COL_0":6,"KSQL_COL_1":2,"KSQL_COL_2":false}

# NULL satisfies no condition and propagates through calculations
CREATE STREAM a (v INT) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE STREAM b AS SELECT v + 1 AS w, v IS NULL AS n, COALESCE(v, 9) AS c FROM a WHERE v IS NULL OR v > 1;
CREATE STREAM c AS SELECT v FROM a WHERE NOT (v = 1);
< a null {}
< a null {"v": 2}
> B null {"W":null,"N":true,"C":9}
> B null {"W":3,"N":false,"C":2}
> C null {"V":null}
> C null {"V":2}

# a new key
CREATE STREAM a (k INT KEY, city STRING, n INT) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE STREAM b AS SELECT * FROM a PARTITION BY city;
CREATE STREAM c AS SELECT * FROM a PARTITION BY n * 2;
< a 1 {"city": "Ulm", "n": 4}
> B "Ulm" {"N":4,"K":1}
> C 8 {"CITY":"Ulm","N":4,"K":1}

# counts and sums per group
CREATE STREAM clicks (page STRING KEY, ms INT) WITH (KAFKA_TOPIC = 'clicks', VALUE_FORMAT = 'JSON');
CREATE TABLE pages AS SELECT page, COUNT(*) AS n, SUM(ms) AS ms, AVG(ms) AS mean, MAX(ms) AS most
    FROM clicks GROUP BY page;
< clicks "a" {"ms": 10}
< clicks "b" {"ms": 1}
< clicks "a" {"ms": 20}
> PAGES "a" {"N":1,"MS":10,"MEAN":10.0,"MOST":10}
> PAGES "b" {"N":1,"MS":1,"MEAN":1.0,"MOST":1}
> PAGES "a" {"N":2,"MS":30,"MEAN":15.0,"MOST":20}

# groups of several columns, with HAVING
CREATE STREAM s (a STRING, b INT) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON');
CREATE TABLE t AS SELECT a, b, COUNT(*) AS n FROM s GROUP BY a, b HAVING COUNT(*) > 1;
< s null {"a": "x", "b": 1}
< s null {"a": "x", "b": 2}
< s null {"a": "x", "b": 1}
< s null {"a": null, "b": 1}
> T {"A":"x","B":1} {"N":2}

# table aggregations retract old values
CREATE TABLE people (id INT PRIMARY KEY, city STRING) WITH (KAFKA_TOPIC = 'people', VALUE_FORMAT = 'JSON');
CREATE TABLE cities AS SELECT city, COUNT(*) AS n FROM people GROUP BY city;
< people 1 {"city": "Ulm"}
< people 2 {"city": "Ulm"}
< people 1 {"city": "Bonn"}
< people 2 null
> CITIES "Ulm" {"N":1}
> CITIES "Ulm" {"N":2}
> CITIES "Ulm" {"N":1}
> CITIES "Bonn" {"N":1}
> CITIES "Ulm" {"N":0}

# windowed aggregation
CREATE STREAM s (k STRING KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 10 SECONDS, GRACE PERIOD 0 SECONDS) GROUP BY k
    EMIT FINAL;
SELECT k, WINDOWSTART AS start, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY k EMIT CHANGES;
< s "a" {"v": 1} @1000
< s "a" {"v": 1} @2000
< s "a" {"v": 1} @12000
> T "a" {"N":2} @2000
? "a" 0 2
? "a" 10000 1

# a record without a value changes no window, and opens none
CREATE STREAM s (k STRING KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY k;
< s "a" {"v": 1} @1000
< s "a" null @2000
< s "b" null @3000
> T "a" {"N":1} @1000

# stream-table join
CREATE STREAM orders (id INT KEY, customer STRING) WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON');
CREATE TABLE customers (name STRING PRIMARY KEY, city STRING) WITH (KAFKA_TOPIC = 'customers', VALUE_FORMAT = 'JSON');
CREATE STREAM sent AS SELECT o.customer, o.id, c.city FROM orders o LEFT JOIN customers c ON o.customer = c.name;
< customers "ann" {"city": "Ulm"}
< orders 1 {"customer": "ann"}
< orders 2 {"customer": "bob"}
> SENT "ann" {"ID":1,"CITY":"Ulm"}
> SENT "bob" {"ID":2,"CITY":null}

# windowed stream-stream join on two columns
CREATE STREAM l (a INT, b INT, x INT) WITH (KAFKA_TOPIC = 'l', FORMAT = 'JSON');
CREATE STREAM r (a INT, b INT, y INT) WITH (KAFKA_TOPIC = 'r', FORMAT = 'JSON');
CREATE STREAM j AS SELECT l.a, l.b, x, y FROM l JOIN r WITHIN 1 SECOND ON l.a = r.a AND r.b = l.b;
< l null {"a": 1, "b": 2, "x": 3} @100
< r null {"a": 1, "b": 3, "y": 4} @200
< r null {"a": 1, "b": 2, "y": 5} @300
< r null {"a": 1, "b": 2, "y": 6} @5000
> J {"L_A":1,"L_B":2} {"X":3,"Y":5} @300

# stream self-join
CREATE STREAM s (k INT KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT a.v, b.v FROM s a JOIN s b WITHIN (0 SECONDS, 1 MINUTE) ON a.k = b.k WHERE a.v < b.v EMIT CHANGES;
< s 1 {"v": 1} @10
< s 1 {"v": 2} @20
? 1 2

# table-table and foreign-key joins
CREATE TABLE a (id INT PRIMARY KEY, v STRING) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE TABLE b (id INT PRIMARY KEY, w STRING, a_id INT) WITH (KAFKA_TOPIC = 'b', VALUE_FORMAT = 'JSON');
CREATE TABLE ab AS SELECT a.id, v, w FROM a JOIN b ON a.id = b.id;
CREATE TABLE ba AS SELECT b.id, w, v FROM b JOIN a ON b.a_id = a.id;
< a 1 {"v": "one"}
< b 7 {"w": "seven", "a_id": 1}
< b 1 {"w": "first", "a_id": 2}
> AB 1 {"V":"one","W":"first"}
> BA 7 {"W":"seven","V":"one"}

# expanding an array into rows
CREATE STREAM s (k INT KEY, tags ARRAY<STRING>) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE STREAM t AS SELECT k, EXPLODE(tags) AS tag FROM s;
< s 1 {"tags": ["a", "b"]}
< s 2 {"tags": []}
> T 1 {"TAG":"a"}
> T 1 {"TAG":"b"}

# arrays, maps, structs and lambdas
CREATE STREAM s (a ARRAY<INT>, m MAP<STRING, INT>, r STRUCT<x INT, y STRING>)
    WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT a[1], a[-1], m['k'], r->y, TRANSFORM(a, x => x * 2), REDUCE(a, 0, (sum, x) => sum + x), STRUCT(z := a) FROM s
    EMIT CHANGES;
< s null {"a": [1, 2], "m": {"k": 3}, "r": {"Y": "why"}}
? 1 2 3 "why" [2,4] 3 {"Z":[1,2]}

# decimals keep their digits
CREATE STREAM s (d DECIMAL(6, 2)) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT d, d + 1, d * 0.5, ROUND(d) FROM s EMIT CHANGES;
< s null {"d": 12.5}
? 12.50 13.50 6.250 13

# GROUP BY in query results
CREATE STREAM s (city STRING, n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT city, SUM(n) AS total FROM s GROUP BY city EMIT CHANGES;
< s null {"city": "Ulm", "n": 5}
< s null {"city": "Bonn", "n": 1}
< s null {"city": "Ulm", "n": 2}
? "Bonn" 1
? "Ulm" 7

# strings combined with other types
CREATE STREAM s (day DATE, at TIMESTAMP, n BIGINT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT n FROM s WHERE day = '1970-01-02' AND at < '1971' AND n IN ('7', 8) AND ROWTIME < '1970-01-01T00:00:01'
    EMIT CHANGES;
< s null {"day": 1, "at": 5, "n": 7}
< s null {"day": 2, "at": 5, "n": 7}
? 7

# DELIMITED values are quoted where necessary
CREATE STREAM s (k STRING KEY, a STRING, b INT) WITH (KAFKA_TOPIC = 's', FORMAT = 'DELIMITED');
CREATE STREAM t AS SELECT k, a, b + 1 AS b FROM s;
< s "x" "\"a,b\",1"
> T "x" "\"a,b\",2"

# nested query
CREATE STREAM s (city STRING, n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT city, total FROM (SELECT city, SUM(n) AS total FROM s GROUP BY city) t WHERE total > 2 EMIT CHANGES;
< s null {"city": "Ulm", "n": 2}
< s null {"city": "Ulm", "n": 2}
? "Ulm" 4

# union of two queries
CREATE STREAM a (v INT) WITH (KAFKA_TOPIC = 'a', VALUE_FORMAT = 'JSON');
CREATE STREAM b (w BIGINT) WITH (KAFKA_TOPIC = 'b', VALUE_FORMAT = 'JSON');
SELECT w FROM b UNION ALL SELECT v + 10 FROM a EMIT CHANGES;
< a null {"v": 2}
< a null {"v": -9}
< b null {"w": 5}
? 12
? 1
? 5

# distinct rows
CREATE STREAM s (city STRING, n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
SELECT DISTINCT city FROM s EMIT CHANGES;
< s null {"city": "Ulm", "n": 2}
< s null {"city": "Bonn", "n": 1}
< s null {"city": "Ulm", "n": 2}
? "Ulm"
? "Bonn"

# windowed source joined with a non-windowed source
CREATE STREAM s (k STRING KEY, v INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON');
CREATE TABLE t AS SELECT k, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY k;
CREATE STREAM w (k STRING KEY, n BIGINT)
    WITH (KAFKA_TOPIC = 'T', VALUE_FORMAT = 'JSON', WINDOW_TYPE = 'TUMBLING', WINDOW_SIZE = '10 SECONDS');
CREATE TABLE names (k STRING PRIMARY KEY, name STRING) WITH (KAFKA_TOPIC = 'names', VALUE_FORMAT = 'JSON');
CREATE STREAM j AS SELECT w.k, n, name, w.WINDOWSTART AS start FROM w JOIN names ON w.k = names.k;
< names "a" {"name": "ann"}
< s "a" {"v": 1} @12000
> J "a" {"N":1,"NAME":"ann","START":10000} @12000

# PARTITION BY computes the key of a record without a value only from its old key
CREATE STREAM cabs (cab INT KEY, zone STRING, km INT) WITH (KAFKA_TOPIC = 'cabs', FORMAT = 'JSON');
CREATE STREAM by_zone AS SELECT COALESCE(zone, 'depot') AS z, km FROM cabs PARTITION BY COALESCE(zone, 'depot');
CREATE STREAM by_both AS SELECT cab + 1 AS c, COALESCE(zone, 'depot') AS z, km FROM cabs
    PARTITION BY cab + 1, COALESCE(zone, 'depot');
< cabs 7 {"km":3}
< cabs 7 null
> BY_ZONE "depot" {"KM":3}
> BY_ZONE null null
> BY_BOTH {"C":8,"Z":"depot"} {"KM":3}
> BY_BOTH {"C":8,"Z":null} null

# joins on a JSON key of two columns
CREATE TABLE prices (shop INT PRIMARY KEY, item INT PRIMARY KEY, price INT) WITH (KAFKA_TOPIC = 'prices', FORMAT = 'JSON');
CREATE STREAM sales (id INT KEY, s INT, i INT) WITH (KAFKA_TOPIC = 'sales', FORMAT = 'JSON');
CREATE TABLE carts (id INT PRIMARY KEY, s INT, i INT) WITH (KAFKA_TOPIC = 'carts', FORMAT = 'JSON');
CREATE TABLE stock (s INT PRIMARY KEY, i INT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 'stock', FORMAT = 'JSON');
CREATE STREAM stream_table AS SELECT s, i, price FROM sales JOIN prices ON s = shop AND i = item;
CREATE TABLE foreign_key AS SELECT id, price FROM carts JOIN prices ON s = shop AND i = item;
CREATE TABLE table_table AS SELECT s, i, n, price FROM stock JOIN prices ON s = shop AND i = item;
CREATE STREAM temporal AS SELECT id, price FROM sales
    JOIN prices FOR SYSTEM_TIME AS OF sales.ROWTIME ON s = shop AND i = item;
< prices {"SHOP":1,"ITEM":2} {"price":50}
< sales 7 {"s":1,"i":2}
< carts 8 {"s":1,"i":2}
< stock {"S":1,"I":2} {"n":3}
> STREAM_TABLE {"S":1,"I":2} {"PRICE":50}
> FOREIGN_KEY 8 {"PRICE":50}
> TEMPORAL null {"ID":7,"PRICE":50}
> TABLE_TABLE {"S":1,"I":2} {"N":3,"PRICE":50}

# join of windowed tables whose key columns have different names
CREATE STREAM s (a INT, b INT, c INT, d INT) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON');
CREATE TABLE x AS SELECT a, b, COUNT(*) AS n FROM s WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY a, b;
CREATE TABLE y AS SELECT c, d, COUNT(*) AS m FROM s WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY c, d;
SELECT n, m FROM x JOIN y ON a = c AND b = d EMIT CHANGES;
< s null {"a":1,"b":2,"c":1,"d":2} @12000
? 1 1
