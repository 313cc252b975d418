#!/usr/bin/env bash
# Usage: release.sh [PART]...
# Runs what make test-all leaves out, goes on after a failure, and ends with the results and all that was skipped.
# A later call omits the parts and the tests that have passed on this source.
cd "$(dirname "$0")/../.."
. tests/tools/stages.sh

parts='engines-ray, engines-slurm  real clusters on this host
images      the container tests that CI omits
tests-1..15 by share, the other tests that CI omits or may skip: studies, optional packages, real GPUs
guides      the guides with their slow commands
laws-1..4   the seeds of tests/laws that CI omits, 50 in each
versions    make test-versions
simulate    make simulate
chaos-1..4  the plans of make chaos, 60 in each'
names=(engines-{ray,slurm} images tests-{1..15} guides laws-{1..4} versions simulate chaos-{1..4})

bin=$PWD/.venv/extras/bin
progress=$(progress_folder)
options=(-p tests.tools.durations --measure="${TEST_DURATIONS:-}" -p tests.tools.passed --passed="$progress/release" -rfEs --durations 10)
pytest=("$bin/python" -m pytest --disable-plugin-autoload -p xdist -p timeout -p hypothesispytest "${options[@]}")
skips=()
code=0

part_engines() {
    local PATH=$bin:$PWD/.venv/bin:$PATH:/usr/sbin  # the jobs of Slurm call `hearsay`
    local names=slurm
    [ "$1" = slurm ] || names='not slurm'
    command -v slurmctld slurmd sbatch | [ "$(wc -l)" = 3 ] || install slurmctld slurmd slurm-client
    install_network_programs

    # Ray looks for the metadata services of clouds, and this Slurm accepts jobs without authentication.
    local isolated=(unshare --net)
    [ "$(id -u)" = 0 ] || isolated+=(--map-current-user --keep-caps)
    if ! "${isolated[@]}" ip link set lo up; then
        skip "engines-$1: no network namespace here"
        return
    fi
    make extras || return
    # Slurm resolves no address while the host has only that of the loopback interface.
    local network='ip link set lo up && ip address add 10.9.0.1/32 dev lo'
    "${isolated[@]}" sh -c "$network"' && exec "$@"' - "${pytest[@]}" -m engines -k "$names" $(files_with engines) | tee -a "$log"
}

part_images() {
    local engine=(env)
    local markers=docker
    if [ -x "$box" ]; then  # CI runs the other container tests there
        # As in stages.sh, but a base image has a second copy of torch.
        engine=(env TORCH_INDEX="${TORCH_INDEX:-}" BOX_SIZE="${BOX_SIZE:-18g}" "$box" --net sh -c 'tests/tools/python_image.sh && exec "$@"' -)
        markers='docker and release'
    fi
    "${engine[@]}" "$PWD/.venv/bin/pytest" "${options[@]}" -m "$markers" $(files_with docker) | tee -a "$log"
}

run_with_extras() {
    local PATH=$bin:$PWD/.venv/bin:$PATH
    kpsewhich booktabs.sty >/dev/null 2>&1 || install texlive-latex-recommended
    command -v pdftotext >/dev/null || install poppler-utils
    command -v "${HEARSAY_CHROMIUM:-chromium-headless-shell}" >/dev/null || install chromium-headless-shell fonts-liberation
    install_network_programs
    make extras || return
    "${pytest[@]}" -m '(release or optional or gpu) and not engines and not docker' "$@" \
        --numprocesses logical --dist worksteal | tee -a "$log"
}

guides=tests/project/test_guides.py::test_guide_with_its_slow_commands

part_tests() {
    run_with_extras -p tests.tools.selection --share="$1" --ignore tests/laws --deselect "$guides"
}

part_guides() {
    run_with_extras "$guides"
}

# All laws of a seed share its runs, so these parts divide the seeds instead of the files.
part_laws() {
    run_with_extras -k "$(seq -f '[%g]' -s ' or ' $((50 * $1 - 50)) $((50 * $1 - 1)))" tests/laws
}

part_versions() {
    if command -v "${CONDA:-micromamba}" >/dev/null; then
        make test-versions && touch "$stamp"
    else
        skip "versions: ${CONDA:-micromamba} is not installed; CONDA names another program"
    fi
}

part_simulate() {
    make simulate && touch "$stamp"
}

part_chaos() {
    install_network_programs
    make chaos CHAOS="--plans 60 --first $((60 * $1 - 59))" && touch "$stamp"
}

# If a program cannot be installed, the tests that need it are skipped.
install_network_programs() {
    PATH=$PATH:/usr/sbin command -v ip tc nft | [ "$(wc -l)" = 3 ] || install iproute2 nftables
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

# A name without its number selects all such parts.
is_selected() {
    [ ${#selected[@]} = 0 ] || [[ " ${selected[*]} " = *" $1 "* || " ${selected[*]} " = *" ${1%-*} "* ]]
}

selected=("$@")
for part; do
    if [[ " ${names[*]} ${names[*]%-*} " != *" $part "* ]]; then
        printf '%s: no such part; the parts are\n%s\n' "$part" "$parts" >&2
        exit 2
    fi
done

log=$(mktemp)
trap 'rm "$log"' EXIT
for part in "${names[@]}"; do
    if ! is_selected "$part"; then
        skip "$part: not in PARTS"
        continue
    fi
    begin_stage "$part"
    stamp=$progress/$part  # of a part without pytest, which notes each test
    skipped_before=$(count_skipped)
    if [ -e "$stamp" ]; then
        result='passed earlier'
    elif ! "part_${part%-*}" "${part#*-}"; then
        result=failed
        code=1
    fi
    skipped=$(($(count_skipped) - skipped_before))
    [ $skipped = 0 ] || result+=", but skipped $skipped of its tests"
    end_stage "$result"
done

finish
grep -E '^(FAILED|ERROR) tests/' "$log" || true
printf '\n== skipped\n'
{ skipped_tests; printf '%s\n' "${skips[@]}"; } | grep . || echo nothing
exit $code
