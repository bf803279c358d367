"""Checks the types of arguments, with errors that name the argument. Nodes check the ranges.

Batches run these checks for every item, so the usual types are accepted first: abstract classes are
slow to test for, and names are slow to format.
"""

import math
import numbers
import uuid
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import TypeVar

T = TypeVar("T")


def wrong_type(name: str, expected: str, value: object) -> TypeError:
    """Never quotes the value, which may be a secret in the wrong place."""
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}")


def instance(name: str, value: object, kind: type[T]) -> T:
    if not isinstance(value, kind):
        raise wrong_type(name, f"of type {kind.__name__}", value)
    return value


def text(name: str, value: object) -> str:
    return value if isinstance(value, str) else instance(name, value, str)


def optional_text(name: str, value: object) -> str:
    return "" if value is None else text(name, value)


def etag(value: object) -> str:
    # On the wire an empty etag means an unconditional write.
    if value == "":
        raise ValueError("etag is empty; pass None to write whatever the anchor's state")
    return optional_text("etag", value)


def number(name: str, value: object) -> float:
    if type(value) is float and math.isfinite(value):
        return value
    if isinstance(value, bool) or not isinstance(value, numbers.Real):
        raise wrong_type(name, "a number", value)
    if not math.isfinite(value):
        raise ValueError(f"{name} must be finite, not {value}")
    return float(value)


def optional_number(name: str, value: object) -> float | None:
    return None if value is None else number(name, value)


def integer(name: str, value: object, least: int = 0) -> int:
    if isinstance(value, bool) or not isinstance(value, numbers.Integral):
        raise wrong_type(name, "an int", value)
    if not least <= int(value) < 2**32:
        raise ValueError(f"{name} must be at least {least} and below 2**32, not {value}")
    return int(value)


def items(name: str, values: Iterable[T]) -> list[T]:
    """Refuses a lone string, which would count as its characters."""
    if type(values) in (list, tuple):
        return list(values)
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise wrong_type(name, "a list", values)
    return list(values)


def texts(name: str, values: Iterable[str]) -> list[str]:
    return [text(f"each of {name}", value) for value in items(name, values)]


def vector(name: str, values: Iterable[float], length: int) -> list[float]:
    result = [number(f"each of {name}", value) for value in items(name, values)]
    if len(result) != length:
        raise ValueError(f"{name} must have {length} numbers, not {len(result)}")
    return result


def properties(values: Mapping[str, str] | None) -> dict[str, str]:
    if values is None:
        return {}
    if not isinstance(values, Mapping):
        raise wrong_type("properties", "a dict", values)
    result = dict(values.items())
    for key, value in result.items():
        if not (isinstance(key, str) and isinstance(value, str)):
            text("a property's key", key)
            text(f"property {key!r}", value)
    return result


def duration(name: str, value: float | timedelta) -> timedelta:
    seconds = value.total_seconds() if isinstance(value, timedelta) else number(name, value)
    if not 0 < seconds < 1e9:
        raise ValueError(f"{name} must be a positive number of seconds, not {seconds}")
    return timedelta(seconds=seconds)


def moment(name: str, value: datetime) -> datetime:
    if instance(name, value, datetime).utcoffset() is None:
        raise ValueError(f"{name} needs a time zone, as in datetime.now(timezone.utc)")
    return value


def choice(name: str, value: str, choices: Mapping[str, T]) -> T:
    if text(name, value) not in choices:
        raise ValueError(f"{name} must be one of {', '.join(map(repr, choices))}")
    return choices[value]


def request_id(value: str | uuid.UUID | None) -> str:
    """The caller's id in its canonical form, or a new one."""
    if value is None:
        return str(uuid.uuid4())
    try:
        return str(value if isinstance(value, uuid.UUID) else uuid.UUID(text("request_id", value)))
    except ValueError:
        raise ValueError("request_id must be a UUID, such as uuid.uuid4()") from None
