# Shardlift's commands. `make help` lists them; each works from a fresh checkout, as root and as an ordinary user.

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

.DEFAULT_GOAL := help
.PHONY: help setup demo test test-unit test-flows test-docs test-real test-page docs pictures test-ssh test-docker test-safety test-long test-trials test-alerts test-engines test-moves test-hops test-adopted test-workers test-hosts test-compose test-clients test-lowest try-new-systems check serve sim bench-moves bench-api bench-check bench-check-url bench-hosts bench-downtime bench-compose bench-compare bench-many-hosts bench-large bench-pages bench-emulator bench-workers wheel bundle release-notes lock clean

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1|\2/p' Makefile | while IFS='|' read -r name text; do printf '%-22s %s\n' "$$name" "$$text"; done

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

test: $(STAMP) ## the tests that every change must pass: at most ten minutes on two cores
	@$(PROGRAMS) git openssl postgresql ssh
	@echo "== test: rules, whole simulated upgrades, commands and servers"
	@$(PYTEST) tests/unit tests/flows --postgresql -n $$(($(CORES) + 2)) --dist worksteal $(COSTS) $(ARGS)

test-unit: $(STAMP) ## the quick tests: rules, plans, formats, the database; no processes
	@$(PYTEST) tests/unit -n auto $(ARGS)

test-flows: $(STAMP) ## whole simulated tasks, commands and servers
	@$(PYTEST) tests/flows -n auto $(ARGS)

test-docs: $(STAMP) ## run the commands of the manual, page by page
	@$(PYTEST) tests/manual -n $$(($(CORES) + 1)) --dist worksteal $(COSTS) $(ARGS)

test-real: $(STAMP) ## tests with real programs: a node rollback, PostgreSQL, attacks, the wheel, and test-page
	@$(PROGRAMS) git openssl postgresql chromium
	@echo "== test-real: the first run downloads the engines"
	@$(PYTEST) tests/real --ignore tests/real/hosts --ignore tests/real/compose --postgresql -n $$(($(CORES) + 1)) --dist worksteal $(COSTS) $(ARGS)

test-page: $(STAMP) ## the web UI in Chromium: every state, and accessibility
	@$(PROGRAMS) chromium
	@$(PYTEST) tests/real/page -n $$(($(CORES) + 1)) --dist worksteal $(ARGS)

docs: $(STAMP) ## generate the manual's lists of commands, settings, rules, API calls and errors
	@$(BIN)/python tools/reference.py

pictures: $(STAMP) ## regenerate docs/images: the upgrade diagram, the terminal, and the web UI during a real upgrade
	@$(PROGRAMS) chromium
	@PYTHONPATH=. $(BIN)/python tools/upgrade_drawing.py
	@PYTHONPATH=. $(BIN)/python tools/terminal_picture.py
	@PYTHONPATH=. $(BIN)/python tools/page_pictures.py $(ARGS)

# Each of two workers has its own hosts. The upgrade under a client runs alone, because a slow response fails it.
UNDER_CLIENT := tests/real/hosts/test_upgrade.py
test-ssh: $(STAMP) ## real hosts over SSH: comparison, rehearsal, upgrade under crashes, and each kind of recovery; needs root
	@echo "== test-ssh: the first run creates three hosts and their packages, which takes minutes"
	@$(PYTEST) tests/real/hosts --ignore $(UNDER_CLIENT) -n 2 --dist worksteal --timeout 3600 --durations 20 $(ARGS) $(OR_NO_TESTS)
	@$(PYTEST) $(UNDER_CLIENT) -n 0 --timeout 3600 $(ARGS) $(OR_NO_TESTS)

test-docker: $(STAMP) ## real nodes in Compose projects are upgraded and rolled back, on a private Docker engine; needs root
	@echo "== test-docker: the first run downloads Docker and builds four images"
	@$(PYTEST) tests/real/compose -n 2 --dist loadfile --timeout 3600 $(ARGS)

test-safety: $(STAMP) ## the simulator detects each injected bug, and workers take over from failed ones
	@$(PROGRAMS) postgresql
	@$(PYTEST) tests/long/workers/test_small_fleet.py tests/long/trials/test_sim_trials.py -n auto --dist worksteal $(COSTS) $(ARGS)

