# The tasks of the project: `make help`. The long levels of tests have their parts in tests/levels/.
PYTHON := .venv/bin/python
LIBRARIES := etcd_server/transport/_wire.abi3.so etcd_server/storage/extensions/_rows.abi3.so
CONSOLE := console/node_modules etcd_server/transport/http/console/static
BOOTED := tests/packages/booted
DISKS := "$${ETCD_PY_MACHINES:-/var/tmp/etcd-py-machines}"
.DEFAULT_GOAL := help

help:
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / {printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

setup: ## install and build the programs, into .venv; the other targets install what they need
	@scripts/setup.sh

demo: setup-demo ## one server, one agent, a real nginx: everything shown end to end, in a minute
	@$(PYTHON) -m scripts.demo

check: setup-test ## style, types and imports, of shell scripts too
	@$(PYTHON) -m ruff check . && $(PYTHON) -m ruff format --check . && $(PYTHON) -m mypy && .venv/bin/lint-imports
	@. scripts/toolchains.sh && cd console && npm run --silent check
	@scripts/check_shell.sh

test: setup-test ## those checks, and the quick tests; some minutes
	@$(MAKE) --no-print-directory --jobs 2 --old-file setup-test check test-quick

test-release: setup-test ## each kind of test, judge and promise once; PARTS="name ..." selects (root)
	@set -f; $(PYTHON) -m tests.levels.run release $(PARTS)

test-night: setup-test ## more seeds, the soak, the fuzzing and the other platforms; PARTS="name ..." selects (root)
	@set -f; $(PYTHON) -m tests.levels.run night $(PARTS)

bench: $(addprefix bench-,$(or $(PARTS),store)) ## measure this machine; PARTS is store (the default), agent, fleet, growth or instructions

reference: setup-test ## write the generated parts of docs/reference from the code
	@$(PYTHON) -m tools.reference

docs: ## build the manual as a site with navigation and search: build/site/html
	@packaging/site/build.sh

rpm: setup-rpm ## build the RPMs, and a signed repository of them: build/rpm/repository; ARCH=aarch64 builds for Arm
	@packaging/rpm/build.sh

deb: setup-deb rpm ## build the Debian packages from the RPMs, and a signed repository of them: build/deb/repository
	@packaging/deb/build.sh

publish: ## add the built packages to repositories that keep earlier builds: TO=folder BASEURL=url SIGN_AS=key
	@packaging/publish.sh

clean: ## remove what was built
	rm -rf .venv build wire/target rows/target benchmarks/loadgen/target $(LIBRARIES) $(CONSOLE)

# Further packages, which their guides describe.

wheels: setup
	@packaging/client/build.sh build/wheels

srpm: setup-rpm
	@packaging/rpm/build.sh source

# After a change of etcd_server/api/proto/*.proto: the message classes, and the console's client.
proto: setup-test
	@$(PYTHON) -m tools.generate_messages && $(PYTHON) -m tools.generate_gateway

# The parts of `bench`.

bench-store: setup-bench
	@$(PYTHON) -m benchmarks.bench $(ARGS)

bench-instructions: setup-bench
	@programs=$$($(PYTHON) -m tests.upgrade.optimised $(FROM)) && $(PYTHON) -m benchmarks.instructions --against "$$programs"

bench-%: setup-bench
	@$(PYTHON) -m benchmarks.$* $(ARGS)

# What the targets above, CI and the levels of tests need.

setup-%:
	@scripts/setup.sh $*

test-quick:
	@scripts/test.sh quick

released: setup-test
	@$(PYTHON) -c 'from tests.upgrade.__main__ import checkout_of; checkout_of("latest")'

released-optimised: setup-bench
	@$(PYTHON) -m tests.upgrade.optimised

rpm-unoptimised: setup-packages
	@UNOPTIMISED=1 packaging/rpm/build.sh

rpm-released: rpm-unoptimised
	@$(PYTHON) -m tests.upgrade.packages latest

machines: setup-packages
	@$(BOOTED)/make_base.sh $(DISKS)/base
	@$(BOOTED)/make_services.sh $(DISKS)/base $(DISKS)/services

machines-deployments: machines
	@$(BOOTED)/deployments/make_layer.sh $(DISKS)/base $(DISKS)/deployments $(PYTHON)
	@$(BOOTED)/make_services.sh $(DISKS)/base $(DISKS)/certificates certbot pebble

machines-containers: machines
	@$(BOOTED)/containers/make_layer.sh $(DISKS)/base $(DISKS)/containers $(PYTHON)

machines-debian13: setup-packages
	@$(BOOTED)/make_base.sh $(DISKS)/debian13/base trixie

mysql:
	@[ -x "$${MYSQL_BIN:-build/mysql/bin}/mysqld" ] || \
		micromamba create --quiet --yes --prefix $(CURDIR)/build/mysql --channel conda-forge mysql-server mysql-client mysql-libs

.PHONY: $(shell sed -n 's/^\([a-z0-9-]*\):.*/\1/p' $(MAKEFILE_LIST))
