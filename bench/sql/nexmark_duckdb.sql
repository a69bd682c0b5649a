-- The batch answers to the Nexmark queries, for DuckDB. Column names match those in nexmark.sql.

CREATE TABLE person AS SELECT * REPLACE (epoch_ms(dateTime) AS dateTime) FROM 'person.json';
CREATE TABLE auction AS
SELECT * REPLACE (epoch_ms(dateTime) AS dateTime, epoch_ms(expires) AS expires) FROM 'auction.json';
CREATE TABLE bid AS SELECT * REPLACE (epoch_ms(dateTime) AS dateTime) FROM 'bid.json';
CREATE TABLE side_input AS FROM 'side_input.json';

CREATE MACRO window_start(at_time, seconds) AS epoch_ms(epoch_ms(at_time) // (seconds * 1000) * seconds * 1000);

-- Each auction with the highest bid that arrived while it was open.
CREATE VIEW winning_bid AS
SELECT DISTINCT ON (a.id) a.*, b.auction, b.bidder, b.price, b.dateTime AS bid_dateTime, b.extra AS bid_extra
FROM auction a JOIN bid b ON b.auction = a.id AND b.dateTime >= a.dateTime AND b.dateTime <= a.expires
ORDER BY a.id, b.price DESC, b.dateTime;

CREATE VIEW classified_bid AS
SELECT *, strftime(dateTime, '%Y-%m-%d') AS "day",
  CASE WHEN price < 10000 THEN 1 WHEN price < 1000000 THEN 2 ELSE 3 END AS price_rank
FROM bid;

-- q0
SELECT auction, bidder, price, dateTime, extra FROM bid;

-- q1
SELECT auction, bidder, price * 0.908 AS price, dateTime, extra FROM bid;

-- q2
SELECT auction, price FROM bid WHERE auction % 123 = 0;

-- q3
SELECT name, city, state, a.id FROM auction a JOIN person p ON p.id = seller
WHERE category = 10 AND state IN ('OR', 'ID', 'CA');

-- q4
SELECT category, avg(price) AS final FROM winning_bid GROUP BY category;

-- q5
SELECT auction, count(*) AS num
FROM bid, range(5) AS hops(hop)
GROUP BY auction, window_start(dateTime, 2) - to_seconds(2 * hop)
QUALIFY num = max(num) OVER (PARTITION BY window_start(dateTime, 2) - to_seconds(2 * hop));

-- q6
SELECT seller, avg(price) OVER (PARTITION BY seller ORDER BY bid_dateTime, id ROWS 10 PRECEDING) AS avg_price
FROM winning_bid;

-- q7
-- As in the formulation for Flink, a bid at the very end of a window also matches that window's maximum.
SELECT auction, price, bidder, dateTime, extra
FROM bid JOIN (SELECT window_start(dateTime, 10) AS starttime, max(price) AS highest FROM bid GROUP BY ALL)
ON price = highest AND dateTime >= starttime AND dateTime <= starttime + INTERVAL 10 SECOND;

-- q8
SELECT id, name, window_start(dateTime, 10) AS starttime
FROM person p
WHERE EXISTS (FROM auction a WHERE seller = p.id AND window_start(a.dateTime, 10) = window_start(p.dateTime, 10));

-- q9
FROM winning_bid;

-- q10
SELECT auction, bidder, price, dateTime, extra, strftime(dateTime, '%Y-%m-%d') AS dt, strftime(dateTime, '%H:%M') AS hm
FROM bid;

-- q11
WITH gaps AS (
  SELECT bidder, dateTime, dateTime - lag(dateTime) OVER (PARTITION BY bidder ORDER BY dateTime) AS gap FROM bid
), sessions AS (
  SELECT *, count(*) FILTER (gap > INTERVAL 10 SECOND) OVER (PARTITION BY bidder ORDER BY dateTime) AS session FROM gaps
)
SELECT bidder, count(*) AS bid_count, min(dateTime) AS starttime, max(dateTime) + INTERVAL 10 SECOND AS endtime
FROM sessions
GROUP BY bidder, session;

-- q12
-- Event time takes the place of processing time.
SELECT bidder, count(*) AS bid_count, window_start(dateTime, 10) AS starttime,
  window_start(dateTime, 10) + INTERVAL 10 SECOND AS endtime
FROM bid
GROUP BY ALL;

-- q13
SELECT auction, bidder, price, dateTime, value FROM bid JOIN side_input ON key = auction % 10000;

-- q14
SELECT auction, bidder, price * 0.908 AS price,
  CASE WHEN hour(dateTime) IN (7, 19) THEN 'otherTime' WHEN hour(dateTime) BETWEEN 8 AND 18 THEN 'dayTime'
    ELSE 'nightTime' END AS bidTimeType,
  dateTime, extra, len(regexp_extract_all(extra, 'c')) AS c_counts
FROM bid
WHERE bid.price * 0.908 > 1000000 AND bid.price * 0.908 < 50000000;

-- q15
SELECT "day",
  count(*) AS total_bids,
  count(*) FILTER (price_rank = 1) AS rank1_bids,
  count(*) FILTER (price_rank = 2) AS rank2_bids,
  count(*) FILTER (price_rank = 3) AS rank3_bids,
  count(DISTINCT bidder) AS total_bidders,
  count(DISTINCT bidder) FILTER (price_rank = 1) AS rank1_bidders,
  count(DISTINCT bidder) FILTER (price_rank = 2) AS rank2_bidders,
  count(DISTINCT bidder) FILTER (price_rank = 3) AS rank3_bidders,
  count(DISTINCT auction) AS total_auctions,
  count(DISTINCT auction) FILTER (price_rank = 1) AS rank1_auctions,
  count(DISTINCT auction) FILTER (price_rank = 2) AS rank2_auctions,
  count(DISTINCT auction) FILTER (price_rank = 3) AS rank3_auctions
FROM classified_bid
GROUP BY ALL;

-- q16
SELECT channel, "day", strftime(max(dateTime), '%H:%M') AS "minute",
  count(*) AS total_bids,
  count(*) FILTER (price_rank = 1) AS rank1_bids,
  count(*) FILTER (price_rank = 2) AS rank2_bids,
  count(*) FILTER (price_rank = 3) AS rank3_bids,
  count(DISTINCT bidder) AS total_bidders,
  count(DISTINCT bidder) FILTER (price_rank = 1) AS rank1_bidders,
  count(DISTINCT bidder) FILTER (price_rank = 2) AS rank2_bidders,
  count(DISTINCT bidder) FILTER (price_rank = 3) AS rank3_bidders,
  count(DISTINCT auction) AS total_auctions,
  count(DISTINCT auction) FILTER (price_rank = 1) AS rank1_auctions,
  count(DISTINCT auction) FILTER (price_rank = 2) AS rank2_auctions,
  count(DISTINCT auction) FILTER (price_rank = 3) AS rank3_auctions
FROM classified_bid
GROUP BY channel, "day";

-- q17
SELECT auction, "day",
  count(*) AS total_bids,
  count(*) FILTER (price_rank = 1) AS rank1_bids,
  count(*) FILTER (price_rank = 2) AS rank2_bids,
  count(*) FILTER (price_rank = 3) AS rank3_bids,
  min(price) AS min_price, max(price) AS max_price, avg(price) AS avg_price, sum(price) AS sum_price
FROM classified_bid
GROUP BY ALL;

-- q18
SELECT DISTINCT ON (bidder, auction) * FROM bid ORDER BY bidder, auction, dateTime DESC;

-- q19
SELECT *, rank() OVER (PARTITION BY auction ORDER BY price DESC) AS rank_number FROM bid QUALIFY rank_number <= 10;

-- q20
SELECT b.* RENAME (dateTime AS bid_dateTime, extra AS bid_extra),
  a.* EXCLUDE (id) RENAME (dateTime AS auction_dateTime, extra AS auction_extra)
FROM bid b JOIN auction a ON a.id = b.auction
WHERE category = 10;

-- q21
SELECT auction, bidder, price, channel, coalesce(
    (list_position(['apple', 'google', 'facebook', 'baidu'], lower(channel)) - 1)::VARCHAR,
    regexp_extract_all(url, '(&|^)channel_id=([^&]*)', 2)[1]
  ) AS channel_id
FROM bid
WHERE channel_id IS NOT NULL;

-- q22
SELECT auction, bidder, price, channel,
  split_part(url, '/', 4) AS dir1, split_part(url, '/', 5) AS dir2, split_part(url, '/', 6) AS dir3
FROM bid;
