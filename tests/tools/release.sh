#!/usr/bin/env bash
# Usage: release.sh [PART]...
# Runs what .ci/run leaves out, continues after a failure, and ends with the results and all that was skipped.
set -uo pipefail
cd "$(dirname "$0")/../.."

parts='engines   real clusters of Slurm and Ray on this host
tests     the other tests that CI omits or may skip: studies, optional packages, real GPUs
versions  make test-versions
simulate  make simulate
chaos     make chaos'

box=${DOCKER_BOX:-../shared/dockerbox/run}  # as in .ci/run
bin=$PWD/.venv/extras/bin
pytest=("$bin/python" -m pytest --disable-plugin-autoload -p xdist -p timeout -p hypothesispytest -rfEs --durations 10)
results=()
skips=()
code=0

part_engines() {
    local PATH=$bin:$PWD/.venv/bin:$PATH:/usr/sbin  # the jobs of Slurm call `hearsay`
    command -v slurmctld slurmd sbatch | [ "$(wc -l)" = 3 ] || install slurmctld slurmd slurm-client
    install_network_programs

    # Ray looks for the metadata services of clouds, and this Slurm accepts jobs without authentication.
    local isolated=(unshare --net)
    [ "$(id -u)" = 0 ] || isolated+=(--map-current-user --keep-caps)
    if ! "${isolated[@]}" ip link set lo up; then
        skip "engines: no network namespace here"
        return
    fi
    make extras || return
    # Slurm resolves no address while the host has only that of the loopback interface.
    local network='ip link set lo up && ip address add 10.9.0.1/32 dev lo'
    "${isolated[@]}" sh -c "$network"' && exec "$@"' - "${pytest[@]}" -m engines | tee -a "$log"
}

part_tests() {
    local PATH=$bin:$PWD/.venv/bin:$PATH
    local markers='release or optional or gpu or docker'
    local failed=0
    kpsewhich booktabs.sty >/dev/null 2>&1 || install texlive-latex-recommended
    command -v pdftotext >/dev/null || install poppler-utils
    command -v "${HEARSAY_CHROMIUM:-chromium-headless-shell}" >/dev/null || install chromium-headless-shell fonts-liberation
    install_network_programs
    make extras || return
    if [ -x "$box" ]; then  # CI runs the other container tests
        markers='(release or optional or gpu) and not docker'
        # As in .ci/run, but a base image has a second copy of torch.
        TORCH_INDEX=${TORCH_INDEX:-} BOX_SIZE=${BOX_SIZE:-18g} "$box" --net sh -c 'tests/tools/python_image.sh && exec "$@"' - \
            "$PWD/.venv/bin/pytest" -m 'docker and release' -rfEs tests/hearsay/deploy | tee -a "$log" || failed=1
    fi
    "${pytest[@]}" -m "($markers) and not engines" --numprocesses logical --dist worksteal | tee -a "$log" || failed=1
    return $failed
}

part_versions() {
    if command -v "${CONDA:-micromamba}" >/dev/null; then
        make test-versions
    else
        skip "versions: ${CONDA:-micromamba} is not installed; CONDA names another program"
    fi
}

part_simulate() {
    make simulate
}

part_chaos() {
    install_network_programs
    make chaos
}

install_network_programs() {
    PATH=$PATH:/usr/sbin command -v ip tc nft | [ "$(wc -l)" = 3 ] || install iproute2 nftables
}

# If this is not possible, the tests that need the programs are skipped.
install() {
    local as_root=(env DEBIAN_FRONTEND=noninteractive)
    [ "$(id -u)" = 0 ] || as_root=(sudo "${as_root[@]}")
    "${as_root[@]}" apt-get update -qq && "${as_root[@]}" apt-get install -qq --yes --no-install-recommends "$@" >/dev/null
}

skip() {
    skips+=("$1")
    result=skipped
}

# pytest has a line for each place that skips; one for each reason is shorter.
skipped_tests() {
    sed -nE 's/^SKIPPED \[([0-9]+)\] [^ ]+: /\1 /p' "$log" |
        awk '{ number = $1; sub(/^[0-9]+ /, ""); sum[$0] += number }
             END { for (reason in sum) printf "%d of the tests: %s\n", sum[reason], reason }' | sort -rn
}

count_skipped() {
    skipped_tests | awk '{ sum += $1 } END { print sum + 0 }'
}

for part; do
    if ! declare -F "part_$part" >/dev/null; then
        printf '%s: no such part; the parts are\n%s\n' "$part" "$parts" >&2
        exit 2
    fi
done

log=$(mktemp)
trap 'rm "$log"' EXIT
for part in $(cut -d ' ' -f 1 <<<"$parts"); do
    if [ $# -gt 0 ] && [[ " $* " != *" $part "* ]]; then
        skip "$part: not in PARTS"
        continue
    fi
    printf '\n== %s: %s (%s)\n' "$part" "$(sed -n "s/^$part  *//p" <<<"$parts")" "$(date +%T)"
    began_wall_s=$SECONDS
    skipped_before=$(count_skipped)
    result=passed
    if ! "part_$part"; then
        result=FAILED
        code=1
    fi
    line=$(printf '%-9s %-7s %5d s' "$part" "$result" $((SECONDS - began_wall_s)))
    skipped=$(($(count_skipped) - skipped_before))
    [ $skipped = 0 ] || line+=", but skipped $skipped of its tests"
    results+=("$line")
done

printf '\n== results\n'
printf '%s\n' "${results[@]}"
grep -E '^(FAILED|ERROR) tests/' "$log"
printf '\n== skipped\n'
{ skipped_tests; printf '%s\n' "${skips[@]}"; } | grep . || echo nothing
exit $code
