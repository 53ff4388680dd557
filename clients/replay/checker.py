"""Checks a job's history. Each violation starts with the name of its check."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from cases import Case, Event, is_error
from processes import Client
from programs import ATTEMPTS, DEFAULT_ATTEMPTS, SETS, is_sequential, walk


@dataclass
class _Run:
    """One run of the function, from its top."""

    restarts: str
    follows_retry: bool
    events: list[Event] = field(default_factory=list)
    was_killed: bool = False

    def of(self, *kinds: str) -> list[Event]:
        return [it for it in self.events if it.kind in kinds]

    def trace(self) -> list[Event]:
        """Return what the function did and saw, without the parts that may differ between runs."""
        trace = [it._replace(token=0) for it in self.of("call", "outcome", "end")]
        end = next((at for at, it in enumerate(trace) if it.kind == "end"), len(trace))
        # A function may see a value before it is saved. If a crash loses that value, the run's rest doesn't count.
        lost = self.unsaved_values() if self.was_killed else set()
        loss = next((at for at, it in enumerate(trace) if it.kind == "outcome" and it.name in lost), len(trace))
        return [it for it in trace[: min(end + 1, loss)] if it.name not in ("removed", "glitch")]

    def unsaved_values(self) -> set[str]:
        """Return the steps that succeeded in this run, but weren't saved."""
        return {it.name for it in self.of("execute") if not is_error(it.value)} - {it.name for it in self.of("save")}

    def report(self) -> Event:
        return next(iter(self.of("report")), Event(0, "report"))


def violations(case: Case, client: Client) -> Iterator[str]:
    """Yield everything that is wrong with a case that has run."""
    history, by_token, follows_retry = case.history(), dict[int, _Run](), False
    for event in history:
        if event.kind == "begin":
            by_token[event.token], follows_retry = _Run(event.name, follows_retry), False
        elif event.kind == "retry":
            follows_retry = True
        elif event.kind == "killed":
            for run in by_token.values():
                run.was_killed |= not run.of("report")
        elif event.token in by_token:
            by_token[event.token].events.append(event)
    runs = [by_token[token] for token in sorted(by_token)]
    for restarts in sorted({it.restarts for it in runs}):
        same_round = [it for it in runs if it.restarts == restarts]
        yield from _replay(same_round, client.is_ordered or is_sequential(case.program))
        yield from _steps(case, same_round)
        yield from _starts(case, same_round)
    yield from _children(case, by_token, history)
    yield from _shortage(case, runs, history)
    if not case.job or not runs:
        yield "stuck: the job never ends"
        return
    yield from _end(case, runs, client)
    yield from _messages(case, runs, history)


def _replay(runs: list[_Run], is_ordered: bool) -> Iterator[str]:
    """Every run repeats the calls and outcomes of the earlier runs, except the errors that an operator's retry forgets."""
    longest, outcomes, calls = list[Event](), dict[str, str](), set[str]()
    for previous, run in zip([runs[0], *runs], runs, strict=False):
        if run.follows_retry:
            forgotten = previous.report().value.split()
            last_call = "".join(it.name for it in previous.of("call")[-1:])
            raised = [Event(0, "outcome", last_call, it.value) for it in previous.of("end")]
            if (
                is_ordered
                and raised
                and previous.report().name != "interrupted"
                and previous.trace()[-2:-1] == raised
                and last_call not in forgotten
            ):
                yield f"retry: {last_call} failed the job, but doesn't run again"
            outcomes = {name: it for name, it in outcomes.items() if not (name in forgotten and _is_unsuccessful(name, it))}
            changed = (at for at, it in enumerate(longest) if it.kind != "call" and it.name not in outcomes)
            longest = longest[: next(changed, None)]
        trace = run.trace()
        for _, kind, name, value in trace:
            if kind == "outcome" and outcomes.setdefault(name, value) != value:
                yield f"outcome: {name} gave {outcomes[name]}, and later {value}"
        for old, new in zip(longest, trace, strict=False):
            if is_ordered and old != new:
                yield f"order: a run has `{' '.join(new[1:])}` in place of `{' '.join(old[1:])}`"
                break
        longest = max(longest, trace, key=len)
        calls |= (called := {it.name for it in trace if it.kind == "call"})
        if trace and trace[-1].kind == "end" and calls != called:
            yield f"branch: a run ended without the earlier calls {sorted(calls - called)}"


def _is_unsuccessful(name: str, outcome: str) -> bool:
    return ("error-" in outcome or outcome == "timeout") if name.startswith(SETS) else is_error(outcome)


