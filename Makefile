# Shardlift's commands. Each works from a fresh checkout, as root and as an ordinary user.
# `make help` lists the main targets, which have a ## comment.

VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
ARGS ?=

# Installs what is missing if this user may. Tests that miss a program say which command brings it.
PROGRAMS := tools/programs
PYTEST := $(BIN)/python -m pytest
COSTS := --cpu-times 10 --durations 10
# A target with two pytest runs must not fail because ARGS selects nothing in one of them.
OR_NO_TESTS := $(if $(ARGS),|| [ $$? = 5 ])
# Without compiled modules, each of the hundreds of processes that the tests start would compile them again.
unexport PYTHONDONTWRITEBYTECODE
LOWEST := .cache/lowest
UV := $(BIN)/python tools/uv.py pip install --quiet --python $(LOWEST)/bin/python
CORES := $(shell nproc 2>/dev/null || echo 2)

# A long suite omits the tests that have passed on this commit. A part starts no further test after PART_S seconds.
LONG_SUITES := lowest trials engines moves hops adopted workers repeats hosts compose old-compose clients
RESUME = --resume $@
PART_S := 600
BENCHMARKS := api check check-url compare compose deprecation-log downtime emulator hosts large many-hosts moves pages repository slow-master workers
# $(call choose,VARIABLE,CHOICES) returns the variable's value, or stops make unless it is exactly one of the choices.
choose = $(or $(and $(filter 1,$(words $($(1)))),$(filter $(2),$($(1)))),$(error $(1) must be one of: $(2) (got "$($(1))")))

.DEFAULT_GOAL := help
.PHONY: help setup demo check serve sim docs pictures screens wheel bundle release-notes lock clean try-new-systems
.PHONY: test test-slow test-unit test-flows test-docs test-real test-page test-ssh test-docker test-safety
.PHONY: test-part test-long $(LONG_SUITES:%=test-%) bench $(BENCHMARKS:%=bench-%)

help:
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1|\2/p' Makefile | while IFS='|' read -r name text; do printf '%-17s %s\n' "$$name" "$$text"; done
	@echo "docs/dev/tests.md lists the other test targets."

setup: $(STAMP) ## build .venv with everything pinned, and .venv/bin/shardlift

# If PYTHON names a Python, a .venv of another one is out of date.
base_of = $(shell $(1) -c 'import sys; print(sys.base_prefix, sys.version)' 2>/dev/null)
ifdef PYTHON
ifneq ($(call base_of,$(PYTHON)),$(call base_of,$(BIN)/python))
.PHONY: $(STAMP)
endif
endif

$(STAMP): requirements/dev.txt pyproject.toml tools/setup
	@tools/setup $(VENV)
	@touch $(STAMP)

demo: $(STAMP) ## upgrade a real three-node cluster under load, and verify that nothing was lost (ARGS="--strategy in_place")
	@echo "== demo: a real cluster on 127.x addresses, loaded, upgraded, checked, removed"
	@$(BIN)/shardlift demo --docs 8000 $(ARGS)

test: $(STAMP) ## the fast tests, which need only Python
	@echo "== test: rules, whole simulated upgrades, commands and servers"
	@$(PYTEST) tests/unit tests/flows -m "not slow" -n $(CORES) --dist worksteal $(ARGS)

test-slow: $(STAMP) ## the tests marked `slow`; as root, this installs PostgreSQL and creates system users
	@$(PROGRAMS) git openssl postgresql ssh
	@$(PYTEST) tests/unit tests/flows -m "slow and not long" --postgresql -n $$(($(CORES) + 2)) --dist worksteal $(COSTS) $(ARGS)

# both tiers of tests/unit
test-unit: $(STAMP)
	@$(PYTEST) tests/unit -n auto $(ARGS)

# whole simulated tasks, commands and servers
test-flows: $(STAMP)
	@$(PYTEST) tests/flows -n auto $(ARGS)

# run the commands of the manual, page by page
test-docs: $(STAMP)
	@$(PYTEST) tests/manual -n $$(($(CORES) + 1)) --dist worksteal $(COSTS) $(ARGS)

# tests with real programs: an index rebuild, PostgreSQL, attacks, API fuzzing, alert rules, the wheel, and part of test-page
test-real: $(STAMP)
	@$(PROGRAMS) curl git openssl postgresql chromium
	@echo "== test-real: the first run downloads the engines"
	@$(PYTEST) tests/real --ignore tests/real/hosts --ignore tests/real/compose -m "not long" --postgresql -n $$(($(CORES) + 1)) --dist worksteal $(COSTS) $(ARGS)

# the web UI in Chromium: every state, and accessibility
test-page: $(STAMP)
	@$(PROGRAMS) chromium
	@$(PYTEST) tests/real/page -n $$(($(CORES) + 1)) --dist worksteal $(ARGS)

