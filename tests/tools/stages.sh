# The stages that .ci/run, all.sh and release.sh share, and their timing. It is sourced in the project's root.
set -euo pipefail
unset PYTHONDONTWRITEBYTECODE  # or each new Python would compile the project again

box=${DOCKER_BOX:-../shared/dockerbox/run}  # runs a command beside an engine of its own; see docs/developers/testing.md
containers=
container_options=()  # of pytest; without any, all container tests run
results=()

# The CPU time is that of the whole host: `time` would miss containers, and devices whose fork server outlives its command.
cpu_s() {
    awk -v hz="$(getconf CLK_TCK)" '$1 == "cpu" { printf "%.0f", ($2 + $3 + $4 + $7 + $8) / hz }' /proc/stat
}

begin_stage() {
    printf '\n== %s (%s)\n' "$1" "$(date +%T)"
    current=$1
    result=passed
    began_wall_s=$SECONDS
    began_cpu_s=$(cpu_s)
}

end_stage() {
    results+=("$(printf '%-11s %5d s wall-clock %5d s CPU, %s' \
        "$current" $((SECONDS - began_wall_s)) $(($(cpu_s) - began_cpu_s)) "$1")")
    echo "== ${results[-1]}"
    current=
}

# A failure ends the script.
run_stage() {
    begin_stage "$1"
    "stage_${1//-/_}"
    end_stage "$result"
}

finish() {
    if [ -n "$containers" ]; then
        kill "$containers" 2>/dev/null || true
        cat "$container_log"
        rm "$container_log"
    fi
    [ -z "${current:-}" ] || end_stage failed
    [ ${#results[@]} = 0 ] || printf '%s\n' '' '== the stages, with the CPU time of the whole host' "${results[@]}"
}

# Prints a folder for what has passed on this source. tests/tools/passed.py hashes each test file by itself.
progress_folder() {
    local source
    source=$(git ls-files -z --cached --others --exclude-standard -- ':!tests/*/test_*.py' ':!tests/slow.txt' ':!.ci/share' |
        sort -z | { xargs -0 sha256sum 2>/dev/null || true; } | sha256sum)  # a deleted file is still listed
    mkdir -p ".venv/passed/${source::16}"
    echo "$PWD/.venv/passed/${source::16}"
}

install() {
    local as_root=(env DEBIAN_FRONTEND=noninteractive)
    [ "$(id -u)" = 0 ] || as_root=(sudo "${as_root[@]}")
    "${as_root[@]}" apt-get update -qq && "${as_root[@]}" apt-get install -qq --yes --no-install-recommends "$@" >/dev/null
}

stage_programs() {
    for program in ip tc nft unshare nsenter mount hostname; do
        PATH=$PATH:/usr/sbin command -v $program || install iproute2 nftables util-linux mount hostname
    done
    # With this variable the tests are never skipped: they fail if namespaces cannot be made.
    export HEARSAY_TEST_NAMESPACES=required
    # With this variable any other skipped test fails, unless make test-release selects it.
    export HEARSAY_TEST_SKIPS=marked

    local browser=chromium-headless-shell  # its tests take a quarter less CPU time than with the whole browser
    [ -n "${HEARSAY_CHROMIUM:-}" ] || command -v $browser || install $browser fonts-liberation
    # With this variable the tests are never skipped: they fail if the program does not start.
    HEARSAY_CHROMIUM=${HEARSAY_CHROMIUM:-$(command -v $browser)}
    export HEARSAY_CHROMIUM
    "$HEARSAY_CHROMIUM" --version
}

stage_install() {
    # pip compiles bytecode on one core. Like pip, ignore the files that are written for another version of Python.
    PIP_COMPILE=false make .venv/dev.installed
    # Few modules of the omitted folders are ever imported.
    .venv/bin/python -W ignore -m compileall -qq -j 0 -x '/(tests|transformers/models|plotly|testing/_internal)/' .venv/lib || true
}

# Building the images and installing each occupy one core for minutes, so both begin together. The container tests
# wait for the lock, and then find the layers in the engine's cache.
install_and_start_containers() {
    exec {installing}<Makefile
    flock $installing
    local engine=()
    if [ -x "$box" ]; then
        # A box reaches only pip's default index, whose torch is built for CUDA, and keeps its images in memory.
        engine=(env TORCH_INDEX="${TORCH_INDEX:-}" BOX_SIZE="${BOX_SIZE:-12g}" "$box" --net)
        engine+=(env HEARSAY_TEST_SKIPS=none)  # make test-release leaves these tests to CI
    elif docker info >/dev/null 2>&1; then
        engine=(env)
    fi
    if [ ${#engine[@]} -gt 0 ]; then
        container_log=$(mktemp)
        mapfile -t files < <(files_with docker)
        "${engine[@]}" bash -ec '
            tests/tools/python_image.sh
            for target in node coordinator; do
                docker build --quiet --file docker/Dockerfile --target $target --build-arg PIP_INDEX_URL \
                    --build-arg TORCH_INDEX ${PIP_FIND_LINKS:+--build-context "wheels=$PIP_FIND_LINKS"} .
            done
            flock Makefile true
            exec "$PWD/.venv/bin/pytest" -p tests.tools.skips -m "docker and not release" --durations 10 "$@"' \
            - -p tests.tools.durations --measure="${TEST_DURATIONS:-}" -p tests.tools.passed --passed="$PASSED" \
            "${container_options[@]}" "${files[@]}" >"$container_log" 2>&1 &
        containers=$!
    fi
    run_stage install
    flock --unlock $installing
}

# Prints the test files that use a marker; collecting all tests would take a minute.
files_with() {
    git grep -l "mark\.$1" -- 'tests/*.py'
}

stage_containers() {
    if [ -z "$containers" ]; then
        result="left out: there is no box at $box, and docker finds no engine on this host"
        return
    fi
    local code=0
    wait "$containers" || code=$?
    containers=
    cat "$container_log"
    rm "$container_log"
    return $code
}

stage_host_cuda() {
    command -v "${CXX:-g++}" || install g++ || return
    make test-host-cuda PASSED="$PASSED-on-host-cuda"
}

# A failure is noted, and the script goes on. Its stage must return the failure itself, since `set -e` is off in it.
try_stage() {
    begin_stage "$1"
    if "stage_${1//-/_}"; then
        end_stage "$result"
    else
        end_stage failed
        has_failed=1
    fi
}