def _children(case: Case, runs: dict[int, _Run], history: list[Event]) -> Iterator[str]:
    """Each child is added once. A set's outcome consists of its children's latest outcomes, in the order of its items."""
    sets = {it["name"]: it for it in walk(case.program) if it["op"] in SETS}
    ids, latest, token = dict[str, str](), dict[str, str](), 0
    for event in history:
        if event.kind == "begin":
            token = event.token
        elif event.kind == "retry" and token:
            forgotten = runs[token].report().value.split()
            latest = {key: it for key, it in latest.items() if not (key.split("/")[1] in forgotten and is_error(it))}
        elif event.kind == "child":
            child, latest[event.name] = event.value.split()
            if ids.setdefault(event.name, child) != child:
                yield f"twice: the child {event.name} was added as {ids[event.name]} and as {child}"
        elif event.kind == "outcome" and (node := sets.get(event.name)) and not (node["ms"] and event.value == "timeout"):
            rows = [latest.get(f"{runs[event.token].restarts}/{event.name}/{it}", "unfinished") for it in range(node["size"])]
            errors = [] if node["allows_failures"] else [it for it in rows if is_error(it)]
            if "unfinished" in rows or event.value != (errors[0] if errors else "+".join(rows) or "empty"):
                yield f"rows: {event.name} gave {event.value}, but its children gave {rows}"


def _shortage(case: Case, runs: list[_Run], history: list[Event]) -> Iterator[str]:
    """Check that a parent saves before it adds children, and frees its slot if they don't fit."""
    if {it.token for it in history if it.kind == "postponed"} & {it.token for it in history if it.kind == "begin"}:
        yield "shortage: a postponed job ran"
    for run in runs if is_sequential(case.program) else ():
        is_unsaved = is_rejected = False
        for event in run.of("unsaved", "page", "rejected"):
            if event.kind == "unsaved":
                is_unsaved = event.name == "True"
            elif event.value == "items":
                if is_unsaved or is_rejected:
                    yield f"shortage: {event.name} sent items {'with unsaved outcomes' if is_unsaved else 'after a rejection'}"
                is_rejected = event.kind == "rejected"


def _steps(case: Case, runs: list[_Run]) -> Iterator[str]:
    """Each step runs until it has an outcome, and no longer. Each called step is saved before the job ends."""
    default_limit = DEFAULT_ATTEMPTS if case.fault == "age" else ATTEMPTS
    for step in (it for it in walk(case.program) if it["op"] == "step"):
        name, limit = step["name"], step["attempts"] or default_limit
        # `counted` omits the executions that a crash or a shortage may have lost.
        executions, counted, is_saved, may_be_dropped = list[str](), list[str](), False, False
        for previous, run in zip([runs[0], *runs], runs, strict=False):
            if run.follows_retry and (name in previous.report().value.split() or not is_saved):
                executions, counted, is_saved = [], [], False
            is_rejected = any(it.name == name for it in run.of("rejected"))
            for event in run.events:
                may_be_dropped |= event.kind == "end" and bool(executions or Event(0, "call", name) in run.trace())
                if event[1:3] == ("execute", name):
                    if is_saved or len(counted) >= limit or any(it.startswith(("value", "refuse")) for it in counted):
                        yield f"repeat: {name} ran again after {executions}"
                    executions.append(event.value)
                    may_be_dropped |= Event(0, "call", name) not in run.trace()
                    if run.of("report") and not run.was_killed and not (run.of("rejected") and is_error(event.value)):
                        counted.append(event.value)
                elif event[1:3] == ("save", name):
                    is_saved = True
                elif event[1:3] == ("outcome", name):
                    if event.value not in executions:
                        yield f"value: {name} gave {event.value}, but its executions gave {executions}"
                    elif event.value.startswith(("error", "retry")) and len(executions) < limit and not may_be_dropped:
                        yield f"attempts: {name} failed after {len(executions)} of {limit} attempts"
            has_ended = run.report().name in ("complete", "fail", "restart") and not run.was_killed
            is_excused = bool(executions) and (is_rejected or bool(run.of("unsaved")))
            # A crash has interrupted its only attempt, so the job's error must say that a retry repeats it.
            was_interrupted = limit == 1 and bool(executions) and not counted
            is_excused |= was_interrupted and _was_reported_as_interrupted(case, name)
            if has_ended and Event(0, "call", name) in run.trace() and not (is_saved or is_excused):
                yield f"unfinished: {name} was called, but not saved before `{run.report().name}`"


