#!/usr/bin/env python3
"""Checks a worker against the duties in docs/worker-protocol.md, which also describes the tasks that it must have.

    clients/conformance/run.py QUEUE [--duties basic] -- COMMAND…

QUEUE is the program `queue`. Requires Python 3.15 and `openssl`. Exits with 1 if a case fails, and keeps that case's logs.
"""

import argparse
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))  # For `testing`.

from cases import BASIC, CASES, PARTS, PRODUCTION
from rig import DutyError, Rig

_REFERENCE = [sys.executable, str(Path(__file__).resolve().parent / "reference.py")]


def _duties(text: str) -> list[int]:
    last = {"basic": BASIC, "production": PRODUCTION, "all": len(CASES)}.get(text)
    duties = list(range(1, last + 1)) if last else [int(it) if it.isdigit() else 0 for it in text.split(",")]
    if not all(1 <= it <= len(CASES) for it in duties):
        raise argparse.ArgumentTypeError(f"must be basic, production, all, or numbers from 1 to {len(CASES)}, such as 3,5")
    return duties


def _check(binary: Path, duty: int, command: list[str], *, must_fail: bool) -> tuple[bool, str]:
    """Return whether a case ended as expected, and its line of the report."""
    case, folder, problem = CASES[duty - 1], Path(tempfile.mkdtemp(prefix=f"duty-{duty}-")), ""
    with Rig(binary, command, folder) as rig:
        rig.start_server(is_closed=case.__name__.startswith("_closed"))
        try:
            case(rig)
        except DutyError as error:
            status = rig.worker.poll() if hasattr(rig, "worker") else None
            problem = str(error) + (f"; the worker has exited with {status}" if status is not None else "")
    is_expected = bool(problem) == must_fail
    shutil.rmtree(folder if is_expected else rig.cluster.data_directory(), ignore_errors=True)
    verdict = ("caught" if is_expected else "MISSED") if must_fail else ("ok" if is_expected else "FAILED")
    details = [problem, "" if is_expected else f"logs: {folder}"]
    return is_expected, f"{duty:>2} {verdict:<6} {case.__doc__}" + "".join(f"\n          {it}" for it in details if it)


def _main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("queue", help="the program `queue`")
    parser.add_argument("--duties", type=_duties, default="all", help="basic, production (1 to 17), all, or a list: 3,5")
    parser.add_argument("--parallel", type=int, default=6, help="the number of cases at a time (default: 6)")
    parser.add_argument("--controls", action="store_true", help="check the suite: each case must fail if its duty is omitted")
    split = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    options, command = parser.parse_args(sys.argv[1:split]), sys.argv[split + 1 :]
    if bool(command) == options.controls:
        parser.error("give either the worker's command after `--`, or --controls")
    for program in [options.queue, *command[:1]]:
        if not shutil.which(program):
            parser.error(f"{program} isn't an executable program")
    binary = Path(str(shutil.which(options.queue))).resolve()
    runs = [(duty, command or _REFERENCE, False) for duty in options.duties]
    for duty in options.duties if options.controls else ():
        omissions = [str(duty), *(f"{duty}:{part}" for part in PARTS.get(duty, []))]
        runs += [(duty, [*_REFERENCE, it], True) for it in omissions]
    passed = 0
    with ThreadPoolExecutor(options.parallel) as pool:
        for is_expected, line in pool.map(lambda it: _check(binary, it[0], it[1], must_fail=it[2]), runs):
            passed += is_expected
            print(line, flush=True)
    print(f"{passed} of {len(runs)} passed")
    return passed == len(runs)


if __name__ == "__main__":
    sys.exit(not _main())
