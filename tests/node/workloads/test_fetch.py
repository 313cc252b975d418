"""Downloads of data sets: once per machine, checksums, server faults, interrupts."""

import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from hashlib import md5
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from node.__main__ import main
from node.workloads.images.fetch import download, fetch
from node.workloads.images.files import find, read
from node.workloads.images.store import open_images
from node.workloads.language import text
from protocol.errors import BadInput, RunError
from protocol.host.progress import on_progress
from protocol.host.storage.files import holding_lock
from tests.support import ROOT
from tests.support.image_files import archive, packed, small_cifar, small_fashion

FASHION, FASHION_CONTENTS = small_fashion()
CIFAR, CIFAR_CONTENTS = small_cifar()
PUBLISHED = {name + ".gz": packed(data) for name, data in FASHION_CONTENTS.items()} | {
    CIFAR.archive: archive(CIFAR_CONTENTS)
}
WAIT_WALL_S = 60


class Mirror:
    """State of a server of small data sets: the requests received, and the faults to simulate."""

    def __init__(self, url):
        self.url = url
        self.requested = []
        self.files = dict(PUBLISHED)
        self.sends_half = False
        self.may_continue = threading.Event()
        self.may_continue.set()
        self.half_sent = threading.Event()


@pytest.fixture
def mirror():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            name = self.path.removeprefix("/")
            mirror.requested.append(name)
            if name not in mirror.files:
                self.send_error(404)
                return
            data = mirror.files[name]
            self.send_response(200)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data[: len(data) // 2])
            mirror.half_sent.set()
            if not mirror.may_continue.wait(WAIT_WALL_S) or mirror.sends_half:
                return
            self.wfile.write(data[len(data) // 2 :])

        def log_message(self, *_):
            pass

    with serving(Handler) as url:
        mirror = Mirror(url)
        yield mirror
        mirror.may_continue.set()


@contextmanager
def serving(handler):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HEARSAY_DATA", str(tmp_path / "data"))
    monkeypatch.setenv("HEARSAY_CACHE", str(tmp_path / "cache"))
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


def left_in(folder):
    return sorted(str(file.relative_to(folder)) for file in folder.rglob("*") if file.is_file())


@pytest.mark.parametrize(("image_set", "contents"), [(FASHION, FASHION_CONTENTS), (CIFAR, CIFAR_CONTENTS)])
def test_download(mirror, folder, capsys, image_set, contents):
    download(image_set, folder, base_url=mirror.url)
    assert mirror.requested == list(image_set.downloads)
    assert left_in(folder) == sorted(f"{image_set.folder}/{name}" for name in image_set.downloads)
    files = find(image_set, folder)
    assert read(image_set, files) == contents
    assert {file.stat().st_mode & 0o777 for file in files.values()} == {0o644}, "a data folder may be shared"
    lines = capsys.readouterr().err.splitlines()
    for name in image_set.downloads:
        assert lines.count(f"node: {name}: 100 % of {len(PUBLISHED[name]) / 1e6:.3g} MB") == 1


def test_download_of_missing_files_only(mirror, folder):
    download(FASHION, folder, base_url=mirror.url)
    (folder / "fashion-mnist" / "t10k-labels-idx1-ubyte.gz").unlink()
    mirror.requested.clear()
    for _ in range(2):
        download(FASHION, folder, base_url=mirror.url)
    assert mirror.requested == ["t10k-labels-idx1-ubyte.gz"]


def test_no_download_if_some_batches_exist(mirror, folder):
    for name in ("data_batch_3.bin", "test_batch.bin"):
        (folder / name).write_bytes(CIFAR_CONTENTS[name])
    download(CIFAR, folder, base_url=mirror.url)
    assert mirror.requested == []


def test_concurrent_downloads(mirror, folder):
    """One call downloads; the others wait, and then find the files."""
    mirror.may_continue.clear()
    with ThreadPoolExecutor(3) as pool:
        downloads = [pool.submit(download, FASHION, folder, base_url=mirror.url) for _ in range(3)]
        assert mirror.half_sent.wait(WAIT_WALL_S)
        mirror.may_continue.set()
        for each in downloads:
            each.result(WAIT_WALL_S)
    assert sorted(mirror.requested) == sorted(FASHION.downloads)


def test_slow_download_reports_progress(mirror, folder):
    """The server sends less than a chunk, and the rest only after a report."""
    mirror.may_continue.clear()
    with on_progress(lambda: mirror.half_sent.is_set() and mirror.may_continue.set()):
        download(CIFAR, folder, base_url=mirror.url)
    assert left_in(folder) == ["cifar-10/cifar-10-binary.tar.gz"]


def test_waiting_for_another_download_reports_progress(mirror, folder):
    with ExitStack() as other:
        other.enter_context(holding_lock(folder))
        with on_progress(other.close):
            download(CIFAR, folder, base_url=mirror.url)
    assert mirror.requested == [CIFAR.archive]


def test_shakespeare_reports_progress_and_keeps_another_file(mirror, folder, monkeypatch):
    mirror.files["input.txt"] = b"To be, or not to be"
    monkeypatch.setattr(text, "SHAKESPEARE_URL", f"{mirror.url}input.txt")
    monkeypatch.setattr(text, "SHAKESPEARE_MD5", md5(mirror.files["input.txt"]).hexdigest())  # noqa: S324
    mirror.may_continue.clear()
    with on_progress(mirror.may_continue.set):
        text.fetch_shakespeare()
    text.fetch_shakespeare()
    assert text.shakespeare().read_bytes() == mirror.files["input.txt"]

    text.shakespeare().write_bytes(b"mine")
    with pytest.raises(BadInput, match="wrong checksum"):
        text.fetch_shakespeare()
    assert (text.shakespeare().read_bytes(), mirror.requested) == (b"mine", ["input.txt"])


def test_wrong_checksum_is_refused(mirror, folder):
    mirror.files["t10k-images-idx3-ubyte.gz"] = packed(b"something else")
    with pytest.raises(BadInput) as error:
        download(FASHION, folder, base_url=mirror.url)
    md5 = FASHION.downloads["t10k-images-idx3-ubyte.gz"]
    assert str(error.value) == (
        f"{mirror.url}t10k-images-idx3-ubyte.gz: wrong checksum, not MD5 {md5}; nothing was kept"
    )
    assert left_in(folder) == [
        "fashion-mnist/train-images-idx3-ubyte.gz",
        "fashion-mnist/train-labels-idx1-ubyte.gz",
    ]


def test_broken_transfer_leaves_no_file(mirror, folder):
    mirror.sends_half = True
    with pytest.raises(RunError, match=r"cifar10: not in .* did not serve it .*hearsay docs data"):
        download(CIFAR, folder, base_url=mirror.url)
    assert left_in(folder) == []
    mirror.sends_half = False
    download(CIFAR, folder, base_url=mirror.url)
    assert left_in(folder) == ["cifar-10/cifar-10-binary.tar.gz"]


def test_missing_file_and_missing_server(mirror, folder):
    mirror.files.clear()
    with pytest.raises(RunError, match="HTTPError"):
        download(CIFAR, folder, base_url=mirror.url)
    with serving(BaseHTTPRequestHandler) as gone:
        pass
    with pytest.raises(RunError, match="ConnectionError"):
        download(CIFAR, folder, base_url=gone)
    assert left_in(folder) == []


def test_server_timeout(mirror, folder, monkeypatch):
    monkeypatch.setattr("node.workloads.images.fetch.DOWNLOAD_TIMEOUT_WALL_S", 0.2)
    mirror.may_continue.clear()
    with pytest.raises(RunError, match="did not serve"):
        download(CIFAR, folder, base_url=mirror.url)
    assert left_in(folder) == []


def test_unwritable_folder(mirror, folder):
    (folder / "cifar-10").write_text("a file where the folder would be")
    with pytest.raises(BadInput, match=r"cannot be written .*HEARSAY_DATA"):
        download(CIFAR, folder, base_url=mirror.url)


def test_fetch_downloads_and_unpacks_once(mirror, folder, tmp_path):
    published = replace(CIFAR, url=mirror.url)
    found = f"cifar10: complete, from {folder}"
    assert fetch(published) == found
    (kept,) = (tmp_path / "cache" / "unpacked").iterdir()
    written = kept.stat().st_mtime_ns
    assert fetch(published) == found
    assert mirror.requested == [CIFAR.archive]
    assert kept.stat().st_mtime_ns == written
    assert len(open_images(published).train_y) == 30


def test_corrupt_local_file_is_not_replaced(mirror, folder):
    (folder / CIFAR.archive).write_bytes(b"mine")
    with pytest.raises(BadInput, match="wrong checksum"):
        fetch(replace(CIFAR, url=mirror.url))
    assert mirror.requested == []
    assert (folder / CIFAR.archive).read_bytes() == b"mine"


# The command `python -m node --fetch`

FETCH = """\
import sys
from dataclasses import replace
sys.path.insert(0, sys.argv[1])
from tests.support.image_files import small_cifar
from node import __main__
from node.workloads.images import catalogue
catalogue.IMAGE_SETS = {"cifar10": replace(small_cifar()[0], url=sys.argv[2])}
sys.exit(__main__.main(["--fetch", sys.argv[3]]))
"""


@pytest.fixture
def fetching(mirror, folder, tmp_path):
    """Start `python -m node --fetch` with a small data set on the mirror."""
    file = tmp_path / "experiment.toml"
    file.write_text('[data]\nkind = "cifar10"\n')
    with subprocess.Popen(
        [sys.executable, "-c", FETCH, str(ROOT), mirror.url, str(file)],
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        yield process
        process.kill()


def test_fetch_command(fetching, folder):
    _, stderr = fetching.communicate(timeout=WAIT_WALL_S)
    assert fetching.returncode == 0
    assert stderr.splitlines()[-2:] == [
        f"node: {CIFAR.archive}: 100 % of {len(PUBLISHED[CIFAR.archive]) / 1e6:.3g} MB",
        f"node: cifar10: complete, from {folder}",
    ]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_fetch_leaves_no_file(mirror, request, folder, number):
    mirror.may_continue.clear()
    process = request.getfixturevalue("fetching")
    assert mirror.half_sent.wait(WAIT_WALL_S)
    (draft,) = left_in(folder)
    process.send_signal(number)
    _, stderr = process.communicate(timeout=WAIT_WALL_S)
    assert process.returncode == 130
    assert stderr.splitlines() == [
        f"node: cifar10 is not in {folder}: downloading it",
        "node: interrupted; no partial file was kept",
    ]
    assert left_in(folder) == [], f"{draft} is gone"


def test_fetch_of_generated_data(mirror, folder, tmp_path, capsys):
    file = tmp_path / "experiment.toml"
    file.write_text("")
    assert main(["--fetch", str(file)]) == 0
    assert capsys.readouterr() == ("", "")
    assert not list(folder.iterdir())
