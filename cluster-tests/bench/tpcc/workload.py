"""Generates the rows and the calls, which are the same for both systems. Money is in cents."""

import base64
import csv
import json
import random
import re
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Row = dict[str, Any]

SCHEMA = Path(__file__).resolve().with_name("postgres.sql")
# The records of KVdb have the columns of PostgreSQL's tables.
COLUMNS: dict[str, list[str]] = {
    table: [column.split()[0] for column in columns.split(",")]
    for table, columns in re.findall(r"create table (\w+) \(([^)]*)\)", SCHEMA.read_text())
}
DISTRICTS = 10
MIX = {"new_order": 45, "payment": 43, "order_status": 4, "delivery": 4, "stock_level": 4}
UNKNOWN_ITEM = 999_999
SYLLABLES = ("BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING")
# TPC-C wants these 65 to 119 apart, but not 96 or 112, so that calls do not favour the names that most customers have.
NAME_SHIFT_OF_ROWS, NAME_SHIFT_OF_CALLS = 40, 113
LOADED_AT = 1_700_000_000_000
to_json = json.JSONEncoder(separators=(",", ":")).encode


@dataclass(frozen=True)
class Size:
    items: int
    # A district starts with this many customers, and with one order from each.
    customers: int
    # The small size drops this many bits from NURand's masks, so that its skew stays about the same.
    dropped_bits: int
    warehouses: int = 2

    @property
    def names(self) -> int:
        return self.customers // 3

    @property
    def delivered(self) -> int:
        return self.customers * 7 // 10


FULL, SMALL = Size(100_000, 3000, 0), Size(10_000, 300, 3)


class Dice:
    """Draws values with the distributions of TPC-C."""

    def __init__(self, size: Size, seed: str) -> None:
        self.size, self.source = size, random.Random(seed)

    def between(self, low: int, high: int) -> int:
        """Includes both bounds, as `randint` does at several times the cost."""
        return low + int(self.source.random() * (high - low + 1))

    def chance(self, percent: int) -> bool:
        return self.source.random() * 100 < percent

    def nurand(self, mask: int, low: int, high: int, shift: int) -> int:
        skewed = self.between(0, mask >> self.size.dropped_bits) | self.between(low, high)
        return (skewed + shift) % (high - low + 1) + low

    def text(self, shortest: int, longest: int) -> str:
        length = self.between(shortest, longest)
        return base64.b64encode(self.source.randbytes(length), b"xy")[:length].decode()

    def product_data(self) -> str:
        text = self.text(26, 50)
        at = self.between(0, len(text) - 8)
        return f"{text[:at]}ORIGINAL{text[at + 8 :]}" if self.chance(10) else text

    def address(self) -> list[str]:
        return [*(self.text(10, 20) for _ in range(3)), self.text(2, 2), f"{self.between(0, 9999):04}11111"]

    def customer_id(self) -> int:
        return self.nurand(1023, 1, self.size.customers, 611)

    def customer(self) -> Row:
        if self.chance(60):
            return {"c_id": None, "c_last": last_name(self.nurand(255, 0, self.size.names - 1, NAME_SHIFT_OF_CALLS))}
        return {"c_id": self.customer_id(), "c_last": None}

    def other_warehouse(self, home: int) -> int:
        return (home + self.between(0, self.size.warehouses - 2)) % self.size.warehouses + 1


def last_name(number: int) -> str:
    return "".join(SYLLABLES[int(digit)] for digit in f"{number:03}")


def population(size: Size) -> Iterator[tuple[str, list[int], list[Any]]]:
    """Yields each row's table, the columns of its key, and its other columns."""
    dice, paid = Dice(size, "population"), size.customers * 1000
    between, text = dice.between, dice.text
    for i in range(1, size.items + 1):
        yield "item", [i], [between(1, 10_000), text(14, 24), between(100, 10_000), dice.product_data()]
    for w in range(1, size.warehouses + 1):
        yield "warehouse", [w], [text(6, 10), *dice.address(), between(0, 2000) / 1e4, paid * DISTRICTS]
        for i in range(1, size.items + 1):
            infos = [text(24, 24) for _ in range(DISTRICTS)]
            yield "stock", [w, i], [between(10, 100), *infos, 0, 0, 0, dice.product_data()]
        for d in range(1, DISTRICTS + 1):
            yield "district", [w, d], [text(6, 10), *dice.address(), between(0, 2000) / 1e4, paid, size.customers + 1]
            yield from district_rows(dice, w, d)


