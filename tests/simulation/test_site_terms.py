"""The terms that hold at a site without a policy."""

import shutil
from functools import partial

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file
from typer.testing import CliRunner

import hearsay
from coordinator.results.folder.run_folder import has_run, new_run_id
from hearsay.cli.app import app
from hearsay.fleet.issuing import update_invitations
from node.workloads.export import export_model
from node.workloads.trained import load_of_run
from protocol.errors import BadInput
from protocol.experiment.files.toml_file import with_values
from protocol.stored.reading import stored_experiment
from tests.simulation.hospitals import Hospitals, patients
from tests.simulation.plan import COORDINATOR, Plan
from tests.simulation.scripts import Scripts
from tests.simulation.system import IMPORTED

UPLOADS = {"site_files": "coordinator"}
PERSONAL = {"hidden": [4], "local": ["1"]}
DRY = {"dry_run": True}


@pytest.fixture
def hospitals(tmp_path):
    return Hospitals(tmp_path)


def approve(hospitals, *options):
    return [CliRunner().invoke(app, ["approve", str(one), *options]).exit_code for one in hospitals.folders]


@pytest.mark.parametrize("rules", [None, {"messages": "local"}], ids=["no policy", "policy without files"])
def test_a_file_outside_the_working_folder_needs_a_link(hospitals, rules):
    if rules:
        hospitals.set_policy(**rules)
    files = [hospitals.write(site, patients(site), "../office/staff-{}.csv") for site in range(2)]
    data = {"file": "../office/staff-{device}.csv"}
    refused = hospitals.run("refused", data=data)
    assert (refused.exit_codes, refused.messages(0, "header_read")) == ([5, 5], [])
    assert "data.file names a file outside the site's working folder" in refused.output(COORDINATOR)
    for home, file in zip(hospitals.homes, files, strict=True):
        (home / file.name).symlink_to(file)
    assert hospitals.run(data=data).exit_codes == [0, 0]


def test_a_drafted_policy_allows_what_the_default_terms_refuse(hospitals):
    for site in range(2):
        hospitals.write(site, patients(site), "../office/staff-{}.csv")
    settings = {
        "data": {"file": "../office/staff-{device}.csv"},
        "privacy": {"noise_multiplier": 2, "secret": False},
    }
    assert hospitals.run("dry", options=DRY, **settings).exit_codes == [5, 5]
    draft = hospitals.run("draft", options=DRY | {"write_policy": True}, **settings)
    assert "Terms that need no policy" in draft.output(0)
    assert hospitals.run(**settings).exit_codes == [0, 0]


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"attack": [{"kind": "label_flip", "devices": [1]}]}, "has [[attack]]"),
        ({"fault": [{"kind": "slow", "devices": [1], "round": 1, "wall_s": 0.1}]}, "has [[fault]]"),
        ({"privacy": {"epsilon": 1, "secret": False}}, "the noise follows from the seed"),
    ],
    ids=["attack", "fault", "seeded"],
)
@pytest.mark.parametrize("has_coordinator", [True, False])
def test_a_site_refuses_what_only_a_simulation_needs(hospitals, settings, reason, has_coordinator):
    shutil.copy(hospitals.homes[0] / "site-0.csv", hospitals.hub)  # for the schema of the invitations
    fleet = hospitals.run(has_coordinator=has_coordinator, **settings)
    assert fleet.exit_codes == [5 if has_coordinator else 2] * 2
    assert reason in fleet.output(0)


def test_only_the_owner_accepts_less_protection_even_under_an_old_run_id(hospitals, monkeypatch):
    monkeypatch.setitem(IMPORTED, new_run_id, lambda _: "always-the-same")
    hospitals.set_policy(adopt="manual")
    assert hospitals.run().exit_codes == [0, 0]
    assert approve(hospitals, "--terms") == [2, 2]
    for approval in ([0, 0], [2, 2]):
        shutil.rmtree(hospitals.hub / "run")
        fleet = hospitals.run(runtime=UPLOADS)
        assert (fleet.exit_codes, fleet.messages(0, "header_read")) == ([5, 5], [])
        assert 'it lacks runtime.site_files = "local"; to accept that, run hearsay approve' in fleet.output(0)
        assert approve(hospitals) == approval  # of the held model
    (settings,) = hospitals.folders[0].glob("disclosures/*/settings.toml")
    assert 'site_files = "local"' in settings.read_text()
    assert approve(hospitals, "--terms") == [0, 0]
    assert hospitals.run("next", runtime=UPLOADS).exit_codes == [0, 0]


