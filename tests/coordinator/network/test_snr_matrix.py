"""Mean SNRs from a matrix file."""

import numpy as np
import pytest

from coordinator.network.network import lay_out, row
from coordinator.network.snr_matrix import read_snr_matrix
from protocol.errors import BadInput
from protocol.experiment.experiment import Experiment
from protocol.experiment.files.toml_file import dump, load
from protocol.experiment.sections.graph import Graph
from protocol.experiment.sections.radio import Radio

EDGES = [(0, 1), (1, 2)]
GOOD = [[0.0, 12.5, -3.0], [12.5, 0.0, 7.25], [-3.0, 7.25, 0.0]]


@pytest.fixture
def write(tmp_path):
    def write(text):
        path = tmp_path / "snr.txt"
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        return str(path)

    return write


def fault(file, num_devices=3, edges=EDGES):
    """Return the error message for a file, after checking that it is one line that names the file."""
    with pytest.raises(BadInput) as caught:
        read_snr_matrix(file, num_devices, edges)
    message = str(caught.value)
    assert message.startswith(f"radio.snr_file = {file}: ")
    assert len(message.splitlines()) == 1
    return message


@pytest.mark.parametrize(
    "text",
    [
        "0 12.5 -3\n12.5 0 7.25\n-3 7.25 0\n",
        "0,12.5,-3\n12.5,0,7.25\n-3,7.25,0",
        "0, 12.5,\t-3,\n 12.5 ,0 7.25\n\n-3   7.25   0\n",
        "# dB, measured at night\n0 12.5 -3  # device 0\n12.5 0 7.25\n#\n-3 7.25 0\n",
        "0 12.5 -3\r\n12.5 0 7.25\r\n-3 7.25 0\r\n",
        "0 1.25e1 -3\n+12.5 0 725e-2\n-3.00 7.25 -0\n",
        "\ufeff0,12.5,-3\n12.5,0,7.25\n-3,7.25,0",
    ],
    ids=["white-space", "commas", "both", "comments", "windows", "every-way-of-writing", "byte-order-mark"],
)
def test_matrix_formats(write, text):
    matrix = read_snr_matrix(write(text), 3, EDGES)
    assert matrix.tolist() == GOOD


def test_asymmetric_matrix(write):
    assert read_snr_matrix(write("0 12.5 -3\n10 0 7.25\n99 -4 0\n"), 3, [*EDGES, (0, 2)]).tolist() == [
        [0, 12.5, -3],
        [10, 0, 7.25],
        [99, -4, 0],
    ]


def test_rows_are_senders_and_columns_receivers(write):
    """Row i, column j is the SNR of i's signal at j, and both ends of the link know it."""
    asked = Experiment(
        devices=3, graph=Graph(kind="star"), radio=Radio(snr="matrix", snr_file=write("0 9 8\n7 0 6\n5 4 0"))
    )
    network = lay_out(asked)
    assert network.graph.edges[0, 1]["mean_snr_db"] == {0: 7, 1: 9}
    assert network.graph.edges[0, 2]["mean_snr_db"] == {0: 5, 2: 8}
    assert [(link.mean_snr_db, link.mean_snr_there_db) for link in row(network, 0)] == [(7, 9), (5, 8)]
    assert [(link.mean_snr_db, link.mean_snr_there_db) for link in row(network, 2)] == [(8, 5)]


def test_unknown_snr_without_link(write):
    matrix = read_snr_matrix(write("nan 12.5 nan\n12.5 -inf 7.25\ninf 7.25 0\n"), 3, EDGES)
    assert matrix[0, 1] == 12.5


