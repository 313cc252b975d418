"""What a site without a policy sends of its data, with and without privacy."""

import json
import re
import shlex
from contextlib import chdir

import numpy as np
import pytest
from PIL import Image

from coordinator.control.start.data_agreement import DataAgreement
from node.workloads.data.datasets import open_data
from protocol.data.labels import LabelCounts
from protocol.data.schema import DataSummary, SampleForm
from protocol.data.stored import read_data
from protocol.errors import EXIT_CANNOT_JOIN, BadInput, PolicyRefusal
from protocol.experiment.files.overrides import with_overrides
from protocol.experiment.files.resolve import parse
from protocol.experiment.site_policy.checks import check_settings
from protocol.experiment.site_policy.policy import SitePolicy
from protocol.wire.messages.from_device import DataRead
from tests.simulation.hospitals import Hospitals, patients
from tests.simulation.plan import COORDINATOR
from tests.support.dictionaries import write_dictionary

PRIVATE = {"privacy": {"epsilon": 3}, "training": {"batch_size": 512}}
TABLE = {"kind": "table", "file": "my site-{device}.csv", "label": "outcome"}


@pytest.fixture
def hospitals(tmp_path):
    return Hospitals(tmp_path)


def summary_of(fleet, site):
    [message] = fleet.messages(site, "data_read")
    return message["summary"]


def with_outcomes(site, **sizes):
    rows = patients(site, sum(sizes.values()))
    outcomes = [name for name, size in sizes.items() for _ in range(size)]
    return [row | {"outcome": outcome} for row, outcome in zip(rows, outcomes, strict=True)]


@pytest.mark.parametrize("policy", [None, {"messages": "coordinator"}])
def test_no_value_of_a_single_row_leaves(hospitals, policy):
    for site in range(2):
        rows = [row | {"test": "", "dose": 0} for row in patients(site)]
        for row in rows[:3] * (site == 0):
            row |= {"ward": "MarkRare", "test": 48213.5, "dose": 7001}
        hospitals.write(site, rows)
    if policy:
        hospitals.set_policy(**policy)
    fleet = hospitals.run()
    assert fleet.exit_codes == [0, 0]
    columns = {column["name"]: column for column in summary_of(fleet, 0)["columns"]}
    assert [text for text, _ in columns["ward"]["categories"]] == ["north", "south"]
    assert sum(size for _, size in columns["ward"]["categories"]) == columns["ward"]["num_filled"]
    assert [columns[name].get("total", 0) for name in ("test", "dose")] == [0, 0]
    assert not re.search(b"MarkRare|48213", b"".join(fleet.sent[0]))
    limits = {column.name: column.limits for column in read_data(fleet.folder).encoding.columns}
    assert limits["test"] == limits["dose"] == (-1, 1)


@pytest.mark.parametrize(("standardise", "feature"), [(True, 1), (False, 9)])
def test_withheld_numbers_keep_their_place_among_the_features(hospitals, standardise, feature):
    for site, home in enumerate(hospitals.homes):
        x = np.random.default_rng(site).normal(size=(100, 4))
        x[:, :2] = 0
        x[:3, : site + 1] = 9  # like the border of scanned digits
        np.savez(home / f"site-{site}.npz", x=x, y=x[:, 3] > 0)
    data = {"file": "site-{device}.npz", "label": "", "ignore": [], "standardise": standardise}
    fleet = hospitals.run(data=data)
    assert fleet.exit_codes == [0, 0]
    with chdir(hospitals.homes[1]):
        opened = open_data(experiment("privacy.epsilon=0", data=data | {"kind": "table"}), "classes", 1)
        inputs = opened.example(read_data(fleet.folder).encoding, num_samples=100)
    assert inputs.shape[1] == 4
    assert inputs[:, :2].amax(0).tolist() == [feature, feature]


def test_rare_class_of_images_is_not_named(hospitals):
    for site, home in enumerate(hospitals.homes):
        for name, size in {"ill": 10, "well": 10, "MarkRare": 2 * (site == 0)}.items():
            for number in range(size):
                file = home / f"images-{site}/{name}/{number}.png"
                file.parent.mkdir(parents=True, exist_ok=True)
                Image.new("L", (8, 8), 10 * number + len(name)).save(file)
    data = {"kind": "image_folder", "file": "images-{device}", "label": "", "ignore": []}
    fleet = hospitals.run(data=data)
    assert "list all in data.classes; or remove the rows of MarkRare" in fleet.output(0)
    assert "such as MarkRare/0.png, are almost blank" in fleet.output(0)
    assert b"MarkRare" not in b"".join(fleet.sent[0])
    (hospitals.homes[0] / "images-0/MarkRare/0.png").write_text("damaged")
    fleet = hospitals.run("damaged", data=data)
    assert "MarkRare/0.png" in fleet.output(0)
    assert "an image cannot be read" in fleet.output(COORDINATOR)
    assert b"MarkRare" not in b"".join(fleet.sent[0])


