# Every task of the project, one line each: `make help`.
PYTHON := .venv/bin/python
LIBRARIES := etcd_server/transport/_wire.abi3.so etcd_server/storage/extensions/_rows.abi3.so
CONSOLE := console/node_modules etcd_server/transport/http/console/static
BOOTED := tests/packages/booted
NO_HARM_TESTS := $(BOOTED)/test_no_harm.py $(BOOTED)/test_several_units.py $(BOOTED)/test_rotate_password.py \
	$(BOOTED)/test_wrong_values.py
GROUP_TESTS := $(BOOTED)/test_group_mistakes.py
DEPLOYMENT_TESTS := $(BOOTED)/deployments
PLUGIN_TESTS := $(BOOTED)/test_plugin_contract.py
SETUP_TESTS := $(BOOTED)/test_lifetime.py $(BOOTED)/test_recover.py $(BOOTED)/test_ansible_setup.py $(BOOTED)/test_one_member.py
UPGRADING_TESTS := $(BOOTED)/test_upgrading_page.py
LATER_TESTS := $(BOOTED)/test_later_days.py
PLATFORM_TESTS := $(BOOTED)/test_kind_of_machine.py $(BOOTED)/test_first_hour.py $(BOOTED)/test_no_harm.py \
	$(BOOTED)/test_wrong_values.py
ON_MACHINES := TEST_PACKAGES=1 $(PYTHON) -m pytest
PACKAGE_TESTS := $(ON_MACHINES) -n 3 --dist loadfile --durations 10 $(BOOTED) \
	$(addprefix --ignore=,$(NO_HARM_TESTS) $(GROUP_TESTS) $(PLUGIN_TESTS) $(SETUP_TESTS) $(LATER_TESTS) $(UPGRADING_TESTS) \
		$(DEPLOYMENT_TESTS) $(BOOTED)/containers)
REBUILT := $(CURDIR)/build/rebuilt
.DEFAULT_GOAL := help

help:  ## this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  make %-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: ## install and build what runs, into .venv (runs again at no cost); the others install what they need
	@scripts/setup.sh

setup-%:
	@scripts/setup.sh $*

demo: setup-demo ## one server, one agent, a real nginx: everything shown end to end, in a minute
	@$(PYTHON) -m scripts.demo

test: setup-test ## style, types, and the quick tests; some minutes
	@$(MAKE) --no-print-directory --jobs 2 --old-file setup-test check test-quick

test-quick:
	@scripts/test.sh quick

test-selection: setup-test-all ## each other kind of test once, as in CI: tests/levels/ci.toml
	@scripts/test_crates.sh wire rows && TEST_LEVEL=ci scripts/test.sh rest

test-release: setup-test ## each kind of test, judge and promise once; goes on where it stopped: PARTS="name ...", default all (root)
	@set -f; $(PYTHON) -m tests.levels.run release $(PARTS)

test-night: setup-test ## more seeds, the soak, the fuzzing and the other platforms: PARTS="name ...", default all (root)
	@set -f; $(PYTHON) -m tests.levels.run night $(PARTS)

test-all: setup-test-all ## the crates, real servers and services, faults, the console in a browser
	@scripts/test_crates.sh wire rows benchmarks/loadgen && scripts/test.sh rest

test-long: setup-test-all ## more seeds, kills and flipped bytes, and the agent's tests on etcd too: the night's parts long-*
	@$(PYTHON) -m tests.levels.run night 'long-*'

released: setup-test
	@$(PYTHON) -c 'from tests.upgrade.__main__ import checkout_of; checkout_of("latest")'

released-optimised: setup-bench
	@$(PYTHON) -m tests.upgrade.optimised

test-upgrade: setup-test ## rolling upgrades from earlier commits, and going back: FROM="commit ...", default the releases
	@$(PYTHON) -m tests.upgrade $(FROM)

test-upgrade-short: setup-test ## one rolling upgrade under writes from the latest release
	@$(PYTHON) -m tests.upgrade latest -- -k rolling_upgrade

test-compatibility: setup-test-all $(if $(PARTS),,test-ordinary-changes) ## the next target, and the latest release's tests that differ from today's: PARTS="agent ..." selects among those
	@set -f; $(PYTHON) -m tests.compatibility $(PARTS) -- -n 4 --dist loadfile

test-ordinary-changes: setup-test-all ## the same good changes through the latest release's agent and today's: ARGS="--old commit"
	@$(PYTHON) -m tests.compatibility.ordinary $(ARGS)

test-compatibility-short: setup-test-all ## their quick part: unit tests of agent and library, and the plugins' output
	@$(PYTHON) -m tests.compatibility quick -- -n 2 --dist loadfile

test-lowest: setup-demo ## the demo with the lowest allowed version of each dependency
	@scripts/test_lowest.sh

