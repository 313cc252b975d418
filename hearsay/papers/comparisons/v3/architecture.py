"""V3: latent attention, experts, loss-free balancing and multi-token prediction against alternatives."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import hearsay
from hearsay.papers.comparison import (
    PILOT_SEEDS,
    Arm,
    Comparison,
    Measured,
    Pilot,
    Quantity,
    Run,
    Shown,
    total_j,
    worst_score,
)
from hearsay.papers.curves import bars, dots, dress, panels
from hearsay.papers.verdicts import Case, Verdict, judge
from hearsay.settings import Settings

V3, MULTI_HEAD, DENSE = "V3", "multi-head attention", "dense"
AUXILIARY, UNBALANCED = "auxiliary loss", "no balancing"
SAME_STEPS, SAME_COMPUTING = "multi-token, equal steps", "multi-token, equal computing"
AUXILIARY_WEIGHT = 0.01
TOLERANCE_BITS = 0.03
"""Difference in bits per byte that counts as none."""
ARMS: Mapping[str, Settings] = {
    V3: {},
    # V3 takes 16 local steps. Arms with costlier steps take fewer, so that all exchange equally often.
    MULTI_HEAD: {
        "model.kind": "plain_alternatives:multi_head",
        "model.shared": ["*.bias"],
        "training.local_steps": 15,
    },
    DENSE: {"model.kind": "plain_alternatives:dense"},
    AUXILIARY: {"model.balance_step": 0, "model.balance_loss": AUXILIARY_WEIGHT},
    UNBALANCED: {"model.balance_step": 0},
    SAME_STEPS: {"model.multi_token": True},
    SAME_COMPUTING: {"model.multi_token": True, "training.local_steps": 10},
}


def architecture(
    file: Path, settings: Settings, *, learning_rates: Sequence[float], seeds: Sequence[int]
) -> Comparison:
    """Compare the small DeepSeek-V3 with models that differ from it in one part each."""
    base = hearsay.load_experiment(file, settings)
    candidates: list[Settings] = [{"training.learning_rate": rate} for rate in learning_rates]
    return Comparison(
        name="architecture",
        title="Each part of DeepSeek-V3 against its plain alternative, at equal computing",
        text=f"{base.devices} devices on a {base.graph.kind} learn different topics of Python's "
        f"documentation, and gossip over a lossy radio for {base.rounds} rounds. The arm {V3} has latent "
        "attention, experts and loss-free balancing; every other arm changes one part. The local steps are "
        f"set so that PyTorch counts about as many operations in each arm, except in `{SAME_STEPS}`. The "
        "dense layer is as wide as the experts that a token uses together.",
        file=file,
        arms=tuple(Arm.tuned(arm, {**settings, **changes}, candidates) for arm, changes in ARMS.items()),
        seeds=tuple(seeds),
        show=_show,
        pilot=Pilot(PILOT_SEEDS[:1], "bits per byte", _bits, higher_is_better=False),
    )


def _show(measured: Measured) -> Shown:
    others = [arm for arm in ARMS if arm != V3]
    routed = [V3, AUXILIARY, UNBALANCED]
    figure, [left, right] = panels(2)
    dress(left, f"test loss minus that of {V3}", "bits per byte, mean and 95 % interval", "")
    dress(right, "load of the fullest expert", "share above the mean load", "")
    dots(left, others, {"": [hearsay.estimate(measured.differences(arm, V3, _bits)) for arm in others]})
    left.axvline(0, color="black", linewidth=0.8)
    bars(right, routed, measured.estimates(routed, _load))
    columns: dict[str, Quantity] = {
        "bits per byte": _bits,
        "worst device": worst_score,
        "expert load above mean": _load,
        "cache per token [bytes]": _cache_bytes,
        "parameters": lambda run: run.history.started.num_parameters,
        "computing [J]": lambda run: run.summary.joules_compute,
        "total [J]": total_j,
    }
    return Shown(
        figure=figure,
        caption=f"Left: to the right of the line, an arm is worse than {V3}.",
        table=measured.table(ARMS, columns),
        verdicts=_verdicts(measured),
        notes=(
            "Loss and load are measured on the test text of all topics, and averaged over devices. Every "
            "parameter is sent in every round, so models with more parameters need more energy in total.",
            "The cache is measured while the trained model generates text: it is the growth, with each "
            "token, of all tensors that are held between two tokens.",
            "The weight of the auxiliary loss and the step of the bias are not tuned.",
        ),
    )


def _verdicts(measured: Measured) -> tuple[Verdict, ...]:
    def lower_loss(claim: str, arm: str, other: str, margin: float = 0.0) -> Verdict:
        return judge(
            claim, [Case("bits per byte saved", measured.differences(other, arm, _bits), low=margin)]
        )

    def lower_load(claim: str, other: str) -> Verdict:
        return judge(claim, [Case("load saved", measured.differences(other, V3, _load), low=0.0)])

    auxiliary = f"an auxiliary loss of weight {AUXILIARY_WEIGHT:g}"
    return (
        judge(
            "Latent attention needs at most half the cache of multi-head attention",
            [Case("ratio", measured.ratios(V3, MULTI_HEAD, _cache_bytes), high=0.5)],
        ),
        lower_loss(
            f"Latent attention loses at most {TOLERANCE_BITS:g} bits per byte",
            V3,
            MULTI_HEAD,
            -TOLERANCE_BITS,
        ),
        lower_loss("Experts reach a lower loss than a dense layer", V3, DENSE),
        lower_load("Loss-free balancing spreads the load more evenly than no balancing", UNBALANCED),
        lower_load(f"It spreads the load more evenly than {auxiliary}", AUXILIARY),
        lower_loss(f"It reaches a lower loss than {auxiliary}", V3, AUXILIARY),
        lower_loss("Multi-token prediction lowers the loss at equal steps", SAME_STEPS, V3),
        lower_loss("Multi-token prediction lowers the loss at equal computing", SAME_COMPUTING, V3),
    )


def _bits(run: Run) -> float | None:
    return run.summary.score_mean


def _load(run: Run) -> float | None:
    return run.last("load_above_mean")


def _cache_bytes(run: Run) -> float:
    from hearsay.papers.comparisons.v3.cache import bytes_per_token  # loads torch, which other pages spare

    model: Any = run.model()
    return bytes_per_token(model)