docs: $(STAMP) ## generate the manual's lists of commands, settings, rules, API calls and errors, and the CLI's response types
	@$(BIN)/python tools/reference.py
	@$(BIN)/python tools/completion_index.py
	@$(BIN)/python tools/response_types.py

# regenerate docs/images: the upgrade diagram, the terminal, and the web UI during a real upgrade
pictures: $(STAMP)
	@$(PROGRAMS) chromium
	@PYTHONPATH=. $(BIN)/python tools/upgrade_drawing.py
	@PYTHONPATH=. $(BIN)/python tools/terminal_picture.py
	@PYTHONPATH=. $(BIN)/python tools/page_pictures.py $(ARGS)

# record the terminal output in the guides, on real hosts and containers; needs root (ARGS="--scenes tutorial" does not)
screens: $(STAMP)
	@PYTHONPATH=. $(BIN)/python tools/guide_screens.py $(ARGS)

# Each of two workers has its own hosts. The upgrade under a client runs alone, because a slow response fails it.
UNDER_CLIENT := tests/real/hosts/test_upgrade.py
# real hosts over SSH: comparison, rehearsal, upgrade under crashes, and each kind of recovery; needs root
test-ssh: $(STAMP)
	@echo "== test-ssh: the first run creates three hosts and their packages, which takes minutes"
	@$(PYTEST) tests/real/hosts --ignore $(UNDER_CLIENT) -m "not long" -n 2 --dist worksteal --timeout 3600 --durations 20 $(ARGS) $(OR_NO_TESTS)
	@$(PYTEST) $(UNDER_CLIENT) -n 0 --timeout 3600 $(ARGS) $(OR_NO_TESTS)

# real nodes in Compose projects are upgraded and rolled back; needs root
test-docker: $(STAMP)
	@echo "== test-docker: the first run downloads Docker and builds the images, on a private Docker engine"
	@$(PYTEST) tests/real/compose -m "not long" -n 2 --dist worksteal --timeout 3600 $(ARGS)

# the seeds that once found a bug pass, and workers take over from failed ones
test-safety: $(STAMP)
	@$(PROGRAMS) postgresql
	@$(PYTEST) tests/long/workers/test_small_fleet.py tests/long/trials/test_sim_trials.py -k "not detects_injected" -m "not long" -n auto --dist worksteal $(COSTS) $(ARGS)

test-long: ## one of the long suites that CI omits (SUITE=hosts), or all of them, which takes many hours
ifneq ($(origin SUITE),undefined)
	@$(MAKE) --no-print-directory test-$(call choose,SUITE,$(LONG_SUITES))
else
	@$(MAKE) --keep-going $(LONG_SUITES:%=test-%)
	@$(MAKE) sim SEEDS=2300
	@$(MAKE) sim SEEDS=500 ARGS="--first 100000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 1000000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 3000000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 4000000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 4050000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 5000000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 5004000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 7000000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 8000000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 8001000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 8002000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 9000000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 20000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 1020000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 1024000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 2020000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 3020000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 4020000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 5020000"
endif

test-part: ## the next part of a long suite (SUITE=hosts); repeat it until all tests have passed
	@$(MAKE) --no-print-directory test-$(call choose,SUITE,$(LONG_SUITES)) RESUME='--resume $$@ --session-timeout $(PART_S)'

# the tests that are marked `long`: more releases, package types and seeds, and expensive tests of views and costs; needs root
# The hosts need their own run, because their tests stay in the hosts' network.
test-repeats: $(STAMP)
	@$(PROGRAMS) curl git openssl postgresql ssh chromium
	@$(PYTEST) tests/unit tests/flows tests/real --ignore tests/real/hosts -m long --postgresql -n 2 --dist worksteal --timeout 3600 $(RESUME) $(ARGS) $(OR_NO_TESTS)
	@$(PYTEST) tests/real/hosts -m long -n 2 --dist worksteal --timeout 3600 $(RESUME) $(ARGS) $(OR_NO_TESTS)

# injected bugs, and crashes with local nodes
test-trials: $(STAMP)
	@$(PYTEST) tests/long/trials -n auto $(RESUME) $(ARGS)

# real nodes under faults: snapshots, remedies, pauses, rebuilt indices
test-engines: $(STAMP)
	@$(PROGRAMS) git slapd
	@$(PYTEST) tests/long/engines -n 2 --dist loadfile $(RESUME) $(ARGS)

# zones, replacement, masters, batches and HAProxy on up to six real nodes (ARGS="-k haproxy")
test-moves: $(STAMP)
	@$(PROGRAMS) haproxy
	@$(PYTEST) tests/long/moves -n 0 $(RESUME) $(ARGS)