check: setup-test ## style, types and imports, of shell scripts too
	@$(PYTHON) -m ruff check . && $(PYTHON) -m ruff format --check . && $(PYTHON) -m mypy && .venv/bin/lint-imports
	@. scripts/toolchains.sh && cd console && npm run --silent check
	@scripts/check_shell.sh

check-workflow: ## check the workflow for GitHub Actions with actionlint, from PATH or from conda-forge
	@scripts/check_workflow.sh

sim: setup-test ## simulate whole clusters: SEED=n, or SEEDS=a..b
	@$(PYTHON) -m tests.sim.run $(or $(SEED),$(SEEDS),1..40) $(ARGS)

fuzz: setup-test-all ## hostile input to all that strangers reach: MINUTES=n for each target, SEED=n, TARGETS="client"
	@$(PYTHON) -m tests.fuzz --minutes $(or $(MINUTES),5) $(if $(SEED),--seed $(SEED)) $(TARGETS)

soak: setup-test-all ## a cluster with agents for an hour, or MINUTES=n; fails if it keeps growing
	@$(PYTHON) -m tests.soak_cluster --minutes $(or $(MINUTES),60)

bench: setup-bench ## compare with etcd on this machine: rates, latencies, CPU, memory
	@$(PYTHON) -m benchmarks.bench $(ARGS)

bench-agent: setup-bench ## measure the agent: from a put to file and reload, idle CPU, a thousand watchers
	@$(PYTHON) -m benchmarks.agent $(ARGS)

bench-fleet: setup-bench ## a rollout with 30, 300 and 3,000 hosts: time, calls and events
	@$(PYTHON) -m benchmarks.fleet $(ARGS)

bench-instructions: setup-bench ## count the instructions of a put, a get, an event and more; fails at a tenth more than the last release
	@programs=$$($(PYTHON) -m tests.upgrade.optimised $(FROM)) && $(PYTHON) -m benchmarks.instructions --against "$$programs"

bench-growth: setup-bench ## the cost of template functions and commands at ten times the usual input
	@$(PYTHON) -m benchmarks.growth $(ARGS)

screenshots: setup-test-all ## take the pictures of the console for the manual: docs/images
	@$(PYTHON) -m tests.console.screenshots docs/images

reference: setup-test ## write the generated parts of docs/reference from the code
	@$(PYTHON) -m tools.reference

docs: ## build the manual as a site with navigation and search: build/site/html
	@packaging/site/build.sh

wheels: setup ## build the client library's own wheel, etcd-py-client: build/wheels
	@packaging/client/build.sh build/wheels

rpm: setup-rpm ## build the RPMs, and a signed repository of them: build/rpm/repository; ARCH=aarch64 builds for Arm
	@packaging/rpm/build.sh

rpm-unoptimised: setup-packages ## build RPMs for tests, with the libraries of `make test`: build/rpm-unoptimised
	@UNOPTIMISED=1 packaging/rpm/build.sh

rpm-released: rpm-unoptimised ## build the RPMs of the latest release, for tests: build/releases
	@$(PYTHON) -m tests.upgrade.packages latest

srpm: setup-rpm ## build the source RPM, which can be rebuilt without a network: build/rpm/srpm
	@packaging/rpm/build.sh source

deb: setup-deb rpm ## build the Debian packages from the RPMs, and a signed repository of them: build/deb/repository
	@packaging/deb/build.sh

publish: ## add the built packages to repositories that keep earlier builds: TO=folder BASEURL=url SIGN_AS=key
	@packaging/publish.sh

machines: setup-packages ## build the root file system of the machines that test-packages boots (root)
	@tests/packages/booted/make_base.sh "$${ETCD_PY_MACHINES:-/var/tmp/etcd-py-machines}/base"
	@disks="$${ETCD_PY_MACHINES:-/var/tmp/etcd-py-machines}"; tests/packages/booted/make_services.sh "$$disks/base" "$$disks/services"

machines-deployments: machines ## build the machines' layers with Patroni, pgbouncer and certbot (root)
	@disks="$${ETCD_PY_MACHINES:-/var/tmp/etcd-py-machines}"; $(DEPLOYMENT_TESTS)/make_layer.sh "$$disks/base" "$$disks/deployments" $(PYTHON)
	@disks="$${ETCD_PY_MACHINES:-/var/tmp/etcd-py-machines}"; tests/packages/booted/make_services.sh "$$disks/base" "$$disks/certificates" certbot pebble

machines-containers: machines ## build the machines' layer with podman, Docker and the compose programs (root, micromamba)
	@disks="$${ETCD_PY_MACHINES:-/var/tmp/etcd-py-machines}"; $(BOOTED)/containers/make_layer.sh "$$disks/base" "$$disks/containers" $(PYTHON)

test-packages: machines deb ## install, run, upgrade and remove the packages on machines that are booted for it (root)
	@$(PACKAGE_TESTS)

