"""Judges a dashboard by the types that Grafana Labs generates from Grafana's schemas. A field that is left out has its default."""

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


def faults_of(value, kind, at):
    """Where a value is not of a type. The SDK's own reader passes over unknown fields and wrong values."""
    origin, parts = typing.get_origin(kind), typing.get_args(kind)
    if origin is typing.Union:
        return min((faults_of(value, part, at) for part in parts if value is None or part is not type(None)), key=len)
    if origin is list and isinstance(value, list):
        return [fault for n, one in enumerate(value) for fault in faults_of(one, parts[0], f"{at}[{n}]")]
    if kind is Dataquery:
        kind = prometheus.Dataquery
    if hasattr(kind, "from_json") and isinstance(value, dict):
        types, source = typing.get_type_hints(kind), inspect.getsource(kind.to_json)
        fields = dict(re.findall(r'"(\w+)"(?::|\] =) self\.(\w+)', source))
        return [fault for name, one in value.items()
                for fault in (faults_of(one, types[fields[name]], f"{at}.{name}") if name in fields else [f"{at}.{name} is unknown"])]
    if origin is typing.Literal:
        fits = value in parts
    elif isinstance(kind, enum.EnumMeta):
        fits = value in [one.value for one in kind]
    else:
        fits = kind is object or type(value) is (origin or kind) or (kind is float and type(value) is int)
    return [] if fits else [f"{at} can't be {value!r}"]


def faults_of_panel(panel):
    at, defaults = panel["title"], panel["fieldConfig"]["defaults"]
    try:
        plugin = importlib.import_module(f"grafana_foundation_sdk.models.{panel['type']}")
    except ImportError:
        return [f"{at}: there are no panels of type {panel['type']}"]
    found = faults_of(panel.get("options", {}), plugin.Options, f"{at}.options")
    if "custom" in defaults:
        found += faults_of(defaults["custom"], plugin.FieldConfig, f"{at}.custom")
    if defaults["unit"] not in UNITS:
        found.append(f"{at}: {defaults['unit']} is no unit")
    if len({target["refId"] for target in panel["targets"]}) < len(panel["targets"]):
        found.append(f"{at}: two queries have one refId")
    return found


def faults(text):
    """All that is wrong with a dashboard."""
    whole = json.loads(text)
    found, taken = faults_of(whole, dashboard.Dashboard, "dashboard"), set()
    for panel in whole["panels"]:
        x, y, width, height = map(panel["gridPos"].get, "xywh")
        own = {panel["id"], *((x + right, y + down) for right in range(width) for down in range(height))}
        if own & taken or not 0 <= x < x + width <= COLUMNS:
            found.append(f"{panel['title']} is off the grid, or has another's place or id")
        taken |= own
        if panel["type"] != "row":
            found += faults_of_panel(panel)
    known = {"__rate_interval", *(variable["name"] for variable in whole["templating"]["list"])}
    return found + [f"${name} is no variable" for name in set(re.findall(r"\$\{?(\w+)", text)) - known]
