"""Thins a closed part of the event log (`log.keep_every`): single rounds are lost, their sums are not."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator

from coordinator.results.log.events import (
    Consensus,
    Died,
    Ended,
    Finished,
    Left,
    SourceSpan,
    Thinned,
    Transferred,
    parse_event,
)
from coordinator.results.log.real_totals import CoordinatorBytes
from coordinator.results.log.totals import DeviceTotals
from protocol.wire.messages.from_device import Report, Scored
from protocol.wire.training_metrics import split_metrics


def thin(read: Callable[[], Iterable[bytes]], keep_every: int, settled_rounds: int) -> Iterator[bytes]:
    """Yield lines of a log, with one `Thinned` in place of each device's reports between two kept rounds.

    read: returns the lines. settled_rounds: rounds that no resume does again. The last of these, the last
    evaluated one and all later ones are kept, since the run may end with them.
    """
    reports = (event for event in map(parse_event, read()) if isinstance(event, Report))
    scored = (one.round for one in reports if split_metrics(one.metrics)[0])
    evaluated = max((round_ for round_ in scored if round_ < settled_rounds), default=-1)
    removed = defaultdict[int, DeviceTotals](DeviceTotals)
    sources = defaultdict[int, list[SourceSpan]](list)
    transferred = defaultdict[int, CoordinatorBytes](CoordinatorBytes)

    def is_kept(round_: int) -> bool:
        return round_ + 1 >= settled_rounds or round_ == evaluated or (round_ + 1) % keep_every == 0

    def totals_of(device: int) -> bytes:
        event = Thinned(device=device, totals=removed.pop(device), sources=tuple(sources.pop(device)))
        return event.model_dump_json().encode() + b"\n"

    def sums() -> bytes:
        event = Transferred(devices=dict(transferred))
        transferred.clear()
        return event.model_dump_json().encode() + b"\n"

    for line in read():
        match event := parse_event(line):
            case Consensus() if not is_kept(event.round):
                continue
            case Report() if not (
                is_kept(event.round) or event.is_out_of_step or event.calibration or _has_findings(event)
            ):
                removed[event.device].add(event)
                _extend_(sources[event.device], event)
                continue
            case Report() | Scored() | Died() | Left() | Finished() if event.device in removed:
                yield totals_of(event.device)
            case Transferred():
                for device, counts in event.devices.items():
                    transferred[device] += counts
                continue
            case Ended() if transferred:  # it remains the last event
                yield sums()
        yield line
    yield from map(totals_of, sorted(removed))
    if transferred:
        yield sums()


def _extend_(spans: list[SourceSpan], report: Report) -> None:
    if spans and (spans[-1].stop, spans[-1].sources) == (report.round, report.sources):
        spans[-1] = spans[-1]._replace(stop=report.round + 1)
    else:
        spans.append(SourceSpan(report.round, report.round + 1, report.sources))


def _has_findings(report: Report) -> bool:
    return bool(report.warnings or report.steps_hash or report.scored_after)