def test_personalised_tensors_stay_at_the_site_and_nothing_replaces_them(hospitals, tmp_path):
    settings = {"runtime": UPLOADS, "training": {"momentum": 0.5}}
    first = hospitals.run("first", model=PERSONAL, **settings)
    own = load_file(hospitals.folders[0] / "device-0.safetensors")
    checkpoints = [load_file(file) for file in hospitals.folders[0].glob("checkpoints/*")]
    outside_x = [one for state in checkpoints for one in state.values() if one.shape == own["1.weight"].shape]
    assert len(outside_x) == 2  # the weights and their momentum
    sent = b"".join(first.sent[0])
    assert [one.tobytes() in sent for one in (own["4.weight"], *outside_x)] == [True, False, False]

    experiment = stored_experiment(first.folder)
    for use in (
        lambda: load_of_run(experiment, first.folder, 0),
        lambda: export_model(experiment, first.folder, 0, tmp_path / "export"),
        lambda: hearsay.load(first.folder).model(),
    ):
        with pytest.raises(BadInput, match="stayed at the site of device 0"):
            use()

    again = PERSONAL | {"start_from": "first"}
    evaluation = hospitals.run("evaluation", rounds=0, model=again, **settings)
    assert evaluation.summary.metrics_mean["test_loss"] == pytest.approx(
        first.summary.metrics_mean["test_loss"]
    )
    shared = {"hidden": [4], "start_from": "model"}
    common = hospitals.write(0, patients(0), "all.csv")
    shutil.copy(common, hospitals.homes[1])
    exposing = hospitals.run("exposing", model=shared, data={"file": "all.csv"}, **settings)
    assert "which would leave the site" in exposing.output(COORDINATOR)
    shutil.rmtree(hospitals.folders[0])
    assert "join with the --folder of that run" in hospitals.run("lost", model=again, **settings).output(0)


@pytest.mark.parametrize("has_folder", [True, False])
def test_a_run_with_personalised_tensors_continues_only_from_the_site_folder(hospitals, has_folder):
    settings = {"runtime": UPLOADS | {"outage_wall_s": 1}, "model": PERSONAL, "training": {"momentum": 0.5}}
    hospitals.run(**settings)
    if not has_folder:
        shutil.rmtree(hospitals.folders[0])
        assert "lacks the tensors of model.local" in hospitals.run(rounds=4, **settings).output(0)
        return
    assert "continues after round 2/4" in hospitals.run(rounds=4, **settings).output(0)
    continued = load_file(hospitals.folders[0] / "device-0.safetensors")
    hospitals.run("whole", rounds=4, **settings)
    whole = load_file(hospitals.folders[0] / "device-0.safetensors")
    assert continued["1.weight"].tolist() == whole["1.weight"].tolist()


REMEMBERING = """
import torch
import hearsay

class Remembering(hearsay.Task):
    previous = None

    def loss(self, model, batch):
        x, y = self.previous or batch
        self.previous, self.note = batch, "MarkAttribute"
        return torch.nn.functional.cross_entropy(model(x), y)

    def evaluate(self, model, data):
        return {"loss": torch.nn.functional.cross_entropy(model(data.x), data.y)}
"""


