-- The Nexmark queries q0 to q22 as materialized views. Each view has the name of its query.
--
-- The queries follow the formulation for Flink SQL. These differences apply throughout:
--
-- * `CREATE MATERIALIZED VIEW qN AS` takes the place of a sink table and `INSERT INTO`.
-- * A `WINDOW` clause takes the place of the `TUMBLE`, `HOP` and `SESSION` table functions. `WINDOWSTART` and
--   `WINDOWEND` are in milliseconds, so `FROM_UNIXTIME` converts them.
-- * `FORMAT_TIMESTAMP` takes the place of `DATE_FORMAT`.
--
-- Timestamps in JSON are milliseconds since the Unix epoch.

CREATE STREAM person (
  id BIGINT, name STRING, emailAddress STRING, creditCard STRING, city STRING, state STRING, dateTime TIMESTAMP,
  extra STRING
) WITH (KAFKA_TOPIC = 'person', VALUE_FORMAT = 'JSON', TIMESTAMP = 'dateTime');

CREATE STREAM auction (
  id BIGINT, itemName STRING, description STRING, initialBid BIGINT, reserve BIGINT, dateTime TIMESTAMP,
  expires TIMESTAMP, seller BIGINT, category BIGINT, extra STRING
) WITH (KAFKA_TOPIC = 'auction', VALUE_FORMAT = 'JSON', TIMESTAMP = 'dateTime');

CREATE STREAM bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, dateTime TIMESTAMP, extra STRING
) WITH (KAFKA_TOPIC = 'bid', VALUE_FORMAT = 'JSON', TIMESTAMP = 'dateTime');

-- Only q13 reads this table. It has one record for each key from 0 to 9999.
CREATE TABLE side_input (key BIGINT PRIMARY KEY, value STRING) WITH (KAFKA_TOPIC = 'side_input', FORMAT = 'JSON');

-- q0
CREATE MATERIALIZED VIEW q0 AS SELECT auction, bidder, price, dateTime, extra FROM bid;

-- q1
CREATE MATERIALIZED VIEW q1 AS SELECT auction, bidder, 0.908 * price AS price, dateTime, extra FROM bid;

-- q2
CREATE MATERIALIZED VIEW q2 AS SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0;

-- q3
CREATE MATERIALIZED VIEW q3 AS
SELECT P.name, P.city, P.state, A.id
FROM auction AS A INNER JOIN person AS P ON A.seller = P.id
WHERE A.category = 10 AND (P.state = 'OR' OR P.state = 'ID' OR P.state = 'CA');

-- q4
-- AVG yields a DOUBLE, whereas Flink truncates the average of integers.
CREATE MATERIALIZED VIEW q4 AS
SELECT Q.category, AVG(Q.final) AS final
FROM (
  SELECT MAX(B.price) AS final, A.category
  FROM auction A, bid B
  WHERE A.id = B.auction AND B.dateTime BETWEEN A.dateTime AND A.expires
  GROUP BY A.id, A.category
) Q
GROUP BY Q.category;

-- q5
CREATE MATERIALIZED VIEW q5 AS
SELECT AuctionBids.auction, AuctionBids.num
FROM (
  SELECT auction, COUNT(*) AS num, WINDOWSTART AS starttime, WINDOWEND AS endtime
  FROM bid WINDOW HOPPING (SIZE 10 SECONDS, ADVANCE BY 2 SECONDS)
  GROUP BY auction
) AS AuctionBids
JOIN (
  SELECT MAX(CountBids.num) AS maxn, CountBids.starttime, CountBids.endtime
  FROM (
    SELECT COUNT(*) AS num, WINDOWSTART AS starttime, WINDOWEND AS endtime
    FROM bid WINDOW HOPPING (SIZE 10 SECONDS, ADVANCE BY 2 SECONDS)
    GROUP BY auction
  ) AS CountBids
  GROUP BY CountBids.starttime, CountBids.endtime
) AS MaxBids
ON AuctionBids.starttime = MaxBids.starttime AND AuctionBids.endtime = MaxBids.endtime
  AND AuctionBids.num >= MaxBids.maxn;

-- q6
-- The second item of each ORDER BY breaks ties. AVG yields a DOUBLE, whereas Flink truncates the average of integers.
CREATE MATERIALIZED VIEW q6 AS
SELECT Q.seller,
  AVG(Q.price) OVER (
    PARTITION BY Q.seller ORDER BY Q.dateTime, Q.id ROWS BETWEEN 10 PRECEDING AND CURRENT ROW
  ) AS avg_price
FROM (
  SELECT A.id, A.seller, B.price, B.dateTime,
    ROW_NUMBER() OVER (PARTITION BY A.id, A.seller ORDER BY B.price DESC, B.dateTime) AS rownum
  FROM auction A, bid B
  WHERE A.id = B.auction AND B.dateTime BETWEEN A.dateTime AND A.expires
) Q
WHERE rownum <= 1;

