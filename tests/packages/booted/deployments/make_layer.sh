#!/bin/sh
# make_layer.sh BASE LAYER PYTHON: the layer of make_services.sh, with the programs of the deployments. Needs root.
set -eu
here=$(dirname "$0")
layer=$2
"$here/../make_services.sh" "$1" "$layer" pgbouncer python3-psycopg2 python3-etcd python3-urllib3 python3-yaml \
    python3-click python3-prettytable python3-dateutil python3-psutil python3-cdiff
recipe=$(cat "$0" "$here/requirements.txt" | sha256sum)
[ "$(cat "$layer/.wheels" 2>/dev/null)" != "$recipe" ] || exit 0
umask 022
rm -rf "$layer/opt/wheels"
rm -f "$layer/etc/systemd/system/multi-user.target.wants/pgbouncer.service"
"$3" -m pip install --quiet --disable-pip-version-check --root-user-action ignore --no-deps --only-binary :all: \
    --python-version 3.11 --require-hashes --target "$layer/opt/wheels" -r "$here/requirements.txt"
echo /opt/wheels >"$layer/usr/lib/python3/dist-packages/wheels.pth"
sed -i '1c #!/usr/bin/python3' "$layer"/opt/wheels/bin/*
cp "$layer"/opt/wheels/bin/* "$layer/usr/bin/"
printf '%s\n' "$recipe" >"$layer/.wheels"
