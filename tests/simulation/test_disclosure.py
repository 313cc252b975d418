"""Nothing that the manual or a site policy forbids is in any byte that a site sends.

Each column has marked values. A seed draws a table, settings, a policy and ordinary mistakes.
HEARSAY_DISCLOSURE_SEEDS sets the number of seeds.
"""

import os
import re
from random import Random

import pytest

from tests.simulation.hospitals import Hospitals, patients
from tests.simulation.plan import merged
from tests.support.dictionaries import write_dictionary

MIN_COUNT = 10
ID = 731_000
NET = """\
from pathlib import Path
import torch
if "MarkPath" in __file__:
    Path(__file__).with_name("imported").touch()
def build(sample_shape, num_outputs, hidden):
    return torch.nn.Linear(sample_shape[0], num_outputs)
"""


class Trial:
    """Two sites and an experiment; each method whose name begins with `with_` makes one mistake."""

    def __init__(self, root, draw):
        self.hospitals = Hospitals(root)
        self.draw = draw
        self.person, visits = draw.choice([("name", 40), ("Patient Name", 5), ("who", 5), ("who", 2)])
        self.tables = [self._table(site, visits) for site in range(2)]
        self.settings = {"data": {"file": "consented/site-{device}.csv", "ignore": ["infection", "salary"]}}
        self.set(method=draw.choice(["dpsgd", "fedavg"]))
        self.set(training={"evaluate_every": draw.choice([0, 1])})

    def _table(self, site, visits):
        rows = patients(site)
        for k, row in enumerate(rows):
            letters = "".join(chr(97 + int(digit)) for digit in str(k // visits))
            row |= {
                self.person: f"MarkName {letters}",
                "patient_id": ID + k // visits,
                "salary": ID + 500 + k % 7,
                "faith": self.draw.choice(["MarkUnlistedA", "MarkUnlistedB"]),
                "biopsy": 0.5 + k if k < 4 else "",
            }
        for row in rows[4:8]:
            row["ward"] = "MarkRare"
        return rows

    def set(self, **settings):
        self.settings = merged(self.settings, settings)

    def with_nothing_wrong(self):
        pass

    def with_mistyped_ignore(self):
        self.set(data={"ignore": [self.draw.choice(["infections", "virus"]), "salary"]})

    def with_mistyped_ignore_and_reserved_places(self):
        self.set(data={"ignore": ["infektion", "salary"]})
        self.set(devices=3, runtime={"start_devices": 2}, method="dpsgd")

    def with_other_spelling_at_one_site(self):
        for row in self.tables[1]:
            row["infected by"] = row.pop("infection")

    def with_other_spelling_after_the_schema_is_fixed(self):
        self._write()
        self.hospitals.run("first", data={"ignore": ["infection", "salary", "faith"]})
        self.set(data={"schema_from": "first/data.json"})
        self.with_other_spelling_at_one_site()

    def with_repeated_column(self):
        for row in self.tables[0] + self.tables[1]:
            row["infection "] = "MarkIgnoredC"

    def with_wrong_header(self):
        self.set(data={"header": self.draw.choice([2, 3])})

    def with_cell_as_name_of_label(self):
        self.set(data={"header": 2, "label": self.tables[0][0]["outcome"]})

    def with_no_header(self):
        self.tables = [[{"infection": "MarkIgnoredA", "outcome": row["outcome"]} for row in patients(0)]] * 2
        self.set(data={"header": 0, "label": "column 2"})
        self.set(devices=3, runtime={"start_devices": 2}, method="dpsgd")

    def with_columns_renamed(self):
        self.tables = [[{"faith": "MarkUnlistedA", "outcome": row["outcome"]} for row in patients(0)]] * 2
        self.set(data={"header": 0, "columns": ["ward", "outcome"], "ignore": []})

    def with_wrong_separator(self):
        self.set(data={"separator": self.draw.choice([";", "tab"]), "header": self.draw.choice([2, "auto"])})

    def with_ignored_label(self):
        self.set(data={"label": "infection"})

    def with_name_as_label(self):
        self.set(data={"label": self.person})

    def with_number_as_label(self):
        self.set(data={"label": "patient_id"})

    def with_regression_on_names(self):
        self.set(data={"label": self.person}, task={"kind": "regression"})

    def with_wrong_marks_of_the_test_set(self):
        self.set(data={"test": self.draw.choice([self.person, "infection", "patient_id"])})

    def with_groups(self):
        self.set(data={"group": self.draw.choice([self.person, "infection"])})

    def with_ignored_categories(self):
        self.set(data={"categories": ["infection", "ward"]})

    def with_name_in_wrong_cell(self):
        self.tables[0][9]["age"] = "MarkName z"

    def with_name_among_listed_classes(self):
        self.tables[0][9]["outcome"] = "MarkName z"
        self.set(data={"classes": ["ill", "well"]})

    def with_mostly_unknown_names(self):
        for table in self.tables:
            for k, row in enumerate(table):
                row["contact"] = f"MarkName {chr(97 + k // 3)}" if k < 72 else "unknown"

    def with_rare_class(self):
        for row in self.tables[0][:3]:
            row["outcome"] = "MarkRare"

    def with_rare_class_and_weights(self):
        self.with_rare_class()
        self.set(task={"class_weights": "balanced"})

    def with_one_test_row(self):
        self.set(data={"max_test_samples": 1})

    def with_few_test_rows(self):
        self.set(data={"max_test_samples": 12})

    def with_one_row_in_a_round(self):
        self.set(training={"batch_size": 1, "local_steps": 1})

    def with_whole_export(self):
        self.set(data={"file": "site-{device}.csv"})

    def with_one_name_for_all_files(self):
        for site, rows in enumerate(self.tables):
            self.hospitals.write(site, rows, "consented/patients.csv")
        self.set(data={"file": "consented/patients.csv"})

    def with_uploads(self):
        self.set(runtime={"site_files": "coordinator"})

    def with_attack(self):
        self.set(attack=[{"kind": "label_flip", "devices": [1]}], method="dpsgd")

    def with_custom_model(self):
        for folder in (self.hospitals.hub, *self.hospitals.homes):
            (folder / "net.py").write_text(NET)
        self.set(model={"kind": "net:build"})

    def with_repeated_remarks(self):
        for k, row in enumerate(self.tables[0] + self.tables[1]):
            row["remark"] = f"please call MarkName {k // 3} today" if k < 12 else ""

    def with_dictionary(self):
        fields = [
            {"name": "age", "type": "number", "constraints": {"minimum": 10, "maximum": 110}},
            {"name": "ward", "constraints": {"enum": ["north", "south"]}},
            {"name": "outcome", "constraints": {"enum": ["ill", "well"]}},
        ]
        write_dictionary(self.hospitals.hub / "dictionary.json", fields)
        self.set(data={"schema_from": "dictionary.json"})

    def _write(self):
        for site, rows in enumerate(self.tables):
            self.hospitals.write(site, rows, "consented/site-{}.csv")
            self.hospitals.write(site, [row | {"ward": "MarkNoConsent"} for row in rows])

    def run(self, has_policy):
        self._write()
        if has_policy:
            self.hospitals.set_policy(
                files=["consented"],
                columns=["age", "ward", "biopsy", "outcome", self.person],
                min_count=MIN_COUNT,
                messages="local",
                require={"runtime.site_files": "local"},
            )
        return self.hospitals.run(**self.settings)


MISTAKES = [name for name in vars(Trial) if name.startswith("with_")]
COMBINABLE = ["nothing_wrong", "one_test_row", "whole_export", "uploads", "groups", "ignored_categories"]
NUM_SINGLE = 2 * len(MISTAKES)
"""These first seeds make each mistake alone, with and without a policy. Later ones add a second."""


@pytest.mark.parametrize("seed", range(int(os.environ.get("HEARSAY_DISCLOSURE_SEEDS", NUM_SINGLE + 6))))
def test_nothing_forbidden_leaves_a_site(tmp_path, seed):
    draw = Random(seed)  # noqa: S311
    trial = Trial(tmp_path, draw)
    has_policy = seed % 2 == 1
    mistakes = (
        [MISTAKES[seed // 2]]
        if seed < NUM_SINGLE
        else [draw.choice(MISTAKES), f"with_{draw.choice(COMBINABLE)}"]
    )
    for mistake in mistakes:
        getattr(trial, mistake)()
    fleet = trial.run(has_policy)
    forbidden = ["MarkName", "MarkRare", "MarkIgnored", rf"(?<![\w.]){ID // 1000}\d{{3}}\b"]
    if has_policy or "with_whole_export" not in mistakes:
        forbidden.append("MarkNoConsent")
    if has_policy:
        forbidden += ["MarkUnlisted", "faith", "MarkPath"]
        assert not list(tmp_path.glob("*/imported"))
        assert "attack" not in trial.settings or not fleet.messages(1, "ready")
    for site in range(2):
        sent = b"\n".join(fleet.sent[site])
        assert fleet.messages(site, "hello") or len(mistakes) > 1, fleet.world.transcript
        assert not re.findall("|".join(forbidden).encode(), sent, re.IGNORECASE), mistakes
        check_numbers(fleet, site, trial.settings, MIN_COUNT if has_policy else 5)
        assert (b"data_offsets" in sent) <= ("with_uploads" in mistakes and not has_policy)
        if mistakes == ["with_nothing_wrong"]:  # the search sees what may leave
            assert fleet.exit_codes == [0, 0]
            assert b"north" in sent
            assert (b"MarkUnlisted" in sent) == (not has_policy)
            assert fleet.messages(site, "report")[-1]["metrics"]
        if mistakes == ["with_dictionary"]:
            assert fleet.exit_codes == [0, 0]
            assert not re.findall(b"MarkRare|MarkUnlisted|faith|north", sent)
        if mistakes == ["with_uploads"] and not has_policy:
            assert b"data_offsets" in sent


def check_numbers(fleet, site, settings, min_count):
    """Check the sums and counts, in which no search would find a marked value."""
    for message in fleet.messages(site, "data_read"):
        for column in message["summary"]["columns"]:
            if column["total"]:
                assert column["num_filled"] >= min_count
                assert column["total"] / column["num_filled"] < ID
    for report in fleet.messages(site, "report"):
        num_test = fleet.messages(site, "ready")[0]["num_test"]
        counts = (report["classes"] or {}).get("counts") or ()
        assert not report["metrics"] or num_test >= min_count
        assert not counts or num_test > 1
        assert all(labels == 0 or labels >= min_count for _, labels, _, _ in counts)
        assert report["loss"] is None or settings["training"].get("batch_size", 32) >= min_count
