"""Methods and codecs with a memory in the real round loop, on eight quadratic losses on a ring."""

import numpy as np
import pytest

from hearsay import testing
from hearsay.planning.plan import make_plan
from node.aggregation.methods.push_sum import PushSum
from node.workloads.data.arrays import ArrayReader
from node.workloads.data.kinds import built_in
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import load
from tests.support import ROOT
from tests.support.devices import ring
from tests.support.quadratic import QUADRATIC
from tests.support.rehearsal import rehearse

W, ETA = ring(8), 0.05
PLAIN, FIVE_STEPS = "aggregation.correction=none", "training.local_steps=5"
TRACKING, PUSH_SUM = "aggregation.method=gradient_tracking", "aggregation.method=push_sum"
LOSSY = ("radio.kind=digital", "radio.snr=given", "radio.snr_db=15")
"""A fifth of the packets is lost."""
ONE_SIDED = (*LOSSY, "radio.symmetric=false", "radio.arq=selective_repeat", "radio.max_attempts=2")
TOP_TENTH = ("data.num_features=64", "codec.kind=top_k", "codec.share=0.1", "aggregation.step=0.2")


def problem(num_values=8):
    device, place = np.indices((8, num_values))
    return 0.5 + (3 * device + 5 * place) % 8 / 8, (5 * device + 3 * place) % 8 - 3.5


A, B = problem()


def final(*settings, file=QUADRATIC):
    """Return the parameters of all devices after a run, shape (8, num_values)."""
    found = rehearse(load(file, ("training.evaluate_every=0", *settings))).parameters
    return np.stack([found[name].ravel() for name in sorted(found)])


def distance(x, weights=1):
    a, b = problem(x.shape[1])
    return np.abs(x - (weights * a * b).sum(0) / (weights * a).sum(0)).max()


def test_one_step_of_tracking_is_that_of_its_paper():
    x, tracker = np.zeros_like(B), -A * B
    for _ in range(8):
        before, x = x, W @ (x - ETA * tracker)
        tracker = W @ tracker + A * (x - before)
    np.testing.assert_allclose(final("rounds=8", TRACKING), x, atol=1e-5)


def test_tracking_with_local_steps_equals_plain_loop():
    x, c, mixing = np.zeros_like(B), np.zeros_like(B), W @ W
    for _ in range(4):
        y = x.copy()
        for _ in range(5):
            y -= ETA * (A * (y - B) + c)
        z = (x - y) / (5 * ETA)
        x, c = mixing @ y, c - z + mixing @ z
    np.testing.assert_allclose(
        final("rounds=4", TRACKING, FIVE_STEPS, "aggregation.gossip_steps=2"), x, atol=1e-5
    )


def test_push_sum_equals_plain_loop():
    """Links fail in one direction; the gradient is taken at the quotient, and added to the numerator."""
    run = rehearse(load(QUADRATIC, ("rounds=10", PUSH_SUM, *ONE_SIDED, "radio.snr_db=10")))
    numerator, mass = np.zeros_like(B), np.ones((8, 1))
    for round_ in range(10):
        arrived = np.zeros((8, 8))
        for device, reports in run.reports.items():
            for sender, link in reports[round_].links.items():
                arrived[device, sender] = (1 - link.packets_lost) / 3
        shares = arrived + np.diag(1 - arrived.sum(0))
        numerator, mass = shares @ (numerator - ETA * A * (numerator / mass - B)), shares @ mass
    assert np.ptp(mass) > 0.1
    found = np.stack([run.parameters[name].ravel() for name in sorted(run.parameters)])
    np.testing.assert_allclose(found, numerator / mass, atol=1e-5)


def test_push_sum_without_losses_is_plain_gossip():
    """Three packets, each with its mass."""
    common = ("rounds=4", "codec.packet_bytes=16", "aggregation.step=0.8")
    np.testing.assert_allclose(final(*common, PUSH_SUM), final(*common, PLAIN), atol=1e-5)


THREE_LEVELS = """\
import hearsay, numpy as np

class Format(hearsay.NumberFormat):
    def encode(self, x, rng): return np.floor(x + 1 + rng.random(len(x))).clip(0, 2).astype(np.uint8)
    def decode(self, codes): return np.array([-1.0, 0.0, 1.0])[codes]
"""


