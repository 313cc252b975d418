"""Edge lists and SNR matrices that networkx, pandas and numpy have written."""

import networkx as nx
import numpy as np
import pandas as pd
import pytest

from coordinator.network.edge_list import read_edges, read_weighted_edges
from coordinator.network.snr_matrix import read_snr_matrix
from protocol.errors import BadInput

GRAPH = nx.Graph([(2, 0), (0, 3), (3, 1), (1, 2)])
EDGES = list(GRAPH.edges)
WEIGHTED = nx.Graph((a, b, {"weight": a + 0.5, "colour": "#f00; a, b"}) for a, b in EDGES)
EDGE_WRITERS = {
    "networkx": lambda file: nx.write_edgelist(GRAPH, file),
    "networkx, commas": lambda file: nx.write_edgelist(GRAPH, file, delimiter=","),
    "networkx, weights in dicts": lambda file: nx.write_edgelist(WEIGHTED, file),
    "networkx, weights": lambda file: nx.write_weighted_edgelist(WEIGHTED, file),
    "pandas": lambda file: nx.to_pandas_edgelist(GRAPH).to_csv(file),
    "pandas, no index": lambda file: nx.to_pandas_edgelist(GRAPH).to_csv(file, index=False),
    "pandas, spaces": lambda file: nx.to_pandas_edgelist(GRAPH).to_csv(file, sep=" "),
    "pandas, no names": lambda file: pd.DataFrame(EDGES).to_csv(file),
    "pandas, own names": lambda file: pd.DataFrame(EDGES, columns=["node 1", "node 2"]).to_csv(file),
    "pandas, weights first": lambda file: nx.to_pandas_edgelist(WEIGHTED)[
        ["weight", "colour", "source", "target"]
    ].to_csv(file),
    "numpy": lambda file: np.savetxt(file, EDGES, header="from to"),
    "numpy, binary": lambda file: np.save(file, EDGES),
}

SNR_DB = np.array([[np.nan, 12.5, -3], [10, np.nan, 7.25], [9, -4, np.nan]])
FRAME = pd.DataFrame(SNR_DB)
SITES = ["roof", "main hall", "yard"]
MATRIX_WRITERS = {
    "numpy": lambda file: np.savetxt(file, SNR_DB, delimiter=",", header="dB; at night"),
    "numpy, binary": lambda file: np.save(file, SNR_DB),
    "pandas": FRAME.to_csv,
    "pandas, no index": lambda file: FRAME.to_csv(file, index=False),
    "pandas, no header": lambda file: FRAME.to_csv(file, header=False),
    "pandas, tabs": lambda file: FRAME.to_csv(file, header=False, index=False, sep="\t"),
    "pandas, decimal commas": lambda file: FRAME.to_csv(file, sep=";", decimal=","),
    "pandas, tabs and decimal commas": lambda file: FRAME.to_csv(file, sep="\t", decimal=","),
    "typed, tabs and commas": lambda file: file.write_text("nan,12.5,-3\n10\tnan\t7.25\n9,-4\t\tnan"),
    "pandas, printed": FRAME.to_string,
    "pandas, named index": FRAME.rename_axis("sender").to_csv,
    "pandas, names": pd.DataFrame(SNR_DB, SITES, SITES)[sorted(SITES)].to_csv,
    "pandas, numbered names": FRAME.add_prefix("rx ").add_prefix("tx ", axis=0)[::-1].to_csv,
    "networkx, own order": nx.to_pandas_adjacency(nx.DiGraph(SNR_DB), [2, 0, 1]).to_csv,
}


@pytest.mark.parametrize("writer", EDGE_WRITERS)
def test_edges(tmp_path, capsys, writer):
    file = tmp_path / "edges.npy"  # numpy insists on the suffix; only the content counts
    EDGE_WRITERS[writer](file)
    assert sorted(map(sorted, read_edges(file, 4))) == [[0, 2], [0, 3], [1, 2], [1, 3]]
    assert ("graph.weights" in capsys.readouterr().err) == ("weights" in writer)


