# make demo       install, then run the quickstart: eight devices learn together over a radio
# make test       the quick tests, one real run of each use in the README, and files that differ from SINCE=HEAD
# make test-all   all shares of CI, with containers and host CUDA; it continues where it was stopped
# make test-share  the cheap tests, and the costly ones of SHARE=1 to 15, or of the share that is due in CI
# make test-files  all shares without containers and host CUDA; FILES=tests/node for only those
# make next-share  give the next share its turn in CI, once the commit LANDED=origin/main has passed
# make test-durations  record the times of slow tests; FILES=tests/node for only those
# make test-release  all that CI leaves out, with real Slurm and Ray; it continues likewise, and PARTS=engines runs one part
# make test-gpu   the tests that need GPUs; two GPUs suffice for DDP, FSDP2 and nccl
# make test-host-cuda  those of them that need no nccl, on GPUs that the CPU emulates; needs g++
# make test-versions  the quickstart with conda-forge's newest Python, and with the oldest packages: 12 GB
# make check      formatter, linter, types, import contracts, Dockerfile, scripts of the page
# make simulate   1,000 seeded plans of faults without real processes: 15 minutes on two cores
# make chaos      240 random plans of faults, which no run may hang or lose results in: an hour
# make reproduce  the quick pages of the papers that need no download, in runs/: minutes on two cores
# make methods    the table of all methods, and five of them as docs/figures/methods.png: seven minutes
# make picture    the dashboard of a run, as docs/figures/dashboard.png; needs Chromium and an idle machine
# make docs       regenerate the reference pages, and build the site in site/; its search needs a server
# make bench      all benchmarks; fails on a regression against the last release; PROGRAMS=calls for only that
# make flower     the environment in which the benchmarks run Flower
# make peers      the environment in which they run Decent-DP, hivemind, pfl and torchft
# make extras     the environment of test-release, with Ray, Sionna, Trackio and W&B

# The version that is tested, if the host has it. Ray and ONNX Runtime have no builds for a later one yet.
PYTHON ?= $(or $(shell command -v python$(file <.python-version)),python3)
VENV := .venv
CONDA ?= micromamba
ENVS ?= $(VENV)
SINCE ?= HEAD
FILES ?=
SHARE ?= $(word 1,$(file <.ci/share))
LANDED ?= origin/main
# A file in which tests are noted when they pass, and are then not run again; see tests/tools/passed.py.
PASSED ?=
# The commit of the last release, with which make bench compares.
RELEASE ?= 64e9d38b
PROGRAMS ?=
CHAOS ?= --plans 240
# Parts of test-release; see tests/tools/release.sh.
PARTS ?=
# A file to which the times of all tests are appended; see tests/tools/durations.py.
TEST_DURATIONS ?=
# One worker more than cores: tests that start processes often wait.
TEST_WORKERS ?= $$(($$(nproc) + 1))
BIN := $(VENV)/bin
FLOWER := $(VENV)/flower
PEERS := $(VENV)/peers
EXTRAS := $(VENV)/extras
PIP := $(BIN)/pip install --constraint constraints.txt
# pytest would rewrite the assertions of every package that has a plugin, such as huggingface_hub.
PYTEST := $(BIN)/pytest --disable-plugin-autoload -p xdist -p timeout -p hypothesispytest \
    -p tests.tools.skips -p tests.tools.durations --measure="$(TEST_DURATIONS)" -p tests.tools.passed --passed="$(PASSED)"
TEST = $(PYTEST) -rfEs --numprocesses $(TEST_WORKERS) --dist worksteal -p tests.tools.selection --since=$(SINCE)
# Collecting all tests would take a minute.
GPU_TESTS = -m gpu -rfEs $(shell grep -rlF --include='test_*.py' mark.gpu tests | sort)
PRINT_PACKAGES := import sysconfig; print(sysconfig.get_path("purelib"))
PRINT_METHODS := from protocol.experiment.files.methods import METHODS; print(*METHODS, sep=",")

.PHONY: demo test test-all test-share test-files next-share test-durations test-release test-gpu test-host-cuda test-versions check simulate simulate-plans simulate-workers chaos reproduce methods picture docs bench flower peers extras clean

demo: $(VENV)/node.installed
	$(BIN)/hearsay run experiments/quickstart.toml

