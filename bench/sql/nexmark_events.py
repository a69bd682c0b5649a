"""Generates Nexmark events from a seed: of every 50, one is a person, three are auctions and 46 are bids.

No two events have the same time, and no two bids for an auction have the same price, so every ranking has one answer.
"""

import json
import random
from contextlib import ExitStack
from pathlib import Path
from typing import Any

TOPICS = ["person", "auction", "bid", "side_input"]
SIDE_INPUT_KEYS = 10_000
FIRST_ID = 1_000
# 2026-01-01 23:59:55 UTC, so that even a small run covers two days.
START_MS = 1_767_311_995_000
EVENT_INTERVAL_MS = 5
HOUR_MS = 3_600_000
# The newest person or auction whose ID is a multiple of this number is the hot one.
HOT_KEY_INTERVAL = 100
ACTIVE_PEOPLE, ACTIVE_AUCTIONS = 1_000, 100
STATES = ["AZ", "CA", "ID", "OR", "WA", "WY"]
CITIES = ["Phoenix", "Los Angeles", "Boise", "Portland", "Seattle", "Cheyenne"]
HOT_CHANNELS = ["Google", "Facebook", "Baidu", "Apple"]

Event = dict[str, Any]


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.people, self.auctions = 0, 0
        self.prices: set[tuple[int, int]] = set()

    def text(self, length: int) -> str:
        return self.random.randbytes(length // 2).hex()

    def price(self) -> int:
        return round(100 * 10 ** self.random.uniform(0, 6))

    def pick_id(self, count: int, active: int, hot_share: float) -> int:
        """Returns the hot ID, a recent one, or rarely one that will be created soon."""
        if self.random.random() < hot_share:
            return FIRST_ID + (count - 1) // HOT_KEY_INTERVAL * HOT_KEY_INTERVAL
        return FIRST_ID + self.random.randrange(max(count - active, 0), count + 10)

    def person(self, time_ms: int) -> Event:
        self.people += 1
        return {
            "id": FIRST_ID + self.people - 1,
            "name": f"{self.text(6)} {self.text(8)}",
            "emailAddress": f"{self.text(8)}@{self.text(6)}.example",
            "creditCard": " ".join(f"{self.random.randrange(10_000):04}" for _ in range(4)),
            "city": self.random.choice(CITIES),
            "state": self.random.choice(STATES),
            "dateTime": time_ms,
            "extra": self.text(120),
        }

    def auction(self, time_ms: int) -> Event:
        self.auctions += 1
        initial_bid = self.price()
        active_ms = ACTIVE_AUCTIONS * 50 // 3 * EVENT_INTERVAL_MS
        return {
            "id": FIRST_ID + self.auctions - 1,
            "itemName": self.text(20),
            "description": self.text(100),
            "initialBid": initial_bid,
            "reserve": initial_bid + self.price(),
            "dateTime": time_ms,
            "expires": time_ms + self.random.randint(1, 2 * active_ms),
            "seller": self.pick_id(self.people, ACTIVE_PEOPLE, 0.75),
            "category": self.random.randrange(10, 15),
            "extra": self.text(320),
        }

    def bid(self, time_ms: int) -> Event:
        auction, price = self.pick_id(self.auctions, ACTIVE_AUCTIONS, 0.5), self.price()
        while (auction, price) in self.prices:
            price += 1
        self.prices.add((auction, price))
        url = f"https://auctions.example/{self.text(4)}/{self.text(4)}/{self.text(4)}/item.htm?query=1"
        if self.random.random() < 0.5:
            channel = self.random.choice(HOT_CHANNELS)
        else:
            number = self.random.randrange(10_000)
            channel = f"channel-{number}"
            url += f"&channel_id={number}" if number % 10 else ""
        return {
            "auction": auction,
            "bidder": self.pick_id(self.people, ACTIVE_PEOPLE, 0.75),
            "price": price,
            "channel": channel,
            "url": url,
            "dateTime": time_ms,
            "extra": self.text(68),
        }


def write_events(directory: Path, count: int, seed: int) -> None:
    """Writes a file of JSON lines for each of TOPICS. Times are in milliseconds since the Unix epoch."""
    generator = Generator(seed)
    cycle = [("person", generator.person)] + [("auction", generator.auction)] * 3 + [("bid", generator.bid)] * 46
    encode = json.JSONEncoder(separators=(",", ":")).encode
    with ExitStack() as stack:
        files = {topic: stack.enter_context((directory / f"{topic}.json").open("w")) for topic in TOPICS}
        for index in range(count):
            # The clock jumps twice, to reach each of the three times of day that q14 distinguishes.
            skipped_hours = (0, 0, 7, 8)[4 * index // count]
            topic, create = cycle[index % len(cycle)]
            event = create(START_MS + index * EVENT_INTERVAL_MS + skipped_hours * HOUR_MS)
            files[topic].write(encode(event) + "\n")
        for key in range(SIDE_INPUT_KEYS):
            print(json.dumps({"key": key, "value": f"value-{key}"}), file=files["side_input"])
