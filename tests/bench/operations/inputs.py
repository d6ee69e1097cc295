"""Seeded inputs of varied shape and length. Every version and rival gets the same ones."""

import gc
import random
import string
from collections.abc import Iterator, Sequence
from typing import Any

MARK = "seq#"
"""Occurs once in each record and line, so that a reader can count them in any output format."""
UNUSUAL_WORDS = ("Größe", "température", "温度", "датчик", "🙂", '"quoted"', "C:\\logs", "a\tb", "<b>", "50%")
MAX_BURST = 200

Record = dict[str, Any]


class Inputs:
    """Generates records, keys and lines."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self._words = [self._new_word() for _ in range(2000)]
        self._fields = self._words[:60]
        self._words += UNUSUAL_WORDS * 4

    def _new_word(self) -> str:
        return "".join(self.random.choices(string.ascii_lowercase, k=self.random.randint(2, 10)))

    def text(self, median_words: int) -> str:
        """Return words, whose number has a long tail."""
        count = min(500, round(median_words * self.random.lognormvariate(0, 0.9)))
        return " ".join(self.random.choices(self._words, k=count))

    def _value(self) -> Any:
        draw = self.random.random()
        if draw < 0.3:
            return self.text(2)
        if draw < 0.55:
            return self.random.getrandbits(self.random.choice((4, 16, 40)))
        if draw < 0.75:
            return round(self.random.gauss(0, 100), self.random.choice((1, 3, 12)))
        if draw < 0.85:
            return self.random.choice((True, False, None))
        if draw < 0.93:
            return [self._value() for _ in range(self.random.randrange(6))]
        return self._object(3)

    def _object(self, max_fields: int) -> Record:
        names = self.random.choices(self._fields, k=self.random.randint(1, max_fields))
        return {name: self._value() for name in names}

    def records(self, count: int) -> list[Record]:
        """Return numbered records, of about 110 bytes of JSON on average."""
        records = [{MARK: number, **self._object(7)} for number in range(count)]
        gc.freeze()  # Otherwise, each full collection in a measured block would traverse the inputs.
        return records

    def entries(self, count: int) -> dict[str, Record]:
        """Return records with distinct keys."""
        return {f"{self.text(1)[:40]}/{record[MARK]}": record for record in self.records(count)}

    def write_lines(self, path: str, count: int) -> None:
        """Write numbered lines of text, of about 70 bytes on average."""
        with open(path, "w", encoding="utf-8") as file:
            file.writelines(f"{MARK}{number} {self.text(6)}\n" for number in range(count))

    def bursts(self, records: Sequence[Record]) -> list[Sequence[Record]]:
        """Split records into runs of random length."""
        bursts, start = [], 0
        while start < len(records):
            bursts.append(records[start : start + self.random.randint(1, MAX_BURST)])
            start += len(bursts[-1])
        return bursts


def batches(items: Sequence[Any], size: int) -> Iterator[Sequence[Any]]:
    """Split items into runs of `size`."""
    return (items[start : start + size] for start in range(0, len(items), size))
