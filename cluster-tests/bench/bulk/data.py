"""Generates the same records in each system's input format."""

import csv
import json
import random
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PREFIX = "user:"
WORDS_PER_TITLE = 5
# A restore takes a bucket with one in so many of the backup's rows.
RESTORED_SHARE = 100


def records(count: int) -> Iterator[dict[str, int | str]]:
    """Yields records of about 185 bytes as JSON. Their IDs and addresses are distinct, and in unrelated orders."""
    chance = random.Random(count)
    words = [f"w{number:05x}" for number in chance.sample(range(16**5), 10_000)]
    for number in chance.sample(range(10**9, 10**10), count):
        yield {
            "id": number,
            "name": f"Kim {chance.choice(words)}",
            "email": f"{chance.randbytes(8).hex()}@example.com",
            "title": " ".join(chance.sample(words, WORDS_PER_TITLE)),
            "note": chance.randbytes(21).hex(),
        }


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


@dataclass(frozen=True)
class Data:
    """The input files. Each is written when a row first needs it."""

    folder: Path
    rows: int

    def file(self, kind: str, count: int) -> str:
        """Returns the path of a file with `count` records: `csv`, `jsonl`, or `copy` for PostgreSQL."""
        path = self.folder / f"{count}.{kind}"
        if not path.exists():
            with path.open("w") as file:
                table = csv.writer(file, lineterminator="\n")
                if kind == "csv":
                    table.writerow(next(records(1)))
                    table.writerows(record.values() for record in records(count))
                elif kind == "jsonl":
                    file.writelines(f"{compact(record)}\n" for record in records(count))
                else:
                    file.writelines(f"{PREFIX}{record['id']}\t{compact(record)}\n" for record in records(count))
        return str(path)
