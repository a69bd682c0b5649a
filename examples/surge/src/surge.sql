CREATE STREAM rides (lat DOUBLE, lon DOUBLE)
  WITH (KAFKA_TOPIC = 'ride-requests', VALUE_FORMAT = 'JSON');

CREATE TABLE drivers (driver STRING PRIMARY KEY, lat DOUBLE, lon DOUBLE, free BOOLEAN)
  WITH (KAFKA_TOPIC = 'driver-locations', VALUE_FORMAT = 'JSON');

-- Assign each ride request to a grid cell about one kilometer wide.
CREATE STREAM asked AS
  SELECT CAST(FLOOR(lat * 100) / 100 AS STRING) + ' ' + CAST(FLOOR(lon * 100) / 100 AS STRING) AS cell
  FROM rides;

CREATE TABLE demand AS
  SELECT cell, COUNT(*) AS requests
  FROM asked WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 10 SECONDS)
  GROUP BY cell;

CREATE TABLE supply AS
  SELECT CAST(FLOOR(lat * 100) / 100 AS STRING) + ' ' + CAST(FLOOR(lon * 100) / 100 AS STRING) AS cell, COUNT(*) AS drivers
  FROM drivers WHERE free
  GROUP BY CAST(FLOOR(lat * 100) / 100 AS STRING) + ' ' + CAST(FLOOR(lon * 100) / 100 AS STRING);

-- LATEST selects the most recent one-minute window of each cell.
CREATE TABLE prices WITH (KAFKA_TOPIC = 'prices') AS
  SELECT d.cell AS cell, requests AS `requests`, IFNULL(drivers, CAST(0 AS BIGINT)) AS `drivers`,
    ROUND(GREATEST(1.0, LEAST(5.0, CAST(requests AS DOUBLE) / GREATEST(IFNULL(drivers, CAST(1 AS BIGINT)), CAST(1 AS BIGINT)))), 1) AS `surge`
  FROM LATEST(demand) d LEFT JOIN supply s ON d.cell = s.cell;