@pytest.mark.parametrize("num_rare", [1, 4])
def test_rare_class_trains_with_all_its_rows_and_is_balanced(hospitals, num_rare):
    hospitals.write(0, with_outcomes(0, well=163 - num_rare, ill=num_rare))
    hospitals.write(1, with_outcomes(1, well=140, ill=20))
    fleet = hospitals.run(task={"class_weights": "balanced"})
    assert fleet.exit_codes == [0, 0]
    sent = summary_of(fleet, 0)
    assert sent["labels"]["values"] == [["well", 165]]
    assert sent["train_classes"] == [["well", 130]]
    assert sent["num_train"] + sent["num_test"] == 163
    ill, well = read_data(fleet.folder).encoding.class_weights
    assert 10 < ill / well < 16  # about 242 against 18 training rows


def test_class_that_nobody_else_names_is_refused_without_its_name(hospitals):
    hospitals.write(0, with_outcomes(0, well=80, ill=80, MarkRare=3))
    fleet = hospitals.run()
    assert fleet.exit_codes[0] == EXIT_CANNOT_JOIN
    assert "list all in data.classes; or remove the rows of MarkRare" in fleet.output(0)
    assert b"MarkRare" not in b"".join(fleet.sent[0])
    fleet = hospitals.run("named", data={"classes": ["well", "ill", "MarkRare"]})
    assert fleet.exit_codes == [0, 0]


def test_run_says_if_its_scaling_has_rows_that_a_site_has_removed():
    def summary(fingerprint):
        labels = LabelCounts(num_samples=20, shape=(), is_whole=True, largest=1, values=((0, 10), (1, 10)))
        sizes = {"num_train": 16, "num_test": 4, "form": SampleForm(shape=(2,)), "labels": labels}
        read = DataSummary(is_local=True, fingerprint=fingerprint, label_kind="classes", **sizes)
        return DataRead(summary=read)

    agreement = DataAgreement(parse({"devices": 2}, source="f"), spares_others=True)
    for device, fingerprint in (0, "a"), (1, "b"), (1, "without the rare rows"):
        agreement.add(device, summary(fingerprint))
    agreement.admit(1)
    [warning] = agreement.admitted[1].warnings
    assert "come from its earlier rows" in warning


def test_site_whose_classes_are_all_rare_takes_part(hospitals):
    hospitals.write(0, with_outcomes(0, a=4, b=4, c=4))
    hospitals.write(1, with_outcomes(1, a=50, b=50, c=50))
    fleet = hospitals.run(task={"decision_rule": "balanced"})
    assert fleet.exit_codes == [0, 0]
    assert not summary_of(fleet, 0)["labels"].get("values")
    assert read_data(fleet.folder).encoding.class_shares == pytest.approx([1 / 3] * 3, abs=0.02)


def test_private_sites_send_the_same_for_other_values(hospitals):
    def run(name, scale, num_ill):
        for site, home in enumerate(hospitals.homes):
            x = scale * np.random.default_rng(site).normal(size=(100, 3))
            np.savez(home / f"site-{site}.npz", x=x, y=np.where(np.arange(100) < num_ill, "ill", "well"))
        fleet = hospitals.run(name, data={"file": "site-{device}.npz", "label": "", "ignore": []}, **PRIVATE)
        assert fleet.exit_codes == [0, 0]
        assert not fleet.summary.epsilon_caveats
        assert "shapes and names, but no statistics" in fleet.output(0)
        assert not any(report.get("loss") or report.get("metrics") for report in fleet.messages(0, "report"))
        return summary_of(fleet, 0) | {"fingerprint": ""}

    assert run("first", 1, 50) == run("second", 100, 20)


@pytest.mark.parametrize("model", ["mlp", "tabular"])
def test_private_regression_leaves_its_labels_unscaled(hospitals, model):
    for site, home in enumerate(hospitals.homes):
        x = np.random.default_rng(site).normal(size=(100, 3))
        np.savez(home / f"site-{site}.npz", x=x, y=500 + x[:, 0])
    settings = {"task": {"kind": "regression"}, "model": {"kind": model, "hidden": [4]}}
    fleet = hospitals.run(
        data={"file": "site-{device}.npz", "label": "", "ignore": []}, **settings, **PRIVATE
    )
    assert fleet.exit_codes == [0, 0]
    schema = read_data(fleet.folder).encoding
    assert (schema.label_scaling, schema.labels.offsets, schema.warnings) == ((), (), ())
    assert "not scaled in the labels" in fleet.output(0)


