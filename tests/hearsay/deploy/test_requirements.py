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


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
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


def test_frozen_parts_of_torch_are_left_out(read):
    frozen = "nvidia-cublas==13.1\nnvidia-nccl-cu12==2.2\ntriton==3.0\nnvidia-ml-py==12\n"
    assert read(frozen + "--extra-index-url https://download.pytorch.org/whl/cu128").lines == [
        "nvidia-ml-py==12"
    ]


def test_included_and_local_files_are_collected(read, tmp_path, capsys):
    for name in ("more", "lab/lab.egg-info"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "more/base.txt").write_text("six\n-r ../requirements.txt\n")
    (tmp_path / "more/pins.txt").write_text("tqdm==4.66\ntorch==2.13.0\n")
    wheel = "a-1.0-py3-none-any.whl"
    for name in (wheel, "patients.csv", "lab/setup.py", "lab/lab.egg-info/PKG-INFO"):
        (tmp_path / name).touch()
    lines = [
        "-c more/pins.txt",
        "-r more/pins.txt",
        "-r more/base.txt",
        "--find-links=.",
        "-e lab[x]",
        "-e .",
    ]
    requirements = read("\n".join([*lines, f"{wheel} ; python_version > '3'"]))
    assert requirements.lines == [
        "tqdm==4.66",
        "six",
        "--find-links ./local/0",
        "./local/1[x]",
        f"./local/2/{wheel}; python_version > '3'",
    ]
    assert requirements.constraints == ["tqdm==4.66"]
    assert requirements.copies == {
        f"local/0/{wheel}": tmp_path / wheel,
        "local/1/setup.py": tmp_path / "lab/setup.py",
        f"local/2/{wheel}": tmp_path / wheel,
    }
    assert "line 6: . is not installed" in capsys.readouterr().err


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
