"""The results of jobs as the arguments of a task."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import Any

from ._base_errors import result_omitted
from ._equality import difference
from ._handles import AsyncClaimed
from ._values import ValueCodec
from .errors import ApiError, NotPermitted, OutcomeUnknown, QuorateError, Refuse, Unreachable
from .jobs import REMOVAL, Job, has_lost_result, has_succeeded, stored_result

#: In a payload, `{"$result": "ID"}` stands for the result of a job that this one depends on.
REFERENCE = "$result"
#: Where a job stands within an argument: an index, the name of one of `**kwargs`, or `None` for the argument itself.
ArgumentKey = int | str | None
#: The pause before a job is read again that no server has shown, s.
_RETRY_DELAY = 0.2


def items_of(value: Any, is_rest: bool) -> Mapping[Any, Any]:
    """Return the parts of an argument that can be jobs, by their positions. `is_rest` says that it is `**kwargs`."""
    if is_rest:
        return dict(value)
    return dict(enumerate(value)) if isinstance(value, list | tuple) else {None: value}


def references(sent: Any, is_rest: bool) -> dict[ArgumentKey, str]:
    """Return the ids of the jobs that the JSON of an argument seems to name."""
    if not isinstance(sent, list | tuple | dict):
        return {}
    items = items_of(sent, is_rest).items()
    return {at: it[REFERENCE] for at, it in items if type(it) is dict and len(it) == 1 and isinstance(it.get(REFERENCE), str)}


def filled(value: Any, parts: Mapping[Any, Any]) -> Any:
    """Return an argument with other values at some positions."""
    if not parts or None in parts:
        return parts.get(None, value)
    if isinstance(value, dict):
        return value | dict(parts)
    items = [parts.get(position, it) for position, it in enumerate(value)]
    return tuple(items) if isinstance(value, tuple) else items


def send_around(values: ValueCodec, argument: Any) -> Any:
    """Return the JSON of an argument that has `None` in place of jobs."""
    if isinstance(argument, dict):
        return values.with_gaps.send(argument)
    # A list or a tuple of jobs suits every collection. So its other items are checked only if it has any.
    if all(it is None for it in argument):
        return list(argument)
    try:
        return values.with_gaps.send(list(argument))
    except TypeError, ValueError:
        return values.with_gaps.send(tuple(argument))


async def dependencies(job: AsyncClaimed, named: Mapping[ArgumentKey, str], *, with_types: bool) -> dict[ArgumentKey, Job]:
    """Return the jobs that an argument names, without those that only look like dependencies. Raises `LookupError`.

    A claim lacks their types, so `with_types` costs a request for each job.
    """
    claimed = {it.id: it for it in job.dependencies}
    needs, added_at = set(claimed), inf
    # The claim doesn't have a dependency if this job was put back long after its end.
    if not needs.issuperset(named.values()) and (this := await _read(job, job.id)) is not None:
        needs.update(this.raw.get("depends_on", ()))
        added_at = this.raw.get("added_at_ms", inf)
    others: dict[ArgumentKey, Job] = {}
    for position, name in named.items():
        if name not in needs:
            continue
        known = claimed.get(name)
        if known is not None and known.omitted_reason is not None:
            raise result_omitted(name, known.omitted_reason)

        other = None if known is None or known.omitted else Job(name, known.state, result=known.result)
        if other is None or (with_types and other.result is not None):
            try:
                found = await _read(job, name)
            except NotPermitted as refusal:
                if other is None:
                    limit = "a claim has at most 1 MiB of results, and this worker can't read the others"
                    raise LookupError(f"the result of job {name} is omitted: {limit}: {refusal}") from None
                found, with_types = None, False
            # Its id may belong to another job by now.
            is_same = found and (found.state == known.state if known else found.raw.get("added_at_ms", 0) <= added_at)
            if found and is_same and not has_lost_result(found):
                other = found

        if other is None:
            raise LookupError(f"the result of job {name} is gone: {REMOVAL}")
        if other.result_omitted is not None:
            raise result_omitted(name, other.result_omitted)
        others[position] = other
    return others


async def read_omitted(job: AsyncClaimed, *, waits: bool = True) -> None:
    """Read the results that a job's claim has left out. Those that are gone, or can't be read, stay omitted.

    With `waits`, an outage is waited out for as long as the job is held.
    """
    for known in job._raw.get("dependencies", ()):
        if known.get("omitted") and not known.get("omitted_reason"):
            with suppress(QuorateError):
                found = await (_read(job, known["work_id"]) if waits else job._client.get(known["work_id"]))
                if found and found.state == known["state"] and not has_lost_result(found):
                    known |= as_dependency(found)


def as_dependency(job: Job) -> dict[str, Any]:
    """Return a job as a claim lists it among the dependencies."""
    omission = {"omitted": job.result_omitted is not None, "omitted_reason": job.result_omitted}
    return {"work_id": job.id, "state": job.state, "result": stored_result(job)} | omission


async def _read(job: AsyncClaimed, name: str) -> Job | None:
    """Read a job for one that hasn't run yet. An outage doesn't fail that one: it waits for as long as it is held."""
    while True:
        try:
            return await job._client.get(name)
        except (Unreachable, OutcomeUnknown, ApiError) as error:
            if job.lost is not None or job.is_settled or (isinstance(error, ApiError) and not error.retryable):
                raise
        await job._client._io.sleep(_RETRY_DELAY)


def load(
    values: ValueCodec, sent: Any, others: Mapping[ArgumentKey, Job], result_type: Callable[[str], ValueCodec | None]
) -> Any:
    """Return an argument with the results of these jobs, and `None` for those that didn't complete.

    Raises `Refuse` if a result would arrive as something else than its function has returned.
    """
    if not others:
        return values.load(sent)
    whole = {position: it for position, it in others.items() if has_succeeded(it)}
    if None in others and not whole:
        return None
    results = {position: it.result if position in whole else None for position, it in others.items()}
    values = values if len(whole) == len(others) else values.with_gaps
    argument = values.load(filled(sent, results))
    changed: dict[ArgumentKey, tuple[Any, str]] = {}
    for position, other in whole.items():
        if position is not None and not isinstance(argument, list | tuple | dict):
            continue  # A set has no positions.
        arrived, returned = argument if position is None else argument[position], result_type(other.type)
        if returned is not None and returned.converts:
            with suppress(ValueError):  # The function has returned something else than its annotation says.
                if message := difference(original := returned.load(other.result), arrived):
                    changed[position] = original, message
    # A parameter that doesn't take the result itself asks for a conversion, as `dict` does of a model. Base64 is none.
    originals = {position: original for position, (original, _) in changed.items()}
    if changed and (bytes in map(type, originals.values()) or values.takes(filled(argument, originals))):
        position, (_, message) = changed.popitem()
        raise Refuse(f"the result of job {whole[position].id} {message}: give the parameter the type of the result")
    return argument
