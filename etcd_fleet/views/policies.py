"""The settings of a policy as text: as people give them to ``group set``, and as they are shown. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from etcd_common import durations
from etcd_fleet.protocol.group_policy import SETTINGS, GroupPolicy
from etcd_fleet.protocol.policy import Rollout, Wave, check_waves

_AMOUNT = re.compile(r"([1-9][0-9]{0,5})|(100|[1-9][0-9]?)%")
_DURATION = durations.Syntax("ms|s|m|h|d", number=r"[0-9]{1,6}(?:\.[0-9]{1,3})?")
_NONE = "none"

# --- reading; each function raises ValueError ---


def parse_canary(text: str) -> dict[str, Any]:
    """Return the fields for a number of canaries, for their names with commas, or for "none"."""
    if text.strip().lower() == _NONE:
        return {"canaries": 0}
    if re.fullmatch(r"[0-9]{1,6}", text):
        return {"canaries": int(text)}
    names = tuple(name.strip() for name in text.split(","))
    if not all(name and name.isprintable() and not re.fullmatch(r"-?[0-9.]{1,6}%?", name) for name in names):
        raise ValueError(f"expected a number of hosts, or their names with commas, not {text!r}")
    return {"canary": names}


def parse_concurrency(text: str) -> dict[str, Any]:
    """Return the fields for a number or a share of the hosts."""
    amount = _parse_amount(text)
    return {"concurrent_percent" if amount.is_percent else "max_concurrent": amount.hosts}


def parse_duration(text: str) -> float:
    """Return the seconds of a bake time."""
    seconds = _DURATION.seconds(text)
    if seconds is None:
        raise ValueError(f"expected a duration such as 30s or 5m, not {text!r}")
    return seconds


def parse_waves(text: str) -> tuple[Wave, ...]:
    """Return the waves of a text such as ``10%:5m:pause,50%``."""
    if text == _NONE:
        return ()
    waves = tuple(_parse_wave(part.strip()) for part in text.split(","))
    check_waves(waves)
    return waves


def _parse_wave(text: str) -> Wave:
    """Return the wave of ``HOSTS[:BAKE][:pause]``."""
    hosts, *options = text.split(":")
    wave = _parse_amount(hosts)
    if options[-1:] == ["pause"]:
        wave = replace(wave, pause=True)
        options.pop()
    if len(options) > 1:
        raise ValueError(f"expected HOSTS[:BAKE][:pause] for each wave, as in 10%:5m:pause, not {text!r}")
    return replace(wave, bake_s=parse_duration(options[0])) if options else wave


def _parse_amount(text: str) -> Wave:
    """Return a wave of so many hosts."""
    match = _AMOUNT.fullmatch(text)
    if match is None:
        raise ValueError(f"expected a number of hosts, or a share such as 25%, not {text!r}")
    return Wave(int(match[1] or match[2]), is_percent=match[2] is not None)


# --- showing ---


def waves_text(waves: tuple[Wave, ...]) -> str:
    """Return the text that ``parse_waves`` reads."""
    texts = []
    for wave in waves:
        bake = "" if wave.bake_s is None else f":{durations.duration(wave.bake_s)}"
        texts.append(f"{wave.hosts}{'%' * wave.is_percent}{bake}{':pause' * wave.pause}")
    return ",".join(texts) or _NONE


def setting_texts(settings: Rollout) -> dict[str, str]:
    """Return the value of each of ``SETTINGS``, for people."""
    bake = durations.duration(settings.bake_s)
    if settings.reload_bake_s not in (None, settings.bake_s):
        bake += f"; {durations.duration(settings.reload_bake_s or 0)} after a reload"
    percent = settings.concurrent_percent
    return {
        "canary": ",".join(settings.canary) or str(settings.canaries),
        "waves": waves_text(settings.waves),
        "bake": bake,
        "max_concurrent": f"{percent}%" if percent else str(settings.max_concurrent),
        "max_failures": str(settings.max_failures),
        "on_failure": settings.on_failure,
    }


def held_texts(policy: GroupPolicy) -> dict[str, str]:
    """Return the settings that the policy holds."""
    texts = setting_texts(policy.applied_to(Rollout()))
    return {setting: text for setting, text in texts.items() if policy.holds(setting)}


def policy_lines(policy: GroupPolicy) -> Iterator[str]:
    """Yield a line for each setting."""
    texts = held_texts(policy)
    for setting in SETTINGS:
        yield f"{setting:<15} {texts.get(setting, '(as in agent.toml)')}"


def summary(texts: dict[str, str]) -> str:
    """Return settings in one line."""
    return ", ".join(f"{setting} {text}" for setting, text in texts.items())