def test_hash_of_a_private_site_confirms_no_guess(hospitals):
    fields = [
        {"name": "age", "type": "number", "constraints": {"minimum": 0, "maximum": 120}},
        {"name": "outcome", "type": "string", "constraints": {"enum": ["ill", "well"]}},
    ]
    file = write_dictionary(hospitals.hub / "dictionary.json", fields, public=True)
    hospitals.write(1, patients(0))
    settings = {"data": {"schema_from": str(file), "ignore": []}}
    first, again = (
        read_data(hospitals.run(name, **settings, **PRIVATE).folder) for name in ("first", "again")
    )
    assert first.fingerprints == again.fingerprints
    assert len(set(first.fingerprints)) == 2  # although both sites have the same rows


@pytest.mark.filterwarnings("ignore:The given NumPy array is not writable")  # large simulated frames
def test_private_hashed_texts_need_a_dictionary_only_for_other_columns(hospitals):
    data = {"encoder": "hashing", "text": "ward"}
    fleet = hospitals.run(data=data, **PRIVATE)
    assert "needs a data dictionary for the columns age," in fleet.output(COORDINATOR)
    fleet = hospitals.run("texts", data=data | {"ignore": ["infection", "age"]}, **PRIVATE)
    assert fleet.exit_codes == [0, 0]


def experiment(*overrides, **table):
    return with_overrides(table, ["privacy.epsilon=1", *overrides], source="f", tell=lambda _: None)


def test_refusal_of_a_private_table_has_the_command_that_drafts_a_dictionary():
    with pytest.raises(BadInput, match="needs a data dictionary") as raised:
        experiment(data=dict(TABLE))
    assert shlex.split(str(raised.value).split("`")[1]) == [
        *("hearsay", "init", "draft", "--data", "my site-{device}.csv"),
        *("--label", "outcome", "--draft-dictionary", "my site-0.csv"),
    ]
    assert not experiment("privacy.secret=false", data=dict(TABLE)).hides_statistics


@pytest.mark.parametrize("setting", ["task.class_weights=balanced", "task.decision_rule=balanced"])
def test_private_images_are_not_balanced(setting):
    with pytest.raises(BadInput, match="would reveal the sizes of the classes"):
        experiment(setting, data={"kind": "image_folder", "file": "images"})


def test_only_built_in_data_are_repeatable():
    built_in = experiment()
    assert (built_in.privacy.secret, built_in.privacy.test_scores) == (False, "coordinator")
    copied = json.loads(built_in.model_dump_json(include={"recipe", "privacy"}, exclude_defaults=True))
    own = experiment(**copied, data={"kind": "image_folder", "file": "images"})
    assert (own.privacy.secret, own.privacy.test_scores) == (True, "local")


def test_a_single_site_sends_nothing_of_a_table_that_is_called_common(hospitals):
    for site in range(2):
        hospitals.write(site, patients(site), "patients.csv")
    fleet = hospitals.run(data={"file": "patients.csv"}, devices=3, runtime={"start_devices": 1})
    assert "no second site shows that data.file is common" in fleet.output(0)
    assert not fleet.messages(0, "data_read")


def test_sites_compare_a_common_folder_before_its_classes_leave(hospitals):
    for site, home in enumerate(hospitals.homes):
        for k in range(24):
            folder = home / "images" / ("usual" if k > 2 else "MarkRare")
            folder.mkdir(parents=True, exist_ok=True)
            Image.new("L", (8, 8), 5 * k + site).save(folder / f"{k}.png")
    fleet = hospitals.run(data={"kind": "image_folder", "file": "images", "label": "", "ignore": []})
    assert "have different data" in fleet.output(COORDINATOR)
    assert b"MarkRare" not in b"".join(fleet.sent[0] + fleet.sent[1])


@pytest.mark.parametrize("required", [{"privacy.secret": True}, {"privacy.test_scores": "local"}])
def test_a_required_protection_is_not_met_by_a_run_without_privacy(required):
    with pytest.raises(PolicyRefusal, match="must be"):
        check_settings(SitePolicy(require=required), parse({}, source="f"))
    check_settings(SitePolicy(require=required), parse({"privacy": {"epsilon": 1}}, source="f"))