# Bytecode is kept even with PYTHONDONTWRITEBYTECODE, or each new process would compile it.
unexport PYTHONDONTWRITEBYTECODE

# These tests seldom wait, so a further worker would only repeat the collection.
test: TEST_WORKERS = logical
test: $(VENV)/dev.installed
	$(TEST) -m "not long and not release" --quick

test-all:
	tests/tools/all.sh

test-share: $(VENV)/dev.installed
	$(TEST) -m "not release and not docker" --share=$(SHARE) --durations 20

test-files: $(VENV)/dev.installed
	$(TEST) -m "not release and not docker" --durations 20 $(FILES)

next-share:
	$(PYTHON) -m tests.tools.shares $(LANDED)

test-durations: $(VENV)/dev.installed
	rm -f $(VENV)/durations.jsonl
	$(TEST) -m "not release" --measure=$(VENV)/durations.jsonl $(FILES); \
	    code=$$?; $(BIN)/python -m tests.tools.durations $(VENV)/durations.jsonl && exit $$code

test-release: $(VENV)/dev.installed
	tests/tools/release.sh $(PARTS)

test-gpu: $(VENV)/dev.installed
	$(PYTEST) $(GPU_TESTS)

# With HEARSAY_TEST_GPUS the tests are never skipped: they fail if torch finds no GPUs.
test-host-cuda: $(VENV)/dev.installed
	HEARSAY_TEST_GPUS=required $(BIN)/python -m tests.tools.host_cuda \
	    $(PYTEST) $(GPU_TESTS) -k "not nccl" --numprocesses $(TEST_WORKERS) --dist worksteal

test-versions: $(ENVS)/conda/bin/uv $(ENVS)/lowest/bin/uv
	tests/tools/quickstart.sh $(ENVS)/conda
	tests/tools/quickstart.sh $(ENVS)/lowest --resolution lowest-direct

check: $(VENV)/dev.installed
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy --num-workers auto
	$(BIN)/lint-imports
	$(BIN)/hadolint docker/Dockerfile
	DENO_NO_UPDATE_CHECK=1 $(BIN)/deno fmt --check
	DENO_NO_UPDATE_CHECK=1 $(BIN)/deno lint

# Each simulation occupies one core.
simulate: $(VENV)/dev.installed
	$(MAKE) --jobs 2 --keep-going simulate-plans simulate-workers

simulate-plans:
	$(BIN)/python -m tests.simulation --plans 1000

simulate-workers:
	$(BIN)/python -m tests.simulation --plans 100 --sleeping
	$(BIN)/python -m tests.simulation --plans 100 --accidents

chaos: $(VENV)/dev.installed
	$(BIN)/python -m tests.tools.chaos $(CHAOS)

reproduce: $(VENV)/node.installed
	$(BIN)/hearsay reproduce p1 --quick
	$(BIN)/hearsay reproduce p2 --quick
	$(BIN)/hearsay reproduce v3 --quick

methods: $(VENV)/node.installed
	$(BIN)/hearsay sweep experiments/two-bits.toml method=$$($(BIN)/python -c '$(PRINT_METHODS)') \
	    --set radio.grid=continuous --set device.tx_circuit_power_w=0 \
	    --set seed=101 --set training.learning_rate=0.05 --target 0.9 --out runs/methods
	$(BIN)/hearsay sweep experiments/two-bits.toml method=dpsgd,exact_diffusion,fedavg,diloco,two_bits \
	    --set radio.grid=continuous --set device.tx_circuit_power_w=0 \
	    --set seed=101 --set training.learning_rate=0.05 --target 0.9 --out runs/five-methods
	$(BIN)/hearsay plot runs/five-methods --x joules --log-x --width page --out docs/figures/methods.png

picture: $(VENV)/dev.installed
	rm -rf runs/picture
	$(BIN)/hearsay run experiments/quickstart.toml --no-figure --out runs/picture \
	    --set 'fault=[{kind="slow",devices=[5],round=0,rounds=30,wall_s=0.4}]'
	$(BIN)/python -m tests.tools.page_picture runs/picture docs/figures/dashboard.png 5

docs: $(VENV)/docs.installed
	$(BIN)/python -m docgen.reference
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build
	@echo 'To read the site: $(BIN)/python -m http.server --directory site'

