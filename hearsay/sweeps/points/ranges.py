"""Parses numeric command-line arguments: inclusive ranges FIRST:LAST:STEP, and integers with limits."""

from decimal import Decimal, InvalidOperation
from math import isinf

from protocol.errors import BadInput


def parse_range(text: str, *, where: str, max_values: int) -> tuple[Decimal, ...]:
    """Parse FIRST:LAST:STEP; between whole numbers the step is optional, with default 1.

    The values are decimals: 0.3 stays 0.3, and the range ends exactly at LAST. Raises BadInput with a message
    that begins with `where`.
    """
    parts = [part.strip() for part in text.split(":")]
    if len(parts) not in (2, 3):
        raise BadInput(f"{where}: expected FIRST:LAST:STEP, as in 0:20:5")
    first, last, *given = (_number(part, where) for part in parts)
    if not given and any(end != end.to_integral_value() for end in (first, last)):
        raise BadInput(f"{where}: a range of fractions needs a step, as in 0:1:0.25")
    [step] = given or [Decimal(1)]
    if step <= 0 or last < first:
        raise BadInput(f"{where}: expected FIRST <= LAST and STEP > 0")
    if (last - first) / step >= max_values:
        raise BadInput(f"{where}: more than {max_values:,} points")
    num_steps, left_over = divmod(last - first, step)
    if left_over:
        ends = last - left_over
        raise BadInput(f"{where}: steps of {step:f} from {first:f} end at {ends:f}, not at {last:f}")
    return tuple(first + k * step for k in range(int(num_steps) + 1))


def parse_whole(option: str, text: str, least: int, most: int, *, if_few: str = "") -> int:
    """Parse the value of an option, a whole number in a range; raises BadInput.

    if_few: the end of the message for a positive number below the range.
    """
    try:
        number = int(text)
    except ValueError:
        number = -1
    if not least <= number <= most:
        hint = if_few if 0 < number < least else ""
        raise BadInput(f"--{option} {text}: expected a whole number from {least} to {most:,}{hint}")
    return number


def _number(text: str, where: str) -> Decimal:
    try:
        number = Decimal(text)
    except InvalidOperation as error:
        raise BadInput(f"{where}: expected a number, not {text!r}") from error
    if not number.is_finite() or isinf(float(number)):
        raise BadInput(f"{where}: expected a finite number")
    # Numbers that a float rounds to zero are zero, since a huge exponent would need as many decimals.
    return number if float(number) else Decimal(0)