def _was_reported_as_interrupted(case: Case, step: str) -> bool:
    errors = (attempt.get("error") or "" for attempt in case.job.get("attempts", []))
    return any(error.startswith(f"step {step} was interrupted") for error in errors)


def _starts(case: Case, runs: list[_Run]) -> Iterator[str]:
    """Check that a step runs only after the server has recorded its start and all values that it may depend on.

    A step with one attempt runs again only after an operator's retry, and only a crash interrupts it.
    """
    single = {it["name"] for it in walk(case.program) if it["op"] == "step" and it["attempts"] == 1}
    executed, cut_off = set[str](), set[str]()
    for run in runs:
        if run.follows_retry:
            executed.clear()
        started, seen, unsaved, is_marked = set[str](), set[str](), set[str](), False
        for _, kind, name, value in run.events:
            if kind == "started":
                started.add(name)
            elif kind == "save":
                unsaved.discard(name)
            elif kind == "outcome":
                seen.add(name)
            elif kind == "unsaved":
                is_marked = name == "True"
            elif kind == "stopped":
                yield f"stopped: the code hasn't changed, but {value}"
            elif kind == "interrupted" and name not in single & cut_off:
                yield f"interrupted: {name} has several attempts, or no crash has interrupted it"
            elif kind == "execute":
                if name not in started:
                    yield f"start: {name} ran without the server's permission"
                if seen & unsaved and not is_marked:
                    yield f"start: {name} ran before {sorted(seen & unsaved)} was saved"
                if name in single & executed:
                    yield f"repeat: {name} has one attempt, but ran again"
                executed.add(name)
                unsaved |= set() if is_error(value) else {name}
        if run.was_killed or run.of("rejected"):
            cut_off |= started - {it.name for it in run.of("save")}


def _end(case: Case, runs: list[_Run], client: Client) -> Iterator[str]:
    """Check that the job ends as its function did, or fails because it lost unsaved outcomes."""
    job = case.job
    for run, following in zip(runs, [*runs[1:], None], strict=True):
        report, ends = run.report().name, [it.name for it in run.of("end")]
        if [it.name for it in run.of("unsaved")[-1:]] == ["True"] and report not in ("complete", "restart"):
            if following or job["state"] != "failed" or (report in ("release", "wait") and not run.was_killed):
                yield "unsaved: a job with unsaved outcomes was released, or ran again"
            return
        if report == "fail" and not run.was_killed:
            if not ends or ends[0] not in ("failed", "glitch"):
                yield f"end: attempt {run.report().token} failed, although its function didn't"
            # A script's exit code is final only directly after the failed step.
            elif ends == ["failed"] and following and not following.follows_retry and client.name != "shell":
                yield "end: the job ran again after an uncaught step error"
        if following and int(following.restarts) != int(run.restarts) + (report == "restart"):
            yield f"restart: the count went from {run.restarts} to {following.restarts}"
    end = next((it for run in reversed(runs) for it in run.of("end")), Event(0, "end"))
    # If a script's exit code isn't final, it repeats until its attempts end, which in this queue is at the maximum age.
    has_aged = (client.name, case.fault, job["state"], runs[-1].report().name) == ("shell", "age", "expired", "fail")
    if ("failed" if has_aged else job["state"]) != end.name or (end.name == "completed" and job["result"] != end.value):
        yield f"end: the job is {job['state']} with {job.get('result') or job.get('error')!r}, after `{end.name} {end.value}`"


def _messages(case: Case, runs: list[_Run], history: list[Event]) -> Iterator[str]:
    """Every acknowledged message is read once, still unread, or counted as dropped."""
    sent, saved = {it.name for it in history if it.kind == "sent"}, case.job.get("saved", {})
    reads = {(run.restarts, it.name, it.value) for run in runs for it in run.of("waited", "outcome")}
    read = Counter(value for _, _, value in reads if value.startswith("message"))
    left = len(saved.get("unread_messages", [])) + saved.get("dropped_messages", 0)
    if read - Counter(sent) or len(sent) != len(read) + left:
        yield f"messages: of {sorted(sent)}, the job read {sorted(read.elements())} and left {left}"
    if left and any(it[1:] == ("closing", "timeout") for it in reads):
        yield f"messages: a closed mailbox has {left}"
    if codes := {it.value for it in history if it.kind == "unsent"} - {"wrong_state"}:
        yield f"messages: a send failed with {codes}"