-- q7
CREATE MATERIALIZED VIEW q7 AS
SELECT B.auction, B.price, B.bidder, B.dateTime, B.extra
FROM bid B
JOIN (
  SELECT MAX(price) AS maxprice, FROM_UNIXTIME(WINDOWEND) AS dateTime FROM bid WINDOW TUMBLING (SIZE 10 SECONDS)
) B1
ON B.price = B1.maxprice
WHERE B.dateTime BETWEEN B1.dateTime - INTERVAL '10' SECOND AND B1.dateTime;

-- q8
CREATE MATERIALIZED VIEW q8 AS
SELECT P.id, P.name, P.starttime
FROM (
  SELECT id, name, FROM_UNIXTIME(WINDOWSTART) AS starttime, FROM_UNIXTIME(WINDOWEND) AS endtime
  FROM person WINDOW TUMBLING (SIZE 10 SECONDS)
  GROUP BY id, name
) P
JOIN (
  SELECT seller, FROM_UNIXTIME(WINDOWSTART) AS starttime, FROM_UNIXTIME(WINDOWEND) AS endtime
  FROM auction WINDOW TUMBLING (SIZE 10 SECONDS)
  GROUP BY seller
) A
ON P.id = A.seller AND P.starttime = A.starttime AND P.endtime = A.endtime;

-- q9
-- Bids that tie on price and time may be ranked in either order.
CREATE MATERIALIZED VIEW q9 AS
SELECT id, itemName, description, initialBid, reserve, dateTime, expires, seller, category, extra,
  auction, bidder, price, bid_dateTime, bid_extra
FROM (
  SELECT A.*, B.auction, B.bidder, B.price, B.dateTime AS bid_dateTime, B.extra AS bid_extra,
    ROW_NUMBER() OVER (PARTITION BY A.id ORDER BY B.price DESC, B.dateTime ASC) AS rownum
  FROM auction A, bid B
  WHERE A.id = B.auction AND B.dateTime BETWEEN A.dateTime AND A.expires
)
WHERE rownum <= 1;

-- q10
-- The result is written to a topic, not to partitioned files.
CREATE MATERIALIZED VIEW q10 AS
SELECT auction, bidder, price, dateTime, extra,
  FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd') AS dt, FORMAT_TIMESTAMP(dateTime, 'HH:mm') AS hm
FROM bid;

-- q11
-- WINDOWEND is the time of a session's last bid, so the gap is added. Bids exactly 10 seconds apart share a session.
CREATE MATERIALIZED VIEW q11 AS
SELECT B.bidder, COUNT(*) AS bid_count,
  FROM_UNIXTIME(WINDOWSTART) AS starttime, FROM_UNIXTIME(WINDOWEND) + INTERVAL '10' SECOND AS endtime
FROM bid B WINDOW SESSION (10 SECONDS)
GROUP BY B.bidder;

-- q12
-- The windows use event time. The original uses processing time, for which there is no batch answer.
CREATE MATERIALIZED VIEW q12 AS
SELECT B.bidder, COUNT(*) AS bid_count, FROM_UNIXTIME(WINDOWSTART) AS starttime, FROM_UNIXTIME(WINDOWEND) AS endtime
FROM bid B WINDOW TUMBLING (SIZE 10 SECONDS)
GROUP BY B.bidder;

-- q13
-- The side input is a topic. A plain join takes the place of the lookup as of processing time, which gives the same
-- result because the side input does not change.
CREATE MATERIALIZED VIEW q13 AS
SELECT B.auction, B.bidder, B.price, B.dateTime, S.value
FROM bid B JOIN side_input AS S ON MOD(B.auction, 10000) = S.key;

-- q14
-- EXTRACT takes the place of HOUR(..), and LENGTH with REPLACE takes the place of the user-defined count_char.
CREATE MATERIALIZED VIEW q14 AS
SELECT auction, bidder, 0.908 * price AS price,
  CASE
    WHEN EXTRACT(HOUR FROM dateTime) >= 8 AND EXTRACT(HOUR FROM dateTime) <= 18 THEN 'dayTime'
    WHEN EXTRACT(HOUR FROM dateTime) <= 6 OR EXTRACT(HOUR FROM dateTime) >= 20 THEN 'nightTime'
    ELSE 'otherTime'
  END AS bidTimeType,
  dateTime, extra, LENGTH(extra) - LENGTH(REPLACE(extra, 'c', '')) AS c_counts
FROM bid
WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000;