@pytest.mark.parametrize(
    "write",
    [
        lambda file: nx.write_adjlist(GRAPH, file),
        lambda file: pd.DataFrame(EDGES).to_csv(file, header=False),
        lambda file: np.savetxt(file, nx.to_numpy_array(GRAPH)),
        lambda file: file.write_text("0 1 3\n1 2 0\n2 3 1\n3 0 2\n"),
        lambda file: file.write_text("id,a,b\n0,1,2\n1,2,3\n"),
    ],
    ids=["adjacency list", "index without header", "adjacency matrix", "two neighbours", "unknown names"],
)
def test_other_tables_are_not_taken_for_edges(tmp_path, write):
    write(tmp_path / "edges")
    with pytest.raises(BadInput, match=r"edges:\d: .*source and target"):
        read_edges(tmp_path / "edges", 4)


def test_decimal_commas_in_rows_with_different_numbers_of_tabs(tmp_path):
    file = tmp_path / "edges"
    file.write_text("Links\nsource\ttarget\tweight\tnote\n0\t1\t0,5\t\n1\t2\t0,25\troof\n")
    assert read_weighted_edges(file, 3) == [(0, 1, 0.5), (1, 2, 0.25)]
    file.write_text("source\ttarget\tweight\tnote\n0\t1\t0,5\n1\t2\t0,25\troof\n")
    with pytest.raises(BadInput, match=r"edges:2: '0 1 0\.5' is not an edge"):
        read_weighted_edges(file, 3)


@pytest.mark.parametrize("writer", MATRIX_WRITERS)
def test_matrix(tmp_path, writer):
    file = tmp_path / "snr.npy"
    MATRIX_WRITERS[writer](file)
    np.testing.assert_array_equal(read_snr_matrix(str(file), 3, [(0, 1)]), SNR_DB)


@pytest.mark.parametrize(
    ("write", "says"),
    [
        (lambda file: FRAME.to_csv(file, sep=" "), "3 rows of 2 numbers"),
        (lambda file: FRAME[[2, 0, 1]].to_csv(file, index=False), "the same labels"),
        (lambda file: file.write_text("source,target,snr\n0,1,9\n1,2,9\n2,0,9"), "list of links"),
        (lambda file: np.save(file, SNR_DB.astype(object)), "array of numbers"),
        (lambda file: np.save(file, SNR_DB[0]), r"shape \(3,\)"),
    ],
)
def test_unclear_matrix_is_refused(tmp_path, write, says):
    write(tmp_path / "snr.npy")
    with pytest.raises(BadInput, match=says):
        read_snr_matrix(str(tmp_path / "snr.npy"), 3, [])


def test_title_comments_and_minus_signs(tmp_path):
    (tmp_path / "snr").write_text("Links of 2024;\n\n#NOTE! 3 4\n#N/A;1,5 #OK? seen\n\N{MINUS SIGN}2;0\n")
    np.testing.assert_array_equal(read_snr_matrix(str(tmp_path / "snr"), 2, []), [[np.nan, 1.5], [-2, 0]])


@pytest.mark.parametrize(
    ("text", "first_row"),
    [("0,5,7\n1,0,8\n2,6,0", [0, 5, 7]), ("0\t\t5\t7\n1\t4\t\t8\n2\t6\t9\t", [np.nan, 5, 7])],
)
def test_first_column_has_labels_only_if_there_is_one_too_many(tmp_path, text, first_row):
    (tmp_path / "snr").write_text(text)
    np.testing.assert_array_equal(read_snr_matrix(str(tmp_path / "snr"), 3, [])[0], first_row)


def test_matrix_with_mixed_separators_is_refused(tmp_path):
    (tmp_path / "snr").write_text("0,5\t7\n1,0\t8\n2,6\t0")
    with pytest.raises(BadInput, match=r"radio\.snr_file"):
        read_snr_matrix(str(tmp_path / "snr"), 3, [])
