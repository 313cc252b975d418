"""The size limit of a site's log, without a coordinator."""

import pytest

from hearsay.standalone.past import Past
from hearsay.standalone.site_log import trim
from node.host.site_folder import SiteFolder
from protocol.stored.site import read_site
from tests.simulation import invariants
from tests.simulation.plan import Fault, Plan
from tests.simulation.standalone import Standalone


def test_sites_with_trimmed_logs_return_and_are_merged():
    settings = {"rounds": 80, "data": {"num_features": 100}, "log": {"max_site_bytes": 100_000}}
    with Standalone.run(Plan("standalone", (Fault("kill", 1, 40, lasts_s=1),), settings, 0.1)) as fleet:
        invariants.sites_keep_their_models(fleet)
        assert [process.exit_code for process in fleet.processes.values()] == [0, 0, 0]
        assert (fleet.summary.valid, fleet.summary.rounds, fleet.summary.devices_lost) == (True, 80, ())
        (accident,) = fleet.summary.accidents
        (warning,) = set(fleet.summary.warnings) - {accident}
        assert "has removed earlier rounds" in warning
        site = SiteFolder(folder := fleet.site_folder(1), read_site(folder))
        files, before = list(folder.glob("site-log/*.jsonl")), Past.read(site)
        assert sum(file.stat().st_size for file in files) < 50_000
        assert sum(trim(file, 10**9) for file in files) > 0
        after = Past.read(site)
        assert after.spent_j == pytest.approx(before.spent_j) != 0
        assert (after.num_processes, after.done, after.fingerprint) == (2, before.done, before.fingerprint)