# each hop between engines and releases on real nodes, and Elasticsearch 6.8 to OpenSearch 3.4 on one cluster
test-hops: $(STAMP)
	@$(PYTEST) tests/long/hops -n 0 $(RESUME) $(ARGS)

# existing secured clusters, upgraded by hand and by an Ansible playbook, under a probing client
test-adopted: $(STAMP)
	@$(PYTEST) tests/long/adopted -n 0 $(RESUME) $(ARGS)

# three workers on PostgreSQL upgrade 200 simulated and 3 real clusters under faults
test-workers: $(STAMP)
	@$(PROGRAMS) postgresql
	@$(PYTEST) tests/long/workers -n 0 -s $(RESUME) $(ARGS)

# Each of three workers has its own hosts. The tests of one file can share them, and so stay with one worker.
# real hosts under faults, with systemd, SSH, apt, dnf and archives; needs root
test-hosts: bundle
	@$(PROGRAMS) chromium
	@$(PYTEST) tests/long/hosts -n 3 --dist loadfile --timeout 3600 $(RESUME) $(ARGS)

# Compose projects with both engines, under faults, and each refusal; needs root
test-compose: $(STAMP)
	@$(PYTEST) tests/long/compose -n 0 --timeout 7200 $(RESUME) $(ARGS)

ON_COMPOSE_2 := tests/real/compose/test_resolved_edits.py $(addprefix tests/long/compose/,test_other_services.py test_version_variable.py)
# Compose 2, which distributions ship, and which treats profiles and dependencies differently; needs root
test-old-compose: $(STAMP)
	@COMPOSE_TEST_VERSION=2.29.7 $(PYTEST) $(ON_COMPOSE_2) -n 0 $(RESUME) $(ARGS)

# the SDKs of Python, Go and Node and otcextensions on real hosts; needs root (except with ARGS="-k simulated")
test-clients: $(STAMP)
	@$(PROGRAMS) go node
	@$(PYTEST) tests/long/clients -n 0 -s --timeout 7200 $(RESUME) $(ARGS)

# the unit tests with the lowest dependency versions that pyproject.toml allows
test-lowest: $(STAMP)
	@rm -rf $(LOWEST)
	@$(BIN)/python -m venv --without-pip $(LOWEST)
	@$(UV) --resolution lowest-direct --all-extras -r pyproject.toml
	@$(UV) --group test
	@PYTHONPATH=src $(LOWEST)/bin/python -m pytest tests/unit -n auto $(RESUME) $(ARGS)

# make demo and make test on new Debian 12 and 13 systems, as an ordinary user and as root; needs root
try-new-systems:
	@tools/try_new_systems $(ARGS)

check: $(STAMP) ## format, lint, ShellCheck, types, import layers, tracked files
	@echo "== check: format"
	@$(BIN)/ruff format --check
	@echo "== check: lint"
	@$(BIN)/ruff check
	@echo "== check: shell"
	@$(PROGRAMS) shellcheck
	@$(BIN)/python tools/check_shell.py
	@echo "== check: types"
	@$(BIN)/mypy
	@echo "== check: layers"
	@$(BIN)/lint-imports --no-cache --no-logo
	@echo "== check: tracked files"
	@$(BIN)/python tools/check_tree.py

serve: $(STAMP) ## the API and the runner, in the foreground
	@$(BIN)/shardlift serve $(ARGS)

sim: $(STAMP) ## simulated upgrades under faults (SEEDS=2000, or SEED=17 to repeat one with its transcript; ARGS="--first 1000000" for paths, 2000000 for rollbacks, 3000000 for reverts, 5000000 for rebuilds, 6000000 for groups, 7000000 for ways back, 8000000 for restores, 9000000 for repositories; add 20000 for lifecycle policies)
	@$(BIN)/python -m trials $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),200)) $(ARGS)

bench: ## run one benchmark (NAME=moves); docs/dev/benchmarks.md describes them
	@$(MAKE) --no-print-directory bench-$(call choose,NAME,$(BENCHMARKS))

# bytes and time of each strategy and of plain scripts, simulated and real (ARGS="--simulated 10 --real 3")
bench-moves: $(STAMP)
	@echo "== bench-moves: each strategy and plain scripts, on simulated and on real nodes"
	@$(BIN)/python -m benchmarks.moves $(ARGS)

# UpgradeDetail polls per second, from 10 to 10,000 tasks, compared with moto
bench-api: $(STAMP)
	@echo "== bench-api: preparing state directories and servers; moto is installed in a separate venv"
	@$(BIN)/python -m benchmarks.api $(ARGS)

# time and memory of check without REST, for clusters of 10 to 1,000 nodes
bench-check: $(STAMP)
	@echo "== bench-check: rules, plan and dry run, each size in a separate process"
	@$(BIN)/python -m benchmarks.check $(ARGS)

