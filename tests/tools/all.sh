#!/usr/bin/env bash
# Runs every share of .ci/run, and goes on after a failure. A later call omits the tests that have passed on this source.
cd "$(dirname "$0")/../.."
. tests/tools/stages.sh

# These tests seldom start processes, and run in simulated time, so they can use what the containers leave idle.
computing=(
    tests/coordinator/schedule/test_schedule_figures.py
    tests/hearsay/{cli/test_link_bench.py,planning/test_profile_plans.py}
    tests/node/{aggregation,policy,test_budgets_kept.py}
    tests/protocol/{link,radio/test_shannon.py}
    tests/runs/test_{checkpoint_state,combinations,fuzz}.py
    tests/simulation/test_{evaluation,metered,new_sites,site_outcomes,without_coordinator}.py
)

stage_computing() {
    PYTEST_TIMEOUT=1800 nice make test-files FILES="${computing[*]}" TEST_WORKERS=logical || return
    # So can the compiler. If this build fails, the stage host-cuda repeats it and reports the error.
    nice .venv/bin/python -m tests.tools.host_cuda true || true
}

stage_shares() {
    make test-files FILES=
}

PASSED=$(progress_folder)/tests
export PASSED
# The images take minutes to build, even if all their tests have passed.
containers_passed=$PASSED-in-containers-$(files_with docker | xargs cat | sha256sum | cut -c -16)
has_failed=0
trap finish EXIT

run_stage programs
if [ -e "$containers_passed" ]; then
    run_stage install
else
    install_and_start_containers
    [ -z "$containers" ] || try_stage computing
    try_stage containers
    if [[ ${results[-1]} = *passed ]]; then touch "$containers_passed"; fi
fi
try_stage shares
try_stage host-cuda
exit $has_failed
