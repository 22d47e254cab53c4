#!/bin/sh
# repository.sh FOLDER [RPM]...: adds the packages to the yum repository in FOLDER, and signs them and its metadata. Earlier
# packages stay. BASEURL is the URL of the folder, for the .repo file; packaging/signing.sh describes SIGN_AS.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../signing.sh"
for need in rpmsign:rpm-sign createrepo_c:createrepo_c; do
    command -v "${need%:*}" >/dev/null || fail "${need%:*} is missing; run: scripts/setup.sh rpm, or dnf install ${need#*:}"
done
repository=$(realpath -m "$1")
shift
begin_signing "$repository" "$repository/RPM-GPG-KEY-etcd-py"

# Nothing in the repository changes before all new packages are signed.
stage_new "$repository" "$@"
for package in "$staged"/*.rpm; do
    [ -e "$package" ] || continue
    said=$(rpmsign --define "__gpg $(command -v gpg)" --define "_gpg_name $fingerprint" --resign "$package" 2>&1) ||
        fail "${package##*/} cannot be signed with the key $SIGN_AS: $said"
done
add_staged "$repository" "$@"
public_key >"$repository/RPM-GPG-KEY-etcd-py"

# The metadata is made beside the old one, which clients may be reading; its files have their hashes as names.
createrepo_c --quiet --outputdir "$staged" "$repository"
gpg --quiet --local-user "$fingerprint" --armor --detach-sign "$staged/repodata/repomd.xml"
mkdir -p "$repository/repodata"
find "$staged/repodata" -type f ! -name 'repomd.xml*' -exec mv -t "$repository/repodata" {} +
mv "$staged"/repodata/repomd.xml* "$repository/repodata"
url=${BASEURL:-file://$repository}
printf '[etcd-py]\nname=etcd-py\nbaseurl=%s\nenabled=1\ngpgcheck=1\nrepo_gpgcheck=1\ngpgkey=%s/RPM-GPG-KEY-etcd-py\n' \
    "$url" "$url" >"$repository/etcd-py.repo"