@pytest.mark.parametrize(
    ("kind", "error"),
    [
        ("int8", 0.005),
        *(
            pytest.param(*case, marks=pytest.mark.long)
            for case in (("fp8", 0.03), ("float16", 1e-4), ("", 1))
        ),
    ],
)
def test_push_sum_keeps_both_sums_with_any_number_format(monkeypatch, tmp_path, kind, error):
    """Only the local steps change the sum of the numerators, also if links fail in one direction."""
    (tmp_path / "levels.py").write_text(THREE_LEVELS)
    changes, update_ = [], PushSum.update_

    def witness(self, x, answers, step):
        before = self._held.double()
        update_(self, x, answers, step)
        changes.append((step.round, (self._held - before).numpy(), self.state_dict()["mass"].numpy()))

    monkeypatch.setattr(PushSum, "update_", witness)
    codec = ("codec.packet_bytes=20", f"codec.kind={kind or f'{tmp_path}/levels.py:Format'}")
    common = ("rounds=6", PUSH_SUM, "data.num_features=21", *codec)
    final(*common, *ONE_SIDED, "radio.snr_db=8")
    for round_ in range(6):
        moved, masses = (np.array([one[k] for one in changes if one[0] == round_]) for k in (1, 2))
        np.testing.assert_allclose(moved.sum(0), 0, atol=1e-5)
        np.testing.assert_allclose(masses.sum(0), 8, rtol=1e-6)
    assert masses.shape[1] > 1
    assert np.ptp(masses) > 0.1
    (a, b), found, exact = problem(21), final(*common), np.zeros((8, 21))
    for _ in range(6):
        exact = W @ (exact - ETA * a * (exact - b))
    assert 0 < np.abs(found - exact).max() < error


@pytest.mark.parametrize("kind", ["top_k", "random_k"])
def test_choco_that_sends_everything_is_plain_gossip(kind):
    x = np.zeros_like(B)
    for _ in range(5):
        x = W @ (x - ETA * A * (x - B))
    np.testing.assert_allclose(final("rounds=5", PLAIN, f"codec.kind={kind}", "codec.share=1"), x, atol=1e-5)


@pytest.mark.long
def test_plain_gossip_rests_beside_the_minimum():
    """There x = W (x - eta a (x - b)), for each coordinate."""
    rest = [
        np.linalg.solve(np.eye(8) - W * (1 - ETA * a), ETA * W @ (a * b))
        for a, b in zip(A.T, B.T, strict=True)
    ]
    found = final("rounds=200", PLAIN)
    np.testing.assert_allclose(found, np.transpose(rest), atol=1e-4)
    assert 0.089 < distance(found) < 0.090


@pytest.mark.release
@pytest.mark.parametrize(
    "settings",
    [
        ("rounds=70", "aggregation.step=0.5"),
        ("rounds=90", "aggregation.step=0.5", *LOSSY),
        ("rounds=70", "codec.kind=rotated", *LOSSY),
        (
            "rounds=330",
            *TOP_TENTH,
            "aggregation.correction=exact_diffusion",
            "aggregation.correction_step=0.2",
        ),
    ],
    ids=["exact diffusion", "with losses", "with two bits", "LEAD"],
)
def test_finds_the_minimum(settings):
    assert distance(final(FIVE_STEPS, *settings)) < 1e-4


@pytest.mark.release
@pytest.mark.parametrize(("scale", "weights"), [("common", 1), ("own", np.arange(1, 9)[:, None])])
def test_unequal_steps_pull_exact_diffusion_unless_its_scale_is_common(monkeypatch, scale, weights):
    """Device i has its loss i + 1 times, and so takes i + 1 steps in an epoch."""
    rows = np.repeat(range(8), range(1, 9))
    losses = ArrayReader(np.float32(A[rows]), np.float32(B[rows]))
    monkeypatch.setattr(built_in, "_quadratic", lambda _: built_in.Found(losses, losses, groups=rows))
    epochs = ("data.num_samples=36", "training.local_epochs=1", "training.batch_size=1")
    x = final(
        "rounds=150" if scale == "common" else "rounds=110", *epochs, f"aggregation.correction_scale={scale}"
    )
    assert distance(x, weights) < 1e-4
    assert scale == "common" or 0.42 < distance(x) < 0.44


@pytest.mark.long
def test_choco_misses_the_minimum():
    assert distance(final("rounds=150", PLAIN, *TOP_TENTH)) > 0.5


@pytest.mark.long
def test_one_sided_losses_lead_exact_diffusion_astray(tmp_path):
    """That is why the pair is refused; a custom component gets past that."""
    (tmp_path / "unchecked.py").write_text("from node.aggregation.correction import ExactDiffusion")
    own = (f"aggregation.correction={tmp_path}/unchecked.py:ExactDiffusion", "aggregation.beta=0.5")
    apart = ("radio.fading=none", "radio.snr_db=10")  # also a fifth, but each direction by itself
    common = ("rounds=60", FIVE_STEPS, "aggregation.step=0.5", *LOSSY, *apart)
    assert distance(final(*common, *own, "radio.symmetric=false")) > 0.1


