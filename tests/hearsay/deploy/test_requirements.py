"""A project's requirements.txt, as the image gets it."""

import pytest

from hearsay.deploy.requirements import Requirements
from protocol.errors import BadInput
from tests.support import ROOT


@pytest.fixture
def read(tmp_path):
    def read(text, encoding="utf-8"):
        (tmp_path / "requirements.txt").write_bytes(text.encode(encoding))
        return Requirements.read(tmp_path / "requirements.txt", "2.13.0")

    return read


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_packages_and_options_stay(read, encoding):
    lines = [
        "--extra-index-url https://wheels.invalid/simple",
        "tqdm>=4; python_version > '3.8'",
        "torchvision",
        "lab[plots] @ git+https://git.invalid/lab.git@main#egg=lab",
        "https://wheels.invalid/a-1.0-py3-none-any.whl",
    ]
    text = (
        "# für das Labor\r\n\r\n" + "  # why\r\n".join(lines) + "\r\nsix==1.16.0 \\\r\n    --hash=sha256:ab"
    )
    assert read(text, encoding).lines == [*lines, "six==1.16.0 --hash=sha256:ab"]


@pytest.mark.parametrize(
    ("line", "warns"),
    [
        ("torch", False),
        ("Torch>=2.1", False),
        ("torch==2.13.0+cu130", False),
        ("torch==2.4.0", True),
        ("torch<2 --hash=sha256:ab", True),
        ("torch @ https://wheels.invalid/torch-2.4.0-cp311-cp311-linux_x86_64.whl", True),
        ("./wheels/torch-2.4.0+cpu-cp311-cp311-linux_x86_64.whl", True),
    ],
)
def test_image_keeps_its_torch(read, capsys, line, warns):
    assert read(f"six\n{line}\n").lines == ["six"]
    warning = capsys.readouterr().err
    assert bool(warning) == warns
    assert ("line 2: " in warning and "keeps torch 2.13.0" in warning) == warns


@pytest.mark.parametrize(
    ("line", "extras"),
    [
        ("hearsay==0.6.0", set()),
        ("Hearsay[node, pretrained]", {"node", "pretrained"}),
        ("hearsay[wandb] @ file:///gone/hearsay", {"wandb"}),
        ("-e git+https://git.invalid/lab/fork.git@abc#egg=hearsay", set()),
        ("git+https://git.invalid/lab/hearsay.git", set()),
        ("dist/hearsay-0.7.0-py3-none-any.whl[phy]", {"phy"}),
        (f"-e {ROOT}", set()),
    ],
    ids=["pinned", "extras", "frozen", "egg", "git", "wheel", "checkout"],
)
def test_hearsay_is_never_taken_from_elsewhere(read, line, extras):
    requirements = read(line)
    assert (requirements.lines, requirements.extras) == ([], extras)


def test_included_and_local_files_are_collected(read, tmp_path, capsys):
    for name in ("more", "wheels", "lab"):
        (tmp_path / name).mkdir()
    (tmp_path / "more/base.txt").write_text("six\n-c pins.txt\n-r ../requirements.txt\n")
    (tmp_path / "more/pins.txt").write_text("six==1.16.0\ntorch==2.13.0\n")
    wheel = tmp_path / "a-1.0-py3-none-any.whl"
    wheel.touch()
    requirements = read(f"-r more/base.txt\n--find-links=wheels\n{wheel.name}\n-e ./lab[x]\n-e .\n")
    assert requirements.lines == [
        "six",
        "--find-links ./local/0/folder",
        f"./local/1/{wheel.name}",
        "./local/2/folder[x]",
    ]
    assert list(requirements.copies.values()) == [tmp_path / "wheels", wheel, tmp_path / "lab"]
    assert requirements.constraints == ["six==1.16.0"]
    assert "line 5: . is not installed" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("six\nnumpy=2.1", r"line 2: numpy=2\.1 is not a requirement; write NAME or NAME==VERSION"),
        ("./gone.whl", r"line 1: there is no .*gone\.whl"),
        ("-r gone.txt", r"gone\.txt: cannot be read"),
    ],
)
def test_bad_lines_are_refused(read, text, message):
    with pytest.raises(BadInput, match=message):
        read(text)
