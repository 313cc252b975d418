"""Made-up results for the papers' comparisons."""

import hearsay
from coordinator.results.summary import Summary
from hearsay.papers.comparison import Run


def experiments_of(comparison):
    """Return the experiment of each arm and seed."""
    files = comparison.experiments()
    return {
        (arm.name, seed): hearsay.load_experiment(*files[comparison.run_name(arm, seed)])
        for arm in comparison.arms
        for seed in comparison.seeds
    }


def fake_run(arm, folder, experiment, summary):
    """Return a run that is not in its folder."""
    run = Run(arm, folder)
    run.experiment, run.summary = experiment, summary
    return run


def summary(**changes):
    """Return a summary of default values, apart from the given changes."""
    usual = {
        name: field.default if not field.is_required() else 0 for name, field in Summary.model_fields.items()
    }
    usual |= {"run_id": "r", "run_dir": "d", "how": "finished", "transport": "memory", "clock": "virtual"}
    usual |= {"valid": True, "invalid_reason": "", "devices_lost": (), "pids": (), "joules_per_device": ()}
    return Summary(**(usual | {"joules_per_link": {}, "packets_sent": 100} | changes))
