#!/bin/sh
# test.sh quick|rest|long [OPTIONS OF PYTEST]: the tests of `make test`, `make test-all` and `make test-long`.
set -eu
cd "$(dirname "$0")/.."
. scripts/toolchains.sh
# They need neither root nor a service but nginx. Each other test is in `rest`, but for that of fifty agents.
quick='tests/unit tests/golden tests/properties tests/sim/test_sim.py tests/test_demo.py tests/test_docs.py tests/test_tidy.py'
long='tests/sim/test_sim.py tests/sim/test_liveness.py tests/properties/test_raft_cluster.py tests/properties/test_archive_damage.py
tests/properties/test_agent_simulation.py tests/properties/test_unit_simulation.py tests/properties/test_fleet_simulation.py tests/integration/fleet/test_rollout_nginx.py
tests/faults/test_kill.py tests/faults/test_archive_kill.py tests/faults/test_flips.py tests/integration/fleet/test_fleet_agents.py
tests/integration/fleet/test_fleet_gate.py tests/integration/plugins/test_plugin_database.py tests/integration/plugins/test_plugin_haproxy.py tests/integration/plugins/test_plugin_nginx.py
tests/integration/agent/test_agent_nginx.py tests/integration/agent/test_agent_operation.py tests/integration/utl/test_recovery_matrix.py'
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
        tests=$(printf -- '--ignore=%s ' $quick tests/integration/fleet/test_fleet_agents.py)
        workers=$((workers + 2)) # many of these wait for servers
        ;;
    long)
        export SIM_SEEDS=1000 AGENT_SEEDS=2100 FLEET_SEEDS=5000 FLEET_HOSTS=50 RAFT_SEEDS=5000 ARCHIVE_SEEDS=200 KILL_ROUNDS=200 ARCHIVE_ROUNDS=20 FLIPS=200 EVERY_STORE=1 EVERY_PAIR=1
        tests="--timeout 7200 $long"
        ;;
    *) echo "test.sh: expected quick, rest or long, not \"$tier\"" >&2; exit 2 ;;
esac
shift
# shellcheck disable=SC2086
exec .venv/bin/python -m pytest -n "$workers" --dist loadfile --no-loadscope-reorder --durations 10 $tests "$@"
