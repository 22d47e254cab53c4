#!/bin/sh
# test.sh quick|rest|only [ARGUMENTS OF PYTEST]: runs the tests of `make test`, those of `make test-all`, or only those named.
set -eu
cd "$(dirname "$0")/.."
. scripts/toolchains.sh
# They need neither root nor a service but nginx.
quick='tests/unit tests/golden tests/properties tests/sim/test_sim.py tests/test_demo.py tests/test_docs.py tests/test_tidy.py'
# `make test-release`, `make test-glibc`, `make test-arm` and tests/integration/server/test_encryption.py run these.
elsewhere='tests/integration/fleet/test_fleet_agents.py tests/packages/test_glibc.py tests/packages/test_arm.py tests/encryption'
# Without it each process of pytest would compile all tests again.
unset PYTHONDONTWRITEBYTECODE

tier=${1:-}
workers=$(nproc)
case $tier in
    quick)
        (cd console && npm test --silent)
        tests=$quick
        ;;
    rest)
        # shellcheck disable=SC2086
        tests=$(printf -- '--ignore=%s ' $quick $elsewhere)
        workers=$((workers + 2)) # many of these wait for servers
        ;;
    only) tests='--timeout 7200' ;;
    *) echo "test.sh: expected quick, rest or only, not \"$tier\"" >&2; exit 2 ;;
esac
shift
# shellcheck disable=SC2086
exec .venv/bin/python -m pytest -n "$workers" --dist loadfile --no-loadscope-reorder --durations 10 $tests "$@"