test-no-harm: machines rpm ## each kind of service under each event, and the rotation of a password, on booted machines (root)
	@$(ON_MACHINES) -n 2 --dist loadfile $(NO_HARM_TESTS)

test-groups: machines rpm ## everyday mistakes on the three hosts of the first hour, under traffic (root)
	@$(ON_MACHINES) $(GROUP_TESTS)

test-logins: setup-test-all setup-logins mysql ## the database probe beside psql, mariadb, mysql and redis-cli; prints the counts
	@TEST_LOGINS=1 $(PYTHON) -m pytest tests/logins

mysql: ## install MySQL into build/mysql with micromamba, unless MYSQL_BIN names its programs
	@[ -x "$${MYSQL_BIN:-build/mysql/bin}/mysqld" ] || \
		micromamba create --quiet --yes --prefix $(CURDIR)/build/mysql --channel conda-forge mysql-server mysql-client mysql-libs

test-deployments: mysql machines-deployments $(if $(UNOPTIMISED),rpm-unoptimised,rpm) ## real programs such as Patroni write the keys, under traffic: EVENTS="killed and halt" selects (root)
	@$(ON_MACHINES) $(DEPLOYMENT_TESTS) -k "$(EVENTS)"

test-containers: machines-containers $(if $(UNOPTIMISED),rpm-unoptimised,rpm) ## services in real podman, Docker and compose, and the sidecar, on booted machines (root)
	@$(ON_MACHINES) $(BOOTED)/containers

test-plugins: machines rpm ## each plugin with its real service, set up as init and its README say, on booted machines (root)
	@$(ON_MACHINES) $(PLUGIN_TESTS)

test-setup: machines rpm ## setup and join under kills, a clock moved by years, a restore, and through Ansible (root)
	@$(ON_MACHINES) $(SETUP_TESTS)

test-later-days: machines rpm ## the first hour's cluster through encryption, a program's login, a lost member, a lost quorum and a restore (root)
	@$(ON_MACHINES) $(LATER_TESTS)

test-upgrading: machines rpm ## the manual's upgrade from the packages of earlier releases, and its way back (root)
	@$(PYTHON) -m tests.upgrade.packages c8cd30a3 d20b7092 82167240 && $(ON_MACHINES) $(UPGRADING_TESTS)

test-debian13: setup-packages deb ## the first hour, the judges and the Debian packages on Debian 13, with EL 10's systemd (root)
	@tests/packages/booted/make_base.sh "$${ETCD_PY_MACHINES:-/var/tmp/etcd-py-machines}/debian13/base" trixie
	@TEST_MACHINES=debian13 $(ON_MACHINES) -n 3 --dist loadfile $(PLATFORM_TESTS) $(BOOTED)/test_debian.py

test-hardened: machines rpm ## the first hour and the judges with umask 077, noexec /tmp, FIPS's hashes and no user namespaces (root)
	@TEST_MACHINES=hardened $(ON_MACHINES) -n 3 --dist loadfile $(PLATFORM_TESTS)

test-arm: setup-packages setup-demo setup-arm ## build the packages for aarch64, and run the demo from their files under qemu-user (root)
	@$(MAKE) --no-print-directory deb ARCH=aarch64 && $(PYTHON) -m pytest tests/packages/test_arm.py

test-srpm: setup-packages machines ## rebuild the source RPM without a network, and run test-packages on its packages (root)
	@packaging/rpm/build.sh source && tests/packages/rebuild.sh build/rpm/srpm/*.src.rpm $(REBUILT)/rpm
	@rm -rf $(REBUILT)/deb && RPMS=$(REBUILT)/rpm/repository REPOSITORY=$(REBUILT)/deb packaging/deb/build.sh
	@ETCD_PY_REPOSITORY=$(REBUILT)/rpm/repository ETCD_PY_DEB_REPOSITORY=$(REBUILT)/deb $(PACKAGE_TESTS)

test-glibc: setup-packages setup-demo rpm ## run the files of the RPMs on EL 8's glibc with each Python; needs micromamba
	@$(PYTHON) -m pytest tests/packages/test_glibc.py

test-install: ## install the built RPMs on this EL system, use them and remove them; for a container (root)
	@tests/packages/install.sh build/rpm/repository

test-selinux: setup-packages setup-selinux deb ## boot a guest with SELinux enforcing, and run the demo's story from the packages (root)
	@TEST_SELINUX=1 $(PYTHON) -m pytest tests/selinux

proto: setup-test ## generate the message classes and the console's client from etcd_server/api/proto/*.proto
	@$(PYTHON) -m tools.generate_messages && $(PYTHON) -m tools.generate_gateway

clean: ## remove what was built
	rm -rf .venv build wire/target rows/target benchmarks/loadgen/target $(LIBRARIES) $(CONSOLE)

.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' $(MAKEFILE_LIST))
