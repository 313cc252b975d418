"""Downloads by the hub's real client, from a hub in memory."""

from hashlib import sha256
from threading import Event

import httpx2
import pytest
from huggingface_hub import constants, set_client_factory
from huggingface_hub.utils import _http

from node.workloads.pretrained import hub
from protocol.errors import BadInput
from protocol.experiment.sections.learning import Model
from protocol.host.progress import on_progress

MODEL = Model(kind="pretrained", name="owner/model")
FILES = {"config.json": b"{}", "model.safetensors": bytes(2_000_000), "own.py": b"1", "weights.bin": b"2"}


class Hub:
    """Has one model."""

    commit, is_reachable, num_requests = "a" * 40, True, 0

    def __init__(self):
        self.has_begun, self.may_continue = Event(), Event()
        self.may_continue.set()

    def __call__(self, request):
        self.num_requests += 1
        path = request.url.path
        if not self.is_reachable:
            raise httpx2.ConnectError("no route")
        if MODEL.name not in path or "nowhere" in path:
            code = "RevisionNotFound" if MODEL.name in path else "RepoNotFound"
            return httpx2.Response(404, headers={"X-Error-Code": code})
        if "/tree/" in path:
            tree = [
                {"type": "file", "path": name, "size": len(content), "oid": sha256(content).hexdigest()[:40]}
                for name, content in FILES.items()
            ]
            return httpx2.Response(200, json=tree)
        if "/api/" in path:
            return httpx2.Response(200, json={"id": MODEL.name, "sha": self.commit})
        content = FILES[path.rpartition("/")[2]]
        headers = {"X-Repo-Commit": self.commit, "ETag": sha256(content).hexdigest()}
        headers["Content-Length"] = str(len(content))
        return httpx2.Response(
            200, content=self._send(content) if request.method == "GET" else b"", headers=headers
        )

    def _send(self, content):
        yield content[:1]
        if len(content) > 1000:
            self.has_begun.set()
            assert self.may_continue.wait(60)
        yield content[1:]


@pytest.fixture
def remote(tmp_path, monkeypatch):
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path / "hub"))
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
    remote = Hub()
    set_client_factory(lambda: httpx2.Client(transport=httpx2.MockTransport(remote)))
    yield remote
    set_client_factory(_http.default_client_factory)


def test_one_download_with_progress_and_without_code(remote, monkeypatch, capsys):
    monkeypatch.setattr(hub, "PROGRESS_WALL_S", 0)
    folder = hub.locate(MODEL)
    assert sorted(file.name for file in folder.iterdir()) == ["config.json", "model.safetensors"]
    assert "2 of 2 MB" in capsys.readouterr().err
    remote.commit, remote.num_requests = "b" * 40, 0
    assert hub.revision_of(MODEL) == "a" * 40
    assert hub.locate(MODEL.model_copy(update={"revision": "a" * 40})) == folder
    assert not remote.num_requests
    assert hub.revision_of(MODEL.model_copy(update={"revision": "b" * 40})) == "b" * 40


def test_progress_is_reported_before_the_first_chunk_is_complete(remote):
    remote.may_continue.clear()
    with on_progress(lambda: remote.has_begun.is_set() and remote.may_continue.set()):
        assert (hub.locate(MODEL) / hub.WEIGHTS).read_bytes() == FILES[hub.WEIGHTS]


def test_an_interrupt_leaves_no_partial_file(remote, tmp_path):
    def interrupt():
        if remote.has_begun.is_set():
            assert list(tmp_path.rglob("*.incomplete"))
            raise KeyboardInterrupt

    remote.may_continue.clear()
    with pytest.raises(KeyboardInterrupt), on_progress(interrupt):
        hub.locate(MODEL)
    assert not list(tmp_path.rglob("*.incomplete"))
    remote.may_continue.set()
    assert (hub.locate(MODEL) / hub.WEIGHTS).read_bytes() == FILES[hub.WEIGHTS]


def test_without_a_network_the_cache_of_other_programs_serves(remote):
    from huggingface_hub import snapshot_download

    remote.is_reachable = False
    with pytest.raises(BadInput, match=r"cannot be downloaded \(no route\)"):
        hub.locate(MODEL)
    remote.is_reachable = True
    folder = snapshot_download(MODEL.name)
    remote.is_reachable = False
    assert str(hub.locate(MODEL)) == folder


@pytest.mark.parametrize("revision", ["", "v1"])
def test_the_hubs_cache_alone_serves_a_model_that_was_downloaded_once(
    remote, monkeypatch, tmp_path, revision
):
    from huggingface_hub import hf_hub_download

    model = MODEL.model_copy(update={"revision": revision})
    folder = hub.locate(model)
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "of-another-host"))
    remote.is_reachable = False
    assert hub.locate(model) == folder
    assert hf_hub_download(MODEL.name, hub.CONFIG, revision=revision or None, local_files_only=True) == str(
        folder / hub.CONFIG
    )


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"name": "owner/other"}, "no such model"),
        ({"name": "a/b/c"}, "neither a folder nor"),
        ({"revision": "nowhere"}, "no revision nowhere"),
    ],
)
def test_unknown_names_are_one_line(remote, changes, words):
    with pytest.raises(BadInput, match=rf"^model.name = .*{words}.*$"):
        hub.locate(MODEL.model_copy(update=changes))


def test_a_model_that_cannot_fit_is_not_downloaded(remote, monkeypatch, tmp_path):
    monkeypatch.setattr(hub, "free_memory_bytes", lambda: 10**6)
    with pytest.raises(BadInput, match=r"need 0\.002 GB"):
        hub.locate(MODEL)
    assert not list(tmp_path.rglob("*.safetensors"))
