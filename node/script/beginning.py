"""The time between `join` and the first exchange, in which a script may load what it starts from."""

from collections.abc import Callable, Iterable

import torch
from torch import nn

from node.host.pieces import in_pieces
from node.rounds.averager import Averager
from node.rounds.features.secure_model import SecureModel
from node.script.checks.agreement import Agreement, StartRecord
from node.script.model import ScriptModel
from node.script.shard_record import shard_record
from node.script.snapshot import snapshot
from node.script.start_terms import StartTerms

SKETCH_SIZE = 7


class Beginning:
    """What a device starts from, if it starts together with the others."""

    def __init__(self, averager: Averager, model: ScriptModel, terms: StartTerms, local_steps: int) -> None:
        self._averager = averager
        self._model = model
        self._terms = terms
        place = averager.collective.reducer.place(averager.peers.device, 0)
        self._agreement = Agreement(averager.peers, place.links, local_steps)
        [self._statistics] = snapshot([model.x[len(model.parameters) :]])
        self._loaded: tuple[float, ...] = ()
        self.has_checkpoint = False

    def accept_weights(self, keep_start: Callable[[], object]) -> None:
        """Make the weights that the script has loaded the start of the run, instead of an update.

        Args:
            keep_start: Is called while x holds the start.
        """
        model = self._model
        model.gather_(trained=False)
        model.gather_frozen_()
        frozen = [one for one in model.frozen.tensors().values() if isinstance(one, nn.Parameter)]
        if not self._averager.feature(SecureModel):  # the weights may be the site's own
            self._loaded = _sketch([model.parameters, *(one for one in frozen if one.is_floating_point())])
        # The first batch has changed the running statistics already, and the start must be a common one.
        statistics = model.x[len(model.parameters) :]
        [own] = snapshot([statistics])
        statistics.copy_(self._statistics)
        self._averager.start_anew()
        keep_start()
        statistics.copy_(own)

    def end(self, round_: int) -> None:
        """Tell the neighbours what this device has started from."""
        terms = self._terms
        record = StartRecord(
            round=round_,
            has_checkpoint=self.has_checkpoint,
            loaded=self._loaded,
            data=frozenset(shard_record().fingerprints if terms.compares_data else ()),
            planned_steps=terms.planned_steps,
        )
        _announce(self._agreement, terms, record)


def announce_late(averager: Averager, terms: StartTerms, round_: int) -> None:
    """Let the neighbours compare what gives the weights of a late or restarted device their meaning."""
    record = StartRecord(round=round_, has_checkpoint=True, loaded=(), data=frozenset(), is_late=True)
    _announce(Agreement(averager.peers, list(averager.peers.neighbours), 0), terms, record)


def _announce(agreement: Agreement, terms: StartTerms, record: StartRecord) -> None:
    record = record.model_copy(update={"meanings": terms.read_meanings()})
    if terms.gate.record:
        terms.gate.record.add("compared", dict(record))
    agreement.announce(record)


def _sketch(weights: Iterable[torch.Tensor]) -> tuple[float, ...]:
    """Return a few sums of values. Their relative distance is about that of two models."""
    sums = torch.zeros(SKETCH_SIZE, dtype=torch.float64)
    for tensor in weights:
        for (piece,) in in_pieces(tensor.detach().reshape(-1)):
            padded = torch.nn.functional.pad(piece.double(), (0, -len(piece) % (2 * SKETCH_SIZE)))
            plus, minus = padded.view(-1, 2, SKETCH_SIZE).sum(0).cpu()  # a common offset would hide the rest
            sums += plus - minus
    return tuple(sums.nan_to_num().tolist())