@pytest.mark.parametrize("has_folder", [True, False])
def test_attributes_of_custom_components_stay_at_the_site(hospitals, has_folder):
    for folder in (hospitals.hub, *hospitals.homes):
        (folder / "own.py").write_text(REMEMBERING)
    settings = {"runtime": UPLOADS | {"outage_wall_s": 1}, "task": {"kind": "own:Remembering"}}
    run = partial(hospitals.run, **settings)
    assert b"MarkAttribute" not in b"".join(run().sent[0])
    assert any(b"MarkAttribute" in file.read_bytes() for file in hospitals.folders[0].glob("checkpoints/*"))
    if not has_folder:
        shutil.rmtree(hospitals.folders[0])
        assert "--folder" in run(rounds=4).output(0)
        return
    assert "continues after round 2/4" in run(rounds=4).output(0)
    continued = load_file(hospitals.folders[0] / "device-0.safetensors")
    run("whole", rounds=4)
    np.testing.assert_equal(continued, load_file(hospitals.folders[0] / "device-0.safetensors"))


def test_calibration_on_few_rows_is_refused(hospitals):
    fleet = hospitals.run(runtime=UPLOADS, training={"calibration_rounds": 1, "batch_size": 1})
    assert (fleet.exit_codes, fleet.messages(0, "report")) == ([5, 5], [])
    assert "calibration needs a training.batch_size of at least 5" in fleet.output(0)


def test_personalised_tensors_stay_at_a_server_and_its_client(hospitals):
    settings = {"runtime": UPLOADS, "aggregation": {"kind": "server"}, "model": PERSONAL}
    first = hospitals.run("first", **settings)
    assert first.exit_codes == [0, 0]
    for site, folder in enumerate(hospitals.folders):
        own, sent = load_file(folder / f"device-{site}.safetensors"), b"".join(first.sent[site])
        assert [own[name].tobytes() in sent for name in ("4.weight", "1.weight")] == [True, False]
    settings["model"] = PERSONAL | {"start_from": "first"}
    evaluation = hospitals.run("evaluation", rounds=0, **settings)
    assert evaluation.summary.metrics_mean["test_loss"] == pytest.approx(
        first.summary.metrics_mean["test_loss"]
    )


class TwoLayers(Scripts):
    """Scripts that are started once. The first layer is frozen at `join`, and trained afterwards."""

    def __init__(self, plan):
        super().__init__(plan)
        self.loaded = with_values(self.loaded, {"model.local": tuple(plan.settings["model"]["local"])})
        for real in self.truth.substitutes:
            del self.substitutes[real]

    def on_exit(self, target, process):
        pass

    def _train(self, device):
        model = torch.nn.Sequential(torch.nn.Linear(4, 3).requires_grad_(False), torch.nn.Linear(3, 2))
        optimiser = torch.optim.SGD(model.parameters(), lr=0.1)
        with hearsay.join(
            model, optimiser, self.invitation_of(device), folder=self.site_folder(device)
        ) as peer:
            model.requires_grad_()
            for _ in range(3):
                optimiser.zero_grad()
                model(torch.full((1, 4), device + 1.0)).sum().backward()
                optimiser.step()
                peer.step()


def test_personalised_tensors_of_a_script_stay_at_its_site():
    with TwoLayers.run(Plan("scripts", settings={"devices": 2, "model": {"local": ["0"]}})) as fleet:
        assert fleet.summary.valid
        uploaded = {name for file in fleet.folder.rglob("*.safetensors") for name in load_file(file)}
        assert uploaded == {"1.weight", "1.bias"}
        assert "0.weight" in load_file(fleet.site_folder(0) / "device-0.safetensors")


def test_the_coordinator_reports_bad_input_if_that_has_stopped_all_sites():
    with TwoLayers.run(Plan("scripts", settings={"devices": 2, "model": {"local": []}})) as fleet:
        assert (fleet.processes[0].exit_code, fleet.processes[COORDINATOR].exit_code) == (2, 2)
        assert 'model.shared = ["0"]' in fleet.processes[COORDINATOR].output.splitlines()[-1]
        assert has_run(fleet.folder)


def test_a_service_always_gets_a_site_folder(hospitals, monkeypatch):
    monkeypatch.chdir(hospitals.homes[1])
    update_invitations(hospitals.hub / "invitations", 2, address="127.0.0.1:7470")
    unit = CliRunner().invoke(app, ["render", "systemd", "../hub/invitations/device-1.invitation"]).output
    assert '"--folder=site-1"' in unit
