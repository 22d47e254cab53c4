#!/bin/sh
# test.sh quick|rest|only [ARGUMENTS OF PYTEST]: runs the tests of `make test`, all others, or only those named.
# test.sh booted [ARGUMENTS OF PYTEST]: runs those named on booted machines. `packages` names all that no judge has.
set -eu
cd "$(dirname "$0")/.."
. scripts/toolchains.sh
# They need neither root nor a service but nginx.
quick='tests/unit tests/golden tests/properties tests/sim/test_sim.py tests/test_demo.py tests/test_docs.py tests/test_tidy.py'
# Parts of the long levels, and tests/integration/server/test_encryption.py run these.
elsewhere='tests/integration/fleet/test_fleet_agents.py tests/packages/test_glibc.py tests/packages/test_arm.py tests/encryption'
# These have parts of their own in tests/levels/release.toml.
judges='test_no_harm.py test_several_units.py test_rotate_password.py test_wrong_values.py test_group_mistakes.py test_plugin_contract.py
    test_lifetime.py test_recover.py test_ansible_setup.py test_one_member.py test_later_days.py test_upgrading_page.py deployments containers'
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
    booted)
        shift
        TEST_PACKAGES=1 exec .venv/bin/python -m pytest --dist loadfile "$@"
        ;;
    packages)
        # shellcheck disable=SC2086
        tests="tests/packages/booted $(printf -- '--ignore=tests/packages/booted/%s ' $judges)"
        workers=3
        export TEST_PACKAGES=1
        ;;
    *) echo "test.sh: expected quick, rest, only, booted or packages, not \"$tier\"" >&2; exit 2 ;;
esac
shift
# shellcheck disable=SC2086
exec .venv/bin/python -m pytest -n "$workers" --dist loadfile --no-loadscope-reorder --durations 10 $tests "$@"
