"""Reading a site policy, and checking an experiment against it."""

import re

import pytest

from protocol.errors import BadInput, PolicyRefusal
from protocol.experiment.files.resolve import parse
from protocol.experiment.site_policy.checks import check_code, check_files, check_settings, file_hash
from protocol.experiment.site_policy.policy import SitePolicy, read_site_policy

PRIVATE = {"epsilon": 3, "secret": True}


@pytest.fixture
def read(tmp_path):
    def read(text):
        (tmp_path / "policy.toml").write_text(text)
        return read_site_policy(tmp_path / "policy.toml")

    return read


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ('colums = ["age"]', "did you mean 'columns'"),
        ('files = "a.csv"', "expected a list of paths"),
        ("min_count = true", "expected a whole number"),
        ("min_count = 0", "at least 1"),
        ("max_epsilon = 0", "a number above 0"),
        ("max_epsilon = true", "a number above 0"),
        ("max_total_epsilon = nan", "a number above 0"),
        ('messages = "site"', '"coordinator" or "local"'),
        ('allow = ["attacks"]', '"attack"'),
        ('components = {net.py = "sha256:00"}', "quoted file names"),
        ("[require]\nrounds = 3\nmin_count = 5", "move it to the top"),
        ('require."privacy.noise" = {min = 1}', "did you mean 'privacy."),
        ('require."runtime.site_files" = "lokal"', "'local'"),
        ("require.rounds = {minimum = 1}", "min = NUMBER"),
        ("require.rounds = {min = 3, max = 2}", "swap"),
        ("require.rounds = {}", "integer"),
        ("require.privacy.noise_multiplier = true", "expected a number"),
        ('require."data.file" = "a.csv"', "list it in files"),
    ],
)
def test_a_mistyped_policy_gets_a_remedy(read, text, remedy):
    with pytest.raises(BadInput, match=f"policy.toml: .*{re.escape(remedy)}"):
        read(text)


@pytest.mark.parametrize(
    ("text", "accepted", "refused"),
    [
        ("require.rounds = {min = 2, max = 4}", {"rounds": 4}, {"rounds": 5}),
        ("require.rounds.min = 2", {"rounds": 2}, {"rounds": 1}),
        ("require.devices = {one_of = [3, 5]}", {"devices": 5}, {"devices": 4}),
        ('require."model.local" = ["4"]', {"model": {"local": ["4"]}}, {}),
        ("require.runtime.checkpoint_every.max = 9", {"runtime": {"checkpoint_every": 9}}, {}),
        ('require."model.start_from" = ""', {}, {"model": {"start_from": "runs/first"}}),
        ("", {}, {"data": {"kind": "cifar10"}}),
        ("max_epsilon = 3", {"privacy": PRIVATE}, {}),
        ("max_total_epsilon = 3", {"privacy": PRIVATE}, {"privacy": PRIVATE | {"secret": False}}),
        ("max_epsilon = 3", {"privacy": PRIVATE}, {"privacy": PRIVATE | {"delta": 0.01}}),
        ("max_epsilon = 3\nrequire.privacy.delta.max = 0.01", {"privacy": PRIVATE | {"delta": 0.01}}, {}),
        ("", {}, {"fault": [{"kind": "slow", "devices": [0], "round": 0, "wall_s": 1}]}),
        ('allow = ["downloads"]', {"data": {"kind": "cifar10"}}, {"log": {"max_site_bytes": 1}}),
        ('columns = ["age"]', {}, {"data": {"kind": "leaf", "file": "site-{device}"}}),
        ('columns = ["age"]', {}, {"data": {"kind": "table", "file": "all.csv"}, "model": {"kind": "mlp"}}),
    ],
)
def test_settings_are_checked(read, text, accepted, refused):
    check_settings(read(text), parse(accepted, source=""))
    with pytest.raises(PolicyRefusal):
        check_settings(read(text), parse(refused, source=""))


@pytest.mark.parametrize("name", ["ok-1/link.csv", "ok-1/../all.csv", "ok-10/a.csv"])
def test_no_path_leads_out_of_a_listed_folder(read, tmp_path, name):
    policy = read('files = ["ok-{device}"]')
    (tmp_path / "ok-1").mkdir()
    (tmp_path / "ok-1/link.csv").symlink_to(tmp_path / "all.csv")
    check_files(policy, {"data.file": tmp_path / "ok-1/a.csv"}, 1)
    with pytest.raises(PolicyRefusal) as refused:
        check_files(policy, {"data.file": tmp_path / name}, 1)
    assert str(tmp_path) not in refused.value.shared


def test_imported_files_need_approval_too(tmp_path):
    (tmp_path / "net.py").write_text("import blocks")
    (tmp_path / "blocks.py").write_text("raise SystemExit")
    policy = SitePolicy(components={file.name: file_hash(file) for file in tmp_path.glob("*.py")})
    components = {"model.kind": f"{tmp_path}/net.py:build"}
    check_code(policy, components)
    (tmp_path / "blocks.py").write_text("raise SystemExit(1)")
    with pytest.raises(PolicyRefusal, match=r'add "blocks\.py"'):
        check_code(policy, components)
    with pytest.raises(PolicyRefusal, match="installed module"):
        check_code(policy, {"model.kind": "torch.nn:Linear"})