@pytest.mark.parametrize("there", [True, False])
@pytest.mark.parametrize(
    ("snr_db", "shown"),
    [
        ("nan", "nan"),
        ("inf", "inf"),
        ("-inf", "-inf"),
        ("1e999", "inf"),
        # Finite in decibels, but infinite or 0 as ratios.
        ("4000", "4000"),
        ("-4000", "-4000"),
        ("201", "201"),
        ("-101", "-101"),
    ],
)
def test_snr_out_of_range(write, snr_db, shown, there):
    good_bad = (snr_db, "12.5") if there else ("12.5", snr_db)
    message = fault(write("0 {} 0\n{} 0 7\n0 7 0\n".format(*good_bad)))
    direction = "0 to 1" if there else "1 to 0"
    assert message.endswith(f"from {direction} has {shown} dB; must be >= -100 and <= 200 dB")


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "has 0 rows of no numbers, expected 3 of 3"),
        ("# nothing\n\n", "has 0 rows of no numbers, expected 3 of 3"),
        ("0 1\n1 0\n", "has 2 rows of 2 numbers, expected 3 of 3"),
        ("0 1 2\n1 0 2\n", "has 2 rows of 3 numbers, expected 3 of 3"),
        ("0 1\n1 0\n2 2\n", "has 3 rows of 2 numbers, expected 3 of 3"),
        ("0 1 2\n1 0\n2 2 0\n", "has 3 rows of 2 or 3 numbers, expected 3 of 3"),
        ("0 1 5\n1 0 2\n2 2 0\n0 0 0\n", "has 4 rows of 3 numbers, expected 3 of 3"),
        ("0 1 2 1 0 2 2 2 0\n", "has 1 rows of 9 numbers, expected 3 of 3"),
        ("0 1 2\n1 0 # 2\n2 2 0\n", "has 3 rows of 2 or 3 numbers, expected 3 of 3"),
    ],
)
def test_matrix_of_wrong_size(write, text, says):
    assert fault(write(text)).endswith(says)


@pytest.mark.parametrize("word", ["loud", "0x10", "1:2", "-", "12dB", "1.2.3"])
def test_invalid_number_is_named(write, word):
    message = fault(write(f"0 1 2\n1 0 {word}\n2 2 0\n"))
    assert "not a matrix of numbers" in message
    assert f"'{word}'" in message


def test_unreadable_file(tmp_path, write):
    message = fault(str(tmp_path / "none.txt"))
    assert "cannot be read" in message
    assert "No such file or directory" in message
    assert "Is a directory" in fault(str(tmp_path))
    assert "is not text in UTF-8" in fault(write(b"0 1 \x81\n"))


def test_matrix_of_single_device(write):
    assert read_snr_matrix(write("0\n"), 1, []).tolist() == [[0.0]]


def snrs_db(experiment):
    return [snr_db for _, _, snr_db in lay_out(experiment).graph.edges(data="mean_snr_db")]


@pytest.fixture
def study(tmp_path):
    """Write an experiment and its matrix to a folder."""
    folder = tmp_path / "study"
    folder.mkdir()
    np.savetxt(folder / "snr.txt", GOOD)
    (folder / "e.toml").write_text(
        'devices = 3\n[graph]\nkind = "star"\n[radio]\nsnr = "matrix"\nsnr_file = "logs/../snr.txt"\n'
    )
    return folder / "e.toml"


def test_path_is_relative_to_experiment(study, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    experiment = load(study.relative_to(tmp_path))
    assert experiment.radio.snr_file == str(study.parent / "snr.txt")
    assert snrs_db(experiment) == [{0: 12.5, 1: 12.5}, {0: -3.0, 2: -3.0}]
    copied = tmp_path / "resolved.toml"
    copied.write_text(dump(experiment))
    assert load(copied) == experiment  # the resolved copy of a run's folder points to the same file


def test_file_from_command_line(study, monkeypatch):
    monkeypatch.chdir(study.parent)
    other = study.parent / "other.txt"
    np.savetxt(other, 2 * np.array(GOOD))
    experiment = load(study, ["radio.snr_file=other.txt"])
    assert experiment.radio.snr_file == str(other)
    assert snrs_db(experiment) == [{0: 25.0, 1: 25.0}, {0: -6.0, 2: -6.0}]


def test_no_file_by_default(tmp_path):
    (tmp_path / "e.toml").write_text("devices = 3\n")
    assert load(tmp_path / "e.toml").radio.snr_file == ""


def test_unused_matrix_is_not_read(tmp_path):
    nowhere = str(tmp_path / "none.txt")
    lay_out(Experiment(devices=3, radio=Radio(snr_file=nowhere)))
    with pytest.raises(BadInput, match=r"cannot be read"):
        lay_out(Experiment(devices=3, graph=Graph(), radio=Radio(snr="matrix", snr_file=nowhere)))