@pytest.mark.long
def test_unequal_steps_weigh_the_losses(tmp_path):
    """Device i has its loss i + 1 times, and takes as many steps. Exact diffusion weighs samples alike."""
    (tmp_path / "uneven.py").write_text(
        "def split(): return [list(range(i, 8 * i + 8, 8)) for i in range(8)]"
    )
    file = tmp_path / "quadratic.toml"
    file.write_text(QUADRATIC.read_text().replace("local_steps = 1", "local_epochs = 1"))
    common = ("data.num_samples=64", "data.partition=uneven:split", "training.batch_size=1", "rounds=70")
    assert distance(final(*common, PLAIN, "training.learning_rate=0.02", file=file)) > 0.5
    assert distance(final(*common, file=file), weights=np.arange(1, 9)[:, None]) < 1e-4


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        (
            ["codec.kind=top_k", "aggregation.step=1"],
            "aggregation.step = 1: diverges above 0.6 .* set it to 0.2",
        ),
        (["codec.kind=rotated", "aggregation.kind=ring"], "rotated: needs .* aggregation.kind = ring"),
        (["codec.kind=rotated", "codec.parameters=turns"], "rotated: needs the same parameters"),
        (["codec.kind=rotated", *LOSSY, "radio.symmetric=false"], "rotated: needs acknowledgements"),
        (["codec.kind=rotated", *LOSSY, "radio.bad_packets=accept"], "needs packets without bit errors"),
        (["codec.kind=int8", "codec.bits=4"], "codec.bits has no effect"),
        ([TRACKING, *ONE_SIDED], "needs symmetric mixing"),
        ([TRACKING, "aggregation.correction=outer"], "needs plain mixing"),
        ([PUSH_SUM, "aggregation.rule=median"], "needs plain mixing"),
        ([PUSH_SUM, "codec.kind=rotated"], "rotated: needs .* aggregation.method = push_sum"),
    ],
)
def test_refusals(settings, message):
    with pytest.raises(BadInput, match=message):
        load(QUADRATIC, settings)


@pytest.mark.long
@pytest.mark.parametrize("setting", ["codec.kind=rotated", TRACKING, PUSH_SUM, f"{PUSH_SUM} codec.kind=int8"])
def test_plan_has_the_costs_of_the_ledger(setting):
    """Without fading nothing is random; compressing takes longer than the local step."""
    radio = (
        *LOSSY,
        "radio.snr_db=40",
        "radio.fading=none",
        "device.cycles_per_sample=1e5",
        "device.idle_power_w=0",
        "training.batch_size=1",
    )
    experiment = load(QUADRATIC, ("rounds=3", "data.num_features=3000", *radio, *setting.split()))
    plan, run = make_plan(experiment), rehearse(experiment)
    assert plan.run.joules == pytest.approx(sum(map(run.joules, range(8))), rel=0.01)
    assert plan.bytes_per_frame == len(run.said[0][0][2])
    cycles = 1e5 + (4 * 70 * 3072 if "rotated" in setting else 0)
    assert run.reports[0][0].cost.compute_j == pytest.approx(1e-10 * cycles)
    assert [one.name for one in plan.aggregation.alternatives] == ["gossip, 1 step"]
    assert plan.theory.agreement is None


def test_own_method_runs():
    own = (f"aggregation.method={ROOT}/examples/lab/method.py:Wary", "rounds=3")
    plain = final("rounds=3", PLAIN)
    np.testing.assert_allclose(final(*own, "aggregation.reach=1e9"), plain, atol=1e-6)
    assert np.abs(final(*own, "aggregation.reach=0.01") - plain).max() > 0.01


BROKEN = """\
import hearsay

class Short(hearsay.Method):
    def message(self, x, step): return x[1:]
    def update_(self, x, answers, step): pass

class Returns(hearsay.Method):
    def update_(self, x, answers, step): return x + 1

class Idle(hearsay.Method):
    def update_(self, x, answers, step): pass

class Shrinks(hearsay.Method):
    def update_(self, x, answers, step): x *= 0.9

class Counts(hearsay.Method):
    steps = 0
    def update_(self, x, answers, step):
        self.steps += 1
        answers.mix_(x, 1 / (1 + self.steps))

class Forgets(Counts):
    def state_dict(self): return {}

class Hoards(Counts):
    def begin_round(self, x): self.late = object()

def nothing(): pass
"""


@pytest.mark.parametrize(
    ("name", "error", "message"),
    [
        ("Short", BadInput, r"its message is \(49,\); expected a tensor of shape \(50,\)"),
        ("Returns", BadInput, "change x in place"),
        ("nothing", BadInput, "return a hearsay.Method"),
        ("Idle", AssertionError, "no closer"),
        ("Shrinks", AssertionError, "although they are equal"),
        ("Forgets", AssertionError, "a resumed run differs"),
        ("Hoards", AssertionError, "self.late"),
    ],
)
def test_broken_contracts(tmp_path, name, error, message):
    (tmp_path / "broken_methods.py").write_text(BROKEN)
    with pytest.raises(error, match=message):
        testing.check_method(f"{tmp_path}/broken_methods.py:{name}")


def test_a_method_needs_no_state_dict(tmp_path):
    (tmp_path / "broken_methods.py").write_text(BROKEN)
    testing.check_method(f"{tmp_path}/broken_methods.py:Counts")


def test_example_keeps_the_contract():
    testing.check_method(f"{ROOT}/examples/lab/method.py:Wary", {"reach": 5.0})
