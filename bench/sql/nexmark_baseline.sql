-- The Nexmark queries that Thalweg could express before it had standard joins, FILTER and ROW_NUMBER, rewritten in
-- ksqlDB's dialect. Only the build that `--baseline` names runs them. See nexmark.sql for the queries themselves.
--
-- A join without a time bound becomes a join WITHIN 12 HOURS, which covers all generated events.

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

CREATE TABLE side_table (id BIGINT PRIMARY KEY, value STRING) WITH (KAFKA_TOPIC = 'side_input', FORMAT = 'JSON');

-- q0
CREATE STREAM q0 AS SELECT auction, bidder, price, dateTime, extra FROM bid;

-- q1
CREATE STREAM q1 AS SELECT auction, bidder, 0.908 * price AS price, dateTime, extra FROM bid;

-- q2
CREATE STREAM q2 AS SELECT auction, price FROM bid WHERE auction % 123 = 0;

-- q3
CREATE STREAM q3 AS
SELECT A.seller AS seller, P.name AS name, P.city AS city, P.state AS state, A.id AS id
FROM auction A JOIN person P WITHIN 12 HOURS ON A.seller = P.id
WHERE A.category = 10 AND (P.state = 'OR' OR P.state = 'ID' OR P.state = 'CA');

-- q4
-- No auction is open for a minute.
CREATE TABLE q4_final WITH (KEY_FORMAT = 'JSON') AS
SELECT A.id AS id, A.category AS category, MAX(B.price) AS price
FROM auction A JOIN bid B WITHIN 1 MINUTE ON A.id = B.auction
WHERE B.dateTime BETWEEN A.dateTime AND A.expires
GROUP BY A.id, A.category;
CREATE TABLE q4 AS SELECT category, AVG(price) AS final FROM q4_final GROUP BY category;

-- q8
CREATE TABLE q8 WITH (KEY_FORMAT = 'JSON') AS
SELECT P.id AS id, P.name AS name, MIN(UNIX_TIMESTAMP(P.dateTime) / 10000 * 10000) AS starttime
FROM person P JOIN auction A WITHIN 10 SECONDS ON P.id = A.seller
WHERE UNIX_TIMESTAMP(P.dateTime) / 10000 = UNIX_TIMESTAMP(A.dateTime) / 10000
GROUP BY P.id, P.name;

-- q10
CREATE STREAM q10 AS
SELECT auction, bidder, price, dateTime, extra,
  FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd') AS dt, FORMAT_TIMESTAMP(dateTime, 'HH:mm') AS hm
FROM bid;

-- q11
CREATE TABLE q11 AS
SELECT bidder, COUNT(*) AS bid_count, WINDOWSTART AS starttime, WINDOWEND + 10000 AS endtime
FROM bid WINDOW SESSION (10 SECONDS)
GROUP BY bidder;

-- q12
CREATE TABLE q12 AS
SELECT bidder, COUNT(*) AS bid_count, WINDOWSTART AS starttime, WINDOWEND AS endtime
FROM bid WINDOW TUMBLING (SIZE 10 SECONDS)
GROUP BY bidder;

-- q13
CREATE STREAM q13 WITH (KEY_FORMAT = 'JSON') AS
SELECT S.id AS id, B.auction AS auction, B.bidder AS bidder, B.price AS price, B.dateTime AS dateTime, S.value AS value
FROM bid B JOIN side_table S ON B.auction % 10000 = S.id;

-- q14
CREATE STREAM q14 AS
SELECT auction, bidder, 0.908 * price AS price,
  CASE
    WHEN UNIX_TIMESTAMP(dateTime) / 3600000 % 24 BETWEEN 8 AND 18 THEN 'dayTime'
    WHEN UNIX_TIMESTAMP(dateTime) / 3600000 % 24 NOT BETWEEN 7 AND 19 THEN 'nightTime'
    ELSE 'otherTime'
  END AS bidTimeType,
  dateTime, extra, LEN(extra) - LEN(REPLACE(extra, 'c', '')) AS c_counts
FROM bid
WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000;

-- q15
CREATE TABLE q15 AS
SELECT FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd') AS day,
  COUNT(*) AS total_bids,
  COUNT(CASE WHEN price < 10000 THEN 1 END) AS rank1_bids,
  COUNT(CASE WHEN price >= 10000 AND price < 1000000 THEN 1 END) AS rank2_bids,
  COUNT(CASE WHEN price >= 1000000 THEN 1 END) AS rank3_bids,
  COUNT_DISTINCT(bidder) AS total_bidders,
  COUNT_DISTINCT(CASE WHEN price < 10000 THEN bidder END) AS rank1_bidders,
  COUNT_DISTINCT(CASE WHEN price >= 10000 AND price < 1000000 THEN bidder END) AS rank2_bidders,
  COUNT_DISTINCT(CASE WHEN price >= 1000000 THEN bidder END) AS rank3_bidders,
  COUNT_DISTINCT(auction) AS total_auctions,
  COUNT_DISTINCT(CASE WHEN price < 10000 THEN auction END) AS rank1_auctions,
  COUNT_DISTINCT(CASE WHEN price >= 10000 AND price < 1000000 THEN auction END) AS rank2_auctions,
  COUNT_DISTINCT(CASE WHEN price >= 1000000 THEN auction END) AS rank3_auctions