-- q15
CREATE MATERIALIZED VIEW q15 AS
SELECT FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd') AS day,
  COUNT(*) AS total_bids,
  COUNT(*) FILTER (WHERE price < 10000) AS rank1_bids,
  COUNT(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bids,
  COUNT(*) FILTER (WHERE price >= 1000000) AS rank3_bids,
  COUNT(DISTINCT bidder) AS total_bidders,
  COUNT(DISTINCT bidder) FILTER (WHERE price < 10000) AS rank1_bidders,
  COUNT(DISTINCT bidder) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bidders,
  COUNT(DISTINCT bidder) FILTER (WHERE price >= 1000000) AS rank3_bidders,
  COUNT(DISTINCT auction) AS total_auctions,
  COUNT(DISTINCT auction) FILTER (WHERE price < 10000) AS rank1_auctions,
  COUNT(DISTINCT auction) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_auctions,
  COUNT(DISTINCT auction) FILTER (WHERE price >= 1000000) AS rank3_auctions
FROM bid
GROUP BY FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd');

-- q16
CREATE MATERIALIZED VIEW q16 AS
SELECT channel, FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd') AS day,
  MAX(FORMAT_TIMESTAMP(dateTime, 'HH:mm')) AS minute,
  COUNT(*) AS total_bids,
  COUNT(*) FILTER (WHERE price < 10000) AS rank1_bids,
  COUNT(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bids,
  COUNT(*) FILTER (WHERE price >= 1000000) AS rank3_bids,
  COUNT(DISTINCT bidder) AS total_bidders,
  COUNT(DISTINCT bidder) FILTER (WHERE price < 10000) AS rank1_bidders,
  COUNT(DISTINCT bidder) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bidders,
  COUNT(DISTINCT bidder) FILTER (WHERE price >= 1000000) AS rank3_bidders,
  COUNT(DISTINCT auction) AS total_auctions,
  COUNT(DISTINCT auction) FILTER (WHERE price < 10000) AS rank1_auctions,
  COUNT(DISTINCT auction) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_auctions,
  COUNT(DISTINCT auction) FILTER (WHERE price >= 1000000) AS rank3_auctions
FROM bid
GROUP BY channel, FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd');

-- q17
-- AVG yields a DOUBLE, whereas Flink truncates the average of integers.
CREATE MATERIALIZED VIEW q17 AS
SELECT auction, FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd') AS day,
  COUNT(*) AS total_bids,
  COUNT(*) FILTER (WHERE price < 10000) AS rank1_bids,
  COUNT(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS rank2_bids,
  COUNT(*) FILTER (WHERE price >= 1000000) AS rank3_bids,
  MIN(price) AS min_price, MAX(price) AS max_price, AVG(price) AS avg_price, SUM(price) AS sum_price
FROM bid
GROUP BY auction, FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd');

-- q18
-- Bids that tie on time may be ranked in either order.
CREATE MATERIALIZED VIEW q18 AS
SELECT auction, bidder, price, channel, url, dateTime, extra
FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY bidder, auction ORDER BY dateTime DESC) AS rank_number FROM bid)
WHERE rank_number <= 1;

-- q19
-- Bids that tie on price may be ranked in either order.
CREATE MATERIALIZED VIEW q19 AS
SELECT *
FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price DESC) AS rank_number FROM bid)
WHERE rank_number <= 10;

-- q20
-- The columns that both streams have are renamed here instead of in a sink table.
CREATE MATERIALIZED VIEW q20 AS
SELECT auction, bidder, price, channel, url, B.dateTime AS bid_dateTime, B.extra AS bid_extra,
  itemName, description, initialBid, reserve, A.dateTime AS auction_dateTime, expires, seller, category,
  A.extra AS auction_extra
FROM bid AS B INNER JOIN auction AS A ON B.auction = A.id
WHERE A.category = 10;

-- q21
-- REGEXP_EXTRACT takes the pattern as its first argument.
CREATE MATERIALIZED VIEW q21 AS
SELECT auction, bidder, price, channel,
  CASE
    WHEN LOWER(channel) = 'apple' THEN '0'
    WHEN LOWER(channel) = 'google' THEN '1'
    WHEN LOWER(channel) = 'facebook' THEN '2'
    WHEN LOWER(channel) = 'baidu' THEN '3'
    ELSE REGEXP_EXTRACT('(&|^)channel_id=([^&]*)', url, 2)
  END AS channel_id
FROM bid
WHERE REGEXP_EXTRACT('(&|^)channel_id=([^&]*)', url, 2) IS NOT NULL
  OR LOWER(channel) IN ('apple', 'google', 'facebook', 'baidu');

-- q22
-- SPLIT with a 1-based subscript takes the place of SPLIT_INDEX, which counts from 0.
CREATE MATERIALIZED VIEW q22 AS
SELECT auction, bidder, price, channel,
  SPLIT(url, '/')[4] AS dir1, SPLIT(url, '/')[5] AS dir2, SPLIT(url, '/')[6] AS dir3
FROM bid;
