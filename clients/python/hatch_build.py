"""Puts the program `queue` into the wheel when `QUORATE_BINARY` names it, with the licences in `QUORATE_NOTICES`."""

import os
import re
import stat
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

#: The CPU architectures by their numbers in the header of a Linux program.
LINUX = {b"\x3e\x00": "x86_64", b"\xb7\x00": "aarch64"}
#: The tags by the first bytes of a Mac program, with the oldest macOS that Rust builds for.
MAC = {b"\xcf\xfa\xed\xfe\x0c\x00\x00\x01": "macosx_11_0_arm64", b"\xcf\xfa\xed\xfe\x07\x00\x00\x01": "macosx_10_12_x86_64"}


class BinaryBuildHook(BuildHookInterface):  # type: ignore[type-arg]  # It takes its builder's configuration, which is not used here.
    """Makes a wheel for the machines that can run the program."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002
        """Add the program as a script of the wheel."""
        given = os.environ.get("QUORATE_BINARY")
        if not given or self.target_name != "wheel":
            return
        program = Path(given).resolve()
        is_program = program.is_file() and program.stat().st_mode & stat.S_IXUSR
        platform = platform_of(program.read_bytes()) if is_program else None
        if platform is None:
            raise SystemExit(f"QUORATE_BINARY names {given}, which is no program for Linux or macOS on x86-64 or 64-bit ARM")
        build_data["shared_scripts"][str(program)] = "queue"
        if notices := os.environ.get("QUORATE_NOTICES"):
            build_data["extra_metadata"][notices] = "THIRD-PARTY-NOTICES"
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform}"


def platform_of(program: bytes) -> str | None:
    """Return the platform tags of a program, or `None` if it is of an unknown kind."""
    if not program.startswith(b"\x7fELF"):
        return MAC.get(program[:8])
    if (architecture := LINUX.get(program[18:20])) is None:
        return None
    # A program names the versions of glibc that it needs, and runs wherever that is as new as the newest of them.
    if needed := [(int(major), int(minor)) for major, minor in re.findall(rb"\0GLIBC_(\d+)\.(\d+)", program)]:
        major, minor = max(needed)
        return f"manylinux_{major}_{minor}_{architecture}"
    if b"/ld-musl-" in program[:4096]:
        return f"musllinux_1_2_{architecture}"
    # It is static. The pip of Ubuntu 20.04 knows only the first of these.
    return ".".join(
        f"{system}_{architecture}" for system in ("manylinux2014", "manylinux_2_17", "musllinux_1_1", "musllinux_1_2")
    )
