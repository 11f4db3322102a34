"""What a member tells `trimaran doctor` about itself."""

from __future__ import annotations

from typing import Any

from trimaran.hooks.activity import Activity


def describe(activity: Activity) -> dict[str, Any]:
    """JSON values, without secrets."""
    return {"name": activity.config.name}
