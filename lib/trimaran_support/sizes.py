"""Formats a byte count with a decimal unit, such as 1.5 MB."""


def size(size_bytes: int) -> str:
    """In decimal units with two digits, as etcdctl prints sizes."""
    number, unit = float(size_bytes), "B"
    for larger in ("kB", "MB", "GB", "TB", "PB", "EB"):
        if number < 1000:
            break
        number, unit = number / 1000, larger
    if unit == "B":
        return f"{size_bytes} B"
    number = int(number * 10 + 0.5) / 10
    return f"{number:.0f} {unit}" if number >= 10 else f"{number:.1f} {unit}"