# requests, bytes, time and memory of check URL on a cluster of 1,000 nodes (ARGS="--nodes 100")
bench-check-url: $(STAMP)
	@echo "== bench-check-url: the command against a fake cluster"
	@$(BIN)/python -m benchmarks.check_url $(ARGS)

# a script, an Ansible playbook and Shardlift upgrade the same cluster on real hosts; needs root (ARGS="--rounds 1")
bench-hosts: $(STAMP)
	@echo "== bench-hosts: 24 upgrades of three hosts, under a client; each takes minutes"
	@$(BIN)/python -m benchmarks.hosts $(ARGS)

# the downtime of one real node, with a plain script and with Shardlift; needs root (ARGS="--rounds 1")
bench-downtime: $(STAMP)
	@echo "== bench-downtime: six upgrades of one host, under a client; each takes a minute"
	@$(BIN)/python -m benchmarks.downtime $(ARGS)

# the downtime of one real node, with `docker compose up -d` and with Shardlift; needs root (ARGS="--rounds 1")
bench-compose: $(STAMP)
	@echo "== bench-compose: six upgrades of one container, under a client; each takes a minute"
	@$(BIN)/python -m benchmarks.compose $(ARGS)

# time and memory of a comparison on a real host, also with ten times the data; needs root
bench-compare: $(STAMP)
	@echo "== bench-compare: two comparisons of ten indices; each takes minutes"
	@$(BIN)/python -m benchmarks.compare $(ARGS)

# time and memory to read a deprecation log at the size limit, and at ten times the limit
bench-deprecation-log: $(STAMP)
	@$(BIN)/python -m benchmarks.deprecation_log

# time and memory while 100 simulated hosts stage and rehearse an upgrade (ARGS="--hosts 500")
bench-many-hosts: $(STAMP)
	@echo "== bench-many-hosts: SSH servers on loopback addresses imitate the host agent"
	@$(BIN)/python -m benchmarks.many_hosts $(ARGS)

# `cluster show` for 100 and 1,000 nodes, and a watched upgrade of 1,000 nodes (ARGS="--nodes 300")
bench-large: $(STAMP)
	@echo "== bench-large: a fake cluster and a simulated one; this takes about five minutes"
	@$(BIN)/python -m benchmarks.large $(ARGS)

# server load from 200 browser tabs that show a 100-node upgrade (ARGS="--pages 50")
bench-pages: $(STAMP)
	@echo "== bench-pages: a simulated cluster without, with, and again without open tabs; this takes five minutes"
	@$(BIN)/python -m benchmarks.pages $(ARGS)

# memory and bytes of the commands that use a repository of 500 and of 5,000 snapshots (ARGS="--duration 10")
bench-repository: $(STAMP)
	@echo "== bench-repository: the CLI uses a fake repository of each engine; this takes about 12 minutes"
	@$(BIN)/python -m benchmarks.repository $(ARGS)

# requests and bytes of an upgrade and of a waiting canary, on 60 nodes with a slow master (ARGS="--delay 0 --period 180")
bench-slow-master: $(STAMP)
	@echo "== bench-slow-master: the CLI upgrades a fake cluster; with reads of 7 s, this can take over an hour"
	@$(BIN)/python -m benchmarks.slow_master $(ARGS)

# 2,000 upgrades by 1, 2 and 4 workers on PostgreSQL: time and cost (ARGS="--clusters 200 --workers 2")
bench-workers: $(STAMP)
	@$(PROGRAMS) postgresql
	@echo "== bench-workers: creates the clusters and submits the upgrades, which takes minutes, and then starts the workers"
	@$(BIN)/python -m benchmarks.workers $(ARGS)

# 500 concurrent simulated upgrades, with faults, in one process (ARGS="--clusters 100")
bench-emulator: $(STAMP)
	@echo "== bench-emulator: creates the clusters, upgrades them together, and retries until all have succeeded"
	@$(BIN)/python -m benchmarks.emulator $(ARGS)

wheel: $(STAMP) ## dist/shardlift-VERSION-py3-none-any.whl, for `uv tool install` and `pipx install`
	@rm -f dist/shardlift-*.whl  # so that the commands of docs/production.md find one wheel
	@$(BIN)/hatchling build --target wheel
	@sed -n '/==/s/ \\$$//p' requirements/runtime.txt >dist/constraints.txt
	@echo "dist/constraints.txt: the tested dependency versions"

bundle: $(STAMP) ## dist/shardlift-VERSION-SYSTEM.tar for machines without a network, and its software bill of materials
	@tools/bundle

# print the changelog of the latest version
release-notes:
	@awk '/^## / { count++ } count == 1' CHANGELOG.md

# recompile requirements/*.txt from pyproject.toml
lock: $(STAMP)
	@tools/lock

clean: ## remove .venv and caches
	rm -rf $(VENV) .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache build dist
