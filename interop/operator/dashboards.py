"""Validates a dashboard against the types that Grafana Labs generates from Grafana's schemas.

A missing field is valid, because Grafana uses its default.
"""

import enum
import importlib
import inspect
import json
import re
import typing

from grafana_foundation_sdk.cog.variants import Dataquery
from grafana_foundation_sdk.models import dashboard, prometheus, units

COLUMNS = 24
UNITS = {value for name, value in vars(units).items() if name[0].isupper()}


def type_errors(value, kind, path):
    """Returns a message for each part of `value` that does not match the type `kind`.

    The SDK's own parser cannot be used for this, because it ignores unknown fields and invalid values.
    """
    origin, parts = typing.get_origin(kind), typing.get_args(kind)
    if origin is typing.Union:
        return min(
            (type_errors(value, part, path) for part in parts if value is None or part is not type(None)),
            key=len,
        )
    if origin is list and isinstance(value, list):
        return [
            error for n, item in enumerate(value) for error in type_errors(item, parts[0], f"{path}[{n}]")
        ]
    if kind is Dataquery:
        kind = prometheus.Dataquery
    if hasattr(kind, "from_json") and isinstance(value, dict):
        types, source = typing.get_type_hints(kind), inspect.getsource(kind.to_json)
        fields = dict(re.findall(r'"(\w+)"(?::|\] =) self\.(\w+)', source))
        return [
            error
            for name, item in value.items()
            for error in (
                type_errors(item, types[fields[name]], f"{path}.{name}")
                if name in fields
                else [f"{path}.{name} is unknown"]
            )
        ]
    if origin is typing.Literal:
        is_valid = value in parts
    elif isinstance(kind, enum.EnumMeta):
        is_valid = value in [item.value for item in kind]
    else:
        is_valid = kind is object or type(value) is (origin or kind) or (kind is float and type(value) is int)
    return [] if is_valid else [f"{path} cannot be {value!r}"]


def panel_errors(panel):
    path, defaults = panel["title"], panel["fieldConfig"]["defaults"]
    try:
        plugin = importlib.import_module(f"grafana_foundation_sdk.models.{panel['type']}")
    except ImportError:
        return [f"{path}: unknown panel type {panel['type']}"]
    errors = type_errors(panel.get("options", {}), plugin.Options, f"{path}.options")
    if "custom" in defaults:
        errors += type_errors(defaults["custom"], plugin.FieldConfig, f"{path}.custom")
    if defaults["unit"] not in UNITS:
        errors.append(f"{path}: unknown unit {defaults['unit']}")
    if len({target["refId"] for target in panel["targets"]}) < len(panel["targets"]):
        errors.append(f"{path}: two queries have the same refId")
    return errors


def validate(text):
    """Returns all errors in a dashboard's JSON text."""
    document = json.loads(text)
    errors, occupied = type_errors(document, dashboard.Dashboard, "dashboard"), set()
    for panel in document["panels"]:
        x, y, width, height = map(panel["gridPos"].get, "xywh")
        cells = {panel["id"], *((x + right, y + down) for right in range(width) for down in range(height))}
        if cells & occupied or not 0 <= x < x + width <= COLUMNS:
            errors.append(f"{panel['title']} is outside the grid, overlaps a panel or reuses an ID")
        occupied |= cells
        if panel["type"] != "row":
            errors += panel_errors(panel)
    known = {"__rate_interval", *(variable["name"] for variable in document["templating"]["list"])}
    return errors + [
        f"${name} is not a defined variable" for name in set(re.findall(r"\$\{?(\w+)", text)) - known
    ]