# Without these libraries the other benchmarks still run, and the list at the end names them.
bench: $(VENV)/dev.installed $(VENV)/release-$(RELEASE)
	$(if $(PROGRAMS),,-$(MAKE) --keep-going flower peers)
	$(BIN)/python -m benchmarks --beside $(VENV)/release-$(RELEASE) $(PROGRAMS)

$(VENV)/release-$(RELEASE): | $(VENV)/bin/pip
	rm -rf $@.partial
	mkdir $@.partial
	git archive --output $@.partial/sources.tar $(RELEASE)
	tar --extract --directory $@.partial --file $@.partial/sources.tar
	rm $@.partial/sources.tar
	mv $@.partial $@

flower: $(FLOWER)/installed

peers: $(PEERS)/installed

extras: $(EXTRAS)/installed

$(VENV)/bin/pip:
	$(PYTHON) -c 'import sys; sys.version_info >= (3, 14) or sys.exit("Hearsay needs Python 3.14 or newer, this is " + sys.version)'
	$(PYTHON) -m venv $(VENV)

$(VENV)/node.installed: $(VENV)/bin/pip pyproject.toml constraints.txt
	$(PIP) --editable '.[node]'
	touch $@

$(VENV)/docs.installed: $(VENV)/bin/pip pyproject.toml constraints.txt
	$(PIP) --editable '.[docs]'
	touch $@

# byzfl is an oracle of the tests. They need none of its other packages, and torchvision would choose the torch.
$(VENV)/dev.installed: $(VENV)/bin/pip pyproject.toml constraints.txt tests/flower-requirements.txt
	$(PIP) --editable '.[node,dev]'
	$(PIP) --no-deps byzfl
	rm -rf $(VENV)/flower-library
	$(BIN)/pip install --no-deps --no-compile --target $(VENV)/flower-library --requirement tests/flower-requirements.txt
	touch $@ $(VENV)/node.installed $(VENV)/docs.installed

# Flower needs other versions of some packages. Those that it does not install, torch among them, are Hearsay's.
$(FLOWER)/installed: benchmarks/flower-requirements.txt | $(VENV)/node.installed
	$(BIN)/python -m venv --clear $(FLOWER)
	$(FLOWER)/bin/pip install --requirement $<
	$(BIN)/python -c '$(PRINT_PACKAGES)' > "$$($(FLOWER)/bin/python -c '$(PRINT_PACKAGES)')/hearsay.pth"
	touch $@

# pip finds Hearsay's packages here, and so installs no second torch. pfl and Decent-DP declare only older
# Pythons. torchft has no wheel for this one and is built with Rust; without it, the other benchmarks still run.
$(PEERS)/installed: benchmarks/peers-requirements.txt | $(VENV)/node.installed
	$(BIN)/python -m venv --clear $(PEERS)
	$(BIN)/python -c '$(PRINT_PACKAGES)' > "$$($(PEERS)/bin/python -c '$(PRINT_PACKAGES)')/hearsay.pth"
	$(PEERS)/bin/pip install --no-warn-conflicts --ignore-requires-python --requirement $<
	-$(PEERS)/bin/pip install --no-warn-conflicts torchft==0.2.0
	touch $@

# Like that of the peers, this environment sees the first one, which stays as CI installs it.
$(EXTRAS)/installed: pyproject.toml constraints.txt | $(VENV)/dev.installed
	$(BIN)/python -m venv --clear $(EXTRAS)
	$(BIN)/python -c '$(PRINT_PACKAGES)' > "$$($(EXTRAS)/bin/python -c '$(PRINT_PACKAGES)')/hearsay.pth"
	$(EXTRAS)/bin/pip install --constraint constraints.txt --editable '.[onnx,phy,ray,trackio,wandb]'
	touch $@

$(ENVS)/conda/bin/uv:
	$(CONDA) create --yes --prefix $(abspath $(ENVS))/conda --override-channels --channel conda-forge python pip
	$(@D)/pip install uv

$(ENVS)/lowest/bin/uv:
	$(CONDA) create --yes --prefix $(abspath $(ENVS))/lowest --override-channels --channel conda-forge python=$(file <.python-version) pip
	$(@D)/pip install uv

clean:
	rm -rf $(VENV) site .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