test-long: ## all tests that CI omits; takes many hours
	@$(MAKE) --keep-going test-lowest test-trials test-alerts test-engines test-moves test-hops test-adopted test-workers test-hosts test-compose test-clients
	@$(MAKE) sim SEEDS=2300
	@$(MAKE) sim SEEDS=500 ARGS="--first 1000000"
	@$(MAKE) sim SEEDS=500 ARGS="--first 3000000"

test-trials: $(STAMP) ## injected bugs, API fuzzing, and crashes with local nodes
	@$(PYTEST) tests/long/trials -n auto $(ARGS)

test-alerts: $(STAMP) ## each alert fires in its own state of a simulated upgrade, and only then
	@$(PYTEST) tests/long/alerts -n auto $(ARGS)

test-engines: $(STAMP) ## real nodes under faults: snapshots, remedies, pauses, rebuilt indices
	@$(PROGRAMS) git slapd
	@$(PYTEST) tests/long/engines -n 0 $(ARGS)

test-moves: $(STAMP) ## zones, replacement, masters, batches and HAProxy on up to six real nodes (ARGS="-k haproxy")
	@$(PROGRAMS) haproxy
	@$(PYTEST) tests/long/moves -n 0 $(ARGS)

test-hops: $(STAMP) ## each hop between engines and releases on real nodes, and Elasticsearch 6.8 to OpenSearch 3.4 on one cluster
	@$(PYTEST) tests/long/hops -n 0 $(ARGS)

test-adopted: $(STAMP) ## existing secured clusters, upgraded by hand and by an Ansible playbook, under a probing client
	@$(PYTEST) tests/long/adopted -n 0 $(ARGS)

test-workers: $(STAMP) ## three workers on PostgreSQL upgrade 200 simulated and 3 real clusters under faults
	@$(PROGRAMS) postgresql
	@$(PYTEST) tests/long/workers -n 0 -s $(ARGS)

test-hosts: bundle ## real hosts under faults, with systemd, SSH, apt, dnf and archives; needs root
	@$(PROGRAMS) chromium
	@$(PYTEST) tests/long/hosts -n 0 --timeout 3600 $(ARGS)

# Distributions ship Compose 2, which treats profiles and dependencies differently.
ON_COMPOSE_2 := tests/real/compose/test_resolved_edits.py $(addprefix tests/long/compose/,test_other_services.py test_version_variable.py)
test-compose: $(STAMP) ## Compose projects with both engines, under faults, and each refusal; needs root
	@$(PYTEST) tests/long/compose -n 0 --timeout 7200 $(ARGS) $(OR_NO_TESTS)
	@COMPOSE_TEST_VERSION=2.29.7 $(PYTEST) $(ON_COMPOSE_2) -n 0 $(ARGS) $(OR_NO_TESTS)

test-clients: $(STAMP) ## the SDKs of Python, Go and Node and otcextensions on real hosts; needs root (except with ARGS="-k simulated")
	@$(PROGRAMS) go node
	@$(PYTEST) tests/long/clients -n 0 -s --timeout 7200 $(ARGS)

test-lowest: $(STAMP) ## the unit tests with the lowest dependency versions that pyproject.toml allows
	@rm -rf $(LOWEST)
	@$(BIN)/python -m venv --without-pip $(LOWEST)
	@$(UV) --resolution lowest-direct --all-extras -r pyproject.toml
	@$(UV) --group test
	@PYTHONPATH=src $(LOWEST)/bin/python -m pytest tests/unit -n auto $(ARGS)

try-new-systems: ## make demo and make test on new Debian 12 and 13 systems, as an ordinary user and as root; needs root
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

sim: $(STAMP) ## simulated upgrades under faults (SEEDS=2000, or SEED=17 to repeat one with its transcript; ARGS="--first 1000000" for paths, 2000000 for rollbacks, 3000000 for reverts)
	@$(BIN)/python -m trials $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),200)) $(ARGS)

bench-moves: $(STAMP) ## bytes and time of each strategy and of plain scripts, simulated and real (ARGS="--simulated 10 --real 3")
	@echo "== bench-moves: each strategy and plain scripts, on simulated and on real nodes"
	@$(BIN)/python -m benchmarks.moves $(ARGS)

bench-api: $(STAMP) ## UpgradeDetail polls per second, from 10 to 10,000 tasks, compared with moto
	@echo "== bench-api: preparing state directories and servers; moto is installed in a separate venv"
	@$(BIN)/python -m benchmarks.api $(ARGS)

