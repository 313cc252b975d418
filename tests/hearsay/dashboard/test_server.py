"""`hearsay serve` and `--live` as processes: who is answered, what is sent, and how they end."""

import json
import signal
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit
from urllib.request import urlopen

import psutil
import pytest

from hearsay.dashboard.serving.address import listen
from protocol.errors import EXIT_BAD_INPUT
from tests.support.logs import STARTED
from tests.support.pages import PATIENT_SERVER, below, get_json, rounds_of, server_events, write_run
from tests.support.runs import RUN_WALL_S, alive, end_session, wait_until

pytestmark = pytest.mark.processes


@pytest.fixture
def serve(commands):
    """Yield a function that starts `hearsay serve`, and returns its process and its address."""
    servers = []

    def start(*arguments, code="from hearsay.cli.app import app; app()"):
        servers.append(commands.python(code, "serve", *arguments))
        return servers[-1], servers[-1].stdout.readline().split()[-1]

    yield start
    for server in servers:
        end_session(server)


def ask(url, path, method="GET", **headers):
    """Return the answer to a request; unless it names a cookie, it has one with the token of the URL."""
    headers.setdefault("Cookie", urlsplit(url).query)
    with closing(HTTPConnection(urlsplit(url).netloc, timeout=RUN_WALL_S)) as connection:
        connection.request(method, path, headers=headers)
        answer = connection.getresponse()
        answer.read()
        return answer


def open_events(url, query):
    return urlopen(below(url, f"api/events?{query}"), timeout=RUN_WALL_S)  # noqa: S310


@pytest.mark.long
def test_frames_are_served_until_a_dashboard_confirms_the_end(tmp_path, serve):
    write_run(tmp_path, [STARTED, *rounds_of([0])])
    server, url = serve(tmp_path, "--port", "0", code=PATIENT_SERVER)
    with open_events(url, "linger&run=.") as answer:
        events = server_events(answer)
        next(events)
        server.send_signal(signal.SIGINT)
        assert any(name == "end" for name, _ in events)
        assert len(get_json(below(url, "api/frames?run=."))) == 1
    assert server.wait(RUN_WALL_S) == 0


def test_server(tmp_path, serve):
    served = tmp_path / "served"
    write_run(served / "a", [STARTED, *rounds_of([0])])
    write_run(tmp_path / "beside", [STARTED])
    server, url = serve(served, "--port", "0")
    assert urlsplit(url).hostname == "127.0.0.1"
    assert "script-src 'self' 'sha256-" in ask(url, "/").getheader("Content-Security-Policy")
    assert ask(url, "/api/runs", "POST").status == 405
    for path in ("/api/run?run=../beside", f"/api/frames?run={tmp_path}/beside", "/static/../server.py"):
        assert ask(url, path).status == 404
    assert [frame["round"] for frame in get_json(below(url, "api/frames?run=a"))] == [1]

    with open_events(url, "run=a&run=b") as answer:
        events = server_events(answer)
        assert [next(events)[0] for _ in range(2)] == ["runs", "run"]
        with (served / "a" / "events.jsonl").open("a") as log:
            log.writelines(f"{event.model_dump_json()}\n" for event in rounds_of([1]))
        assert any(data.get("rounds") == 2 for _, data in events)
        write_run(served / "b", [STARTED])
        assert any(data.get("id") == "b" for _, data in events)
        server.send_signal(signal.SIGINT)
        assert list(events)[-1] == ("end", {})
    assert (*server.communicate(timeout=RUN_WALL_S), server.returncode) == ("", "", 0)