def district_rows(dice: Dice, w: int, d: int) -> Iterator[tuple[str, list[int], list[Any]]]:
    size, between, text = dice.size, dice.between, dice.text
    customers = range(1, size.customers + 1)
    for c in customers:
        name = c - 1 if c <= size.names else dice.nurand(255, 0, size.names - 1, NAME_SHIFT_OF_ROWS)
        person = [text(8, 16), "OE", last_name(name), *dice.address(), f"{dice.source.randrange(10**16):016}"]
        terms = ["BC" if dice.chance(10) else "GC", 5_000_000, between(0, 5000) / 1e4]
        yield "customer", [w, d, c], [*person, LOADED_AT, *terms, -1000, 1000, 1, 0, text(300, 500)]
        yield "history", [w, d, c], [w, d, LOADED_AT, 1000, text(12, 24)]
    for o, c in enumerate(dice.source.sample(customers, size.customers), 1):
        is_open, lines = o > size.delivered, between(5, 15)
        yield "orders", [w, d, o], [c, LOADED_AT, None if is_open else between(1, 10), lines, 1]
        for number in range(1, lines + 1):
            date, amount = (None, between(1, 999_999)) if is_open else (LOADED_AT, 0)
            yield "order_line", [w, d, o, number], [between(1, size.items), w, date, 5, amount, text(24, 24)]
        if is_open:
            yield "new_order", [w, d, o], []


def write_population(folder: Path, size: Size) -> None:
    """Writes each table as TABLE.jsonl for `kvdb load`, and as TABLE.csv for COPY."""
    folder.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        records = {table: stack.enter_context((folder / f"{table}.jsonl").open("w")) for table in COLUMNS}
        tables = {table: csv.writer(stack.enter_context((folder / f"{table}.csv").open("w"))) for table in COLUMNS}
        for table, ids, others in population(size):
            # The key is that of `kvdb.key`. In the history, it ends with the customer's count of payments.
            key = table + "".join(f":{part:019}" for part in ([*ids, 1] if table == "history" else ids))
            record = dict(zip(COLUMNS[table], ids + others, strict=True))
            records[table].write(to_json({"key": key, "value": record}) + "\n")
            tables[table].writerow(record.values())


def order_lines(dice: Dice, home: int) -> list[Row]:
    """Sorts the lines, so that PostgreSQL locks the stock in one order and cannot deadlock."""
    wanted = sorted(
        (dice.nurand(8191, 1, dice.size.items, 4273), dice.other_warehouse(home) if dice.chance(1) else home)
        for _ in range(dice.between(5, 15))
    )
    if dice.chance(1):
        wanted[-1] = (UNKNOWN_ITEM, home)
    return [{"i_id": item, "supply_w_id": supplier, "quantity": dice.between(1, 10)} for item, supplier in wanted]


def calls(size: Size, seed: int, client: int) -> Iterator[tuple[str, Row]]:
    """Yields a client's transactions, with their arguments in the order of the SQL functions."""
    dice, w = Dice(size, f"{seed} {client}"), client % size.warehouses + 1
    deck = [name for name, share in MIX.items() for _ in range(share)]
    while True:
        dice.source.shuffle(deck)
        for name in deck:
            d = dice.between(1, DISTRICTS)
            if name == "new_order":
                yield name, {"w_id": w, "d_id": d, "c_id": dice.customer_id(), "lines": order_lines(dice, w)}
            elif name == "payment":
                c_w, c_d = (dice.other_warehouse(w), dice.between(1, DISTRICTS)) if dice.chance(15) else (w, d)
                payer = {"c_w_id": c_w, "c_d_id": c_d, **dice.customer()}
                yield name, {"w_id": w, "d_id": d, **payer, "amount": dice.between(100, 500_000)}
            elif name == "order_status":
                yield name, {"w_id": w, "d_id": d, **dice.customer()}
            elif name == "delivery":
                yield name, {"w_id": w, "carrier_id": dice.between(1, 10)}
            else:
                own_district = client // size.warehouses % DISTRICTS + 1
                yield name, {"w_id": w, "d_id": own_district, "threshold": dice.between(10, 20)}