FROM bid
GROUP BY FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd');

-- q16
CREATE TABLE q16 WITH (KEY_FORMAT = 'JSON') AS
SELECT channel, FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd') AS day, MAX(FORMAT_TIMESTAMP(dateTime, 'HH:mm')) AS minute,
  COUNT(*) AS total_bids,
  COUNT(CASE WHEN price < 10000 THEN 1 END) AS rank1_bids,
  COUNT(CASE WHEN price >= 10000 AND price < 1000000 THEN 1 END) AS rank2_bids,
  COUNT(CASE WHEN price >= 1000000 THEN 1 END) AS rank3_bids,
  COUNT_DISTINCT(bidder) AS total_bidders,
  COUNT_DISTINCT(CASE WHEN price < 10000 THEN bidder END) AS rank1_bidders,
  COUNT_DISTINCT(CASE WHEN price >= 10000 AND price < 1000000 THEN bidder END) AS rank2_bidders,
  COUNT_DISTINCT(CASE WHEN price >= 1000000 THEN bidder END) AS rank3_bidders,
  COUNT_DISTINCT(auction) AS total_auctions,
  COUNT_DISTINCT(CASE WHEN price < 10000 THEN auction END) AS rank1_auctions,
  COUNT_DISTINCT(CASE WHEN price >= 10000 AND price < 1000000 THEN auction END) AS rank2_auctions,
  COUNT_DISTINCT(CASE WHEN price >= 1000000 THEN auction END) AS rank3_auctions
FROM bid
GROUP BY channel, FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd');

-- q17
CREATE TABLE q17 WITH (KEY_FORMAT = 'JSON') AS
SELECT auction, FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd') AS day,
  COUNT(*) AS total_bids,
  COUNT(CASE WHEN price < 10000 THEN 1 END) AS rank1_bids,
  COUNT(CASE WHEN price >= 10000 AND price < 1000000 THEN 1 END) AS rank2_bids,
  COUNT(CASE WHEN price >= 1000000 THEN 1 END) AS rank3_bids,
  MIN(price) AS min_price, MAX(price) AS max_price, AVG(price) AS avg_price, SUM(price) AS sum_price
FROM bid
GROUP BY auction, FORMAT_TIMESTAMP(dateTime, 'yyyy-MM-dd');

-- q18
-- LATEST_BY_OFFSET would depend on the order in which the partitions are read, so each bid becomes a string that sorts
-- by time.
CREATE TABLE q18 WITH (KEY_FORMAT = 'JSON') AS
SELECT auction, bidder, MAX(dateTime) AS dateTime,
  CAST(SUBSTRING(MAX(CAST(UNIX_TIMESTAMP(dateTime) AS STRING) + CAST(price AS STRING)), 14) AS BIGINT) AS price,
  SUBSTRING(MAX(CAST(UNIX_TIMESTAMP(dateTime) AS STRING) + channel), 14) AS channel,
  SUBSTRING(MAX(CAST(UNIX_TIMESTAMP(dateTime) AS STRING) + url), 14) AS url,
  SUBSTRING(MAX(CAST(UNIX_TIMESTAMP(dateTime) AS STRING) + extra), 14) AS extra
FROM bid
GROUP BY auction, bidder;

-- q20
CREATE STREAM q20 AS
SELECT B.auction AS auction, bidder, price, channel, url, B.dateTime AS bid_dateTime, B.extra AS bid_extra,
  itemName, description, initialBid, reserve, A.dateTime AS auction_dateTime, expires, seller, category,
  A.extra AS auction_extra
FROM bid B JOIN auction A WITHIN 12 HOURS ON B.auction = A.id
WHERE A.category = 10;

-- q21
CREATE STREAM q21 AS
SELECT auction, bidder, price, channel,
  CASE
    WHEN LCASE(channel) = 'apple' THEN '0'
    WHEN LCASE(channel) = 'google' THEN '1'
    WHEN LCASE(channel) = 'facebook' THEN '2'
    WHEN LCASE(channel) = 'baidu' THEN '3'
    ELSE REGEXP_EXTRACT('(&|^)channel_id=([^&]*)', url, 2)
  END AS channel_id
FROM bid
WHERE REGEXP_EXTRACT('(&|^)channel_id=([^&]*)', url, 2) IS NOT NULL
  OR LCASE(channel) IN ('apple', 'google', 'facebook', 'baidu');

-- q22
CREATE STREAM q22 AS
SELECT auction, bidder, price, channel,
  SPLIT(url, '/')[4] AS dir1, SPLIT(url, '/')[5] AS dir2, SPLIT(url, '/')[6] AS dir3
FROM bid;