bench-check: $(STAMP) ## time and memory of check without REST, for clusters of 10 to 1,000 nodes
	@echo "== bench-check: rules, plan and dry run, each size in a separate process"
	@$(BIN)/python -m benchmarks.check $(ARGS)

bench-check-url: $(STAMP) ## requests, bytes, time and memory of check URL on a cluster of 1,000 nodes (ARGS="--nodes 100")
	@echo "== bench-check-url: the command against a fake cluster"
	@$(BIN)/python -m benchmarks.check_url $(ARGS)

bench-hosts: $(STAMP) ## an Ansible playbook and Shardlift upgrade the same cluster on real hosts; needs root (ARGS="--rounds 1")
	@echo "== bench-hosts: 18 upgrades of three hosts, under a client; each takes minutes"
	@$(BIN)/python -m benchmarks.hosts $(ARGS)

bench-downtime: $(STAMP) ## the downtime of one real node, with a plain script and with Shardlift; needs root (ARGS="--rounds 1")
	@echo "== bench-downtime: six upgrades of one host, under a client; each takes a minute"
	@$(BIN)/python -m benchmarks.downtime $(ARGS)

bench-compose: $(STAMP) ## the downtime of one real node, with `docker compose up -d` and with Shardlift; needs root (ARGS="--rounds 1")
	@echo "== bench-compose: six upgrades of one container, under a client; each takes a minute"
	@$(BIN)/python -m benchmarks.compose $(ARGS)

bench-compare: $(STAMP) ## time and memory of a comparison on a real host, also with ten times the data; needs root
	@echo "== bench-compare: two comparisons of ten indices; each takes minutes"
	@$(BIN)/python -m benchmarks.compare $(ARGS)

bench-many-hosts: $(STAMP) ## time and memory while 100 simulated hosts stage and rehearse an upgrade (ARGS="--hosts 500")
	@echo "== bench-many-hosts: SSH servers on loopback addresses imitate the host agent"
	@$(BIN)/python -m benchmarks.many_hosts $(ARGS)

bench-large: $(STAMP) ## `cluster show` for 100 and 1,000 nodes, and a watched upgrade of 1,000 nodes (ARGS="--nodes 300")
	@echo "== bench-large: a fake cluster and a simulated one; this takes about five minutes"
	@$(BIN)/python -m benchmarks.large $(ARGS)

bench-pages: $(STAMP) ## server load from 200 browser tabs that show a 100-node upgrade (ARGS="--pages 50")
	@echo "== bench-pages: a simulated cluster without, with, and again without open tabs; this takes five minutes"
	@$(BIN)/python -m benchmarks.pages $(ARGS)

bench-workers: $(STAMP) ## 2,000 upgrades by 1, 2 and 4 workers on PostgreSQL: time and cost (ARGS="--clusters 200 --workers 2")
	@$(PROGRAMS) postgresql
	@echo "== bench-workers: creates the clusters and submits the upgrades, which takes minutes, and then starts the workers"
	@$(BIN)/python -m benchmarks.workers $(ARGS)

bench-emulator: $(STAMP) ## 500 concurrent simulated upgrades, with faults, in one process (ARGS="--clusters 100")
	@echo "== bench-emulator: creates the clusters, upgrades them together, and retries until all have succeeded"
	@$(BIN)/python -m benchmarks.emulator $(ARGS)

wheel: $(STAMP) ## dist/shardlift-VERSION-py3-none-any.whl, for `uv tool install` and `pipx install`
	@rm -f dist/shardlift-*.whl  # so that the commands of docs/production.md find one wheel
	@$(BIN)/hatchling build --target wheel
	@sed -n '/==/s/ \\$$//p' requirements/runtime.txt >dist/constraints.txt
	@echo "dist/constraints.txt: the tested dependency versions"

bundle: $(STAMP) ## dist/shardlift-VERSION-SYSTEM.tar for machines without a network, and its software bill of materials
	@tools/bundle

release-notes: ## print the changelog of the latest version
	@awk '/^## / { count++ } count == 1' CHANGELOG.md

lock: $(STAMP) ## recompile requirements/*.txt from pyproject.toml
	@tools/lock

clean: ## remove .venv and caches
	rm -rf $(VENV) .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache build dist