def test_every_route_needs_the_token(tmp_path, serve):
    write_run(tmp_path / "a", [STARTED])
    _, url = serve(tmp_path, "--port", "0")
    routes = ("/", "/api/runs", "/api/run?run=a", "/api/frames?run=a", "/static/main.js")
    for route in (*routes, "/api/events?run=a", "/?token=", "/?token=wr%C3%B6ng"):
        for cookie in ("", "hearsay=", "hearsay=wröng"):
            refused = ask(url, route, Cookie=cookie)
            assert (refused.status, refused.getheader("Set-Cookie")) == (403, None)

    cookies = set()
    for host, prefix in {"localhost:1": "", "localhost:2": "", "hub.test": "/user/ann/proxy/8750"}.items():
        page = ask(url, f"{prefix}/?{urlsplit(url).query}", Host=host, Cookie="")
        cookie, *attributes = page.getheader("Set-Cookie").split("; ")
        assert (page.status, attributes) == (200, ["HttpOnly", "SameSite=Lax"])
        with_stale = f"{cookie}; {cookie.partition('=')[0]}=of-an-earlier-server"
        assert {ask(url, prefix + one, Host=host, Cookie=with_stale).status for one in routes} == {200}
        cookies.add(cookie)
    assert len(cookies) == 3, "tunnels to several servers must not replace each other's cookies"


def test_each_server_has_a_new_token():
    with listen("127.0.0.1", 0) as one, listen("127.0.0.1", 0) as other:
        assert one.url == f"http://127.0.0.1:{one.port}/?token={one.token}"
        assert one.token != other.token


def test_default_port_is_the_next_free_one():
    with listen("127.0.0.1", None) as one, listen("127.0.0.1", None) as other:
        assert one.port != other.port


def test_bad_input(shell, small, tmp_path):
    write_run(tmp_path / "run", [STARTED])
    with listen("127.0.0.1", 0) as used:
        for arguments, why in (
            (("serve", tmp_path / "absent/runs"), "no such folder"),
            (("serve", small), "no such folder"),
            (("serve", tmp_path / "run", "--port", used.port), "is in use"),
            (("serve", tmp_path / "run", "--port", 65_536), "<= 65535"),
            (("run", small, "--out", tmp_path / "new", "--live", "--port", used.port), "is in use"),
            (("run", small, "--out", tmp_path / "new", "--port", used.port), "without --live"),
        ):
            code, stdout, stderr = shell(*arguments)
            assert (code, stdout, stderr.count("\n"), why in stderr) == (EXIT_BAD_INPUT, "", 1, True), stderr
    assert not (tmp_path / "new").exists()


def live_url(run):
    return next(line for line in run.process.stderr if "http://" in line).split()[-1]


@pytest.mark.long
def test_live_page_sees_the_end_of_its_run(hearsay, small, hold):
    hold.after(1)
    slow = 'fault=[{kind="slow",devices=[2],round=0,rounds=12,wall_s=0.5}]'
    run = hearsay(small, "rounds=12", slow, options=["--live", "--port", "0"])
    url = live_url(run)
    with open_events(url, "run=.") as answer:
        events = server_events(answer)
        assert any(data.get("rounds") for _, data in events)
        hold.release()
        last = [data for name, data in events if name == "run"][-1]
    code, stdout, _ = run.finish()
    assert (code, last["status"], last["stragglers"]["devices"]) == (0, "finished", [2])
    assert last["summary"].items() <= json.loads(stdout).items()


@pytest.mark.long
def test_run_outlives_its_page(hearsay, small, hold):
    hold.after(1)
    run = hearsay(small, options=["--live", "--port", "0"])
    run.wait_for_round(0)
    [server] = [one for one in psutil.Process(run.process.pid).children() if "--attached" in one.cmdline()]
    server.kill()
    hold.release()
    code, stdout, _ = run.finish()
    assert (code, json.loads(stdout)["rounds"]) == (0, 6)


@pytest.mark.long
def test_page_ends_with_a_killed_coordinator(hearsay, small):
    run = hearsay(small, "rounds=1000000", options=["--live", "--port", "0"])
    live_url(run)
    [server] = [one for one in psutil.Process(run.process.pid).children() if "--attached" in one.cmdline()]
    run.process.kill()
    wait_until(lambda: not alive([server.pid]))
