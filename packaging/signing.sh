# shellcheck shell=sh
# Sourced by the scripts that make repositories: the signing key, and the rule that a published file never changes.
#   SIGN_AS   a secret key of the user's GnuPG, by fingerprint or address
#   TEST_KEY  without SIGN_AS: the folder of a key without a passphrase, which is made if it is missing

fail() { printf 'repository: %s\n' "$*" >&2 && exit 1; }

# first_key FIELD: that field of the first key in gpg's listing on the standard input; `fpr` is the fingerprint.
first_key() { awk -F: -v field="$1" 'field == "fpr" && $1 == "fpr" {print $10; exit} field != "fpr" {print $field; exit}'; }

secret_keys() { gpg --quiet --with-colons --list-secret-keys "$SIGN_AS" 2>/dev/null | grep -E '^(sec|fpr):' || true; }

use_test_key() {
    SIGN_AS=tests@etcd-py.invalid
    GNUPGHOME=$(realpath -m "$TEST_KEY")
    export GNUPGHOME
    trap 'gpgconf --kill gpg-agent; rm -rf "${staged:-}"' EXIT
    mkdir -p "$GNUPGHOME" && chmod 700 "$GNUPGHOME"
    if [ -z "$(secret_keys)" ]; then
        gpg --batch --quiet --passphrase '' --quick-generate-key "etcd-py tests <$SIGN_AS>" rsa3072 sign never
    elif [ -n "$(secret_keys | first_key 7)" ]; then
        # 0.2.0 made keys that expire. Machines may trust this one, so it is extended instead of replaced.
        gpg --batch --quiet --quick-set-expire "$(secret_keys | first_key fpr)" never
    fi
}

# public_key: prints the key for a repository. It lacks the signatures of others, which may have any digest.
public_key() { gpg --quiet --armor --export-options export-minimal --export "$fingerprint"; }

# refuse_weak_key STATUS: fails for what the default crypto policy of EL 9 and 10 refuses. STATUS is gpg's for a
# signature. The digests 1, 2 and 3 are MD5, SHA-1 and RIPEMD-160.
refuse_weak_key() {
    if public_key | gpg --quiet --list-packets | grep -q 'digest algo [123],'; then
        fail "SIGN_AS: the key $SIGN_AS is self-signed with SHA-1 or a weaker digest, so rpm of EL 9 and 10 cannot import it;" \
            "renew its signatures: gpg --cert-digest-algo SHA256 --quick-set-expire $fingerprint never," \
            "and for subkeys the same with '*' at the end"
    fi
    if echo "$1" | grep -q 'SIG_CREATED D 1 [123] '; then
        fail "gpg signs with SHA-1 or a weaker digest, which EL 9 and 10 refuse; remove the setting of the digest from gpg.conf"
    fi
    signer=$(echo "$1" | awk '$2 == "SIG_CREATED" {print substr($NF, length($NF) - 15)}')
    if public_key | gpg --quiet --with-colons --show-keys |
        awk -F: -v signer="$signer" '($1 == "pub" || $5 == signer) && $3 < 2048' | grep -q .; then
        fail "SIGN_AS: expected an RSA key of 2048 bits or more, because EL refuses the signatures of $SIGN_AS"
    fi
}

# begin_signing REPOSITORY PUBLIC_KEY: sets `fingerprint` to a key that can sign, and `staged` to an empty folder.
# PUBLIC_KEY is the file in which the repository has its key, if it exists already.
begin_signing() {
    command -v gpg >/dev/null || fail "gpg is missing: apt-get install gnupg, or dnf install gnupg2"
    trap 'rm -rf "${staged:-}"' EXIT
    trap 'exit 1' HUP INT TERM
    # gpg asks for a passphrase on the terminal of its standard input, which is a pipe here.
    if [ -z "${GPG_TTY:-}" ] && [ -t 0 ]; then GPG_TTY=$(tty) && export GPG_TTY; fi
    [ -n "${SIGN_AS:-}" ] || use_test_key
    case $(secret_keys | grep -c ^sec) in
        0) fail "SIGN_AS: gpg has no secret key $SIGN_AS; see gpg --list-secret-keys" ;;
        1) fingerprint=$(secret_keys | first_key fpr) ;;
        *) fail "SIGN_AS: gpg has several secret keys for $SIGN_AS; give the fingerprint of one" ;;
    esac
    [ "$(secret_keys | first_key 2)" != e ] ||
        fail "the key $SIGN_AS has expired; extend it: gpg --quick-set-expire $fingerprint never"
    said=$(echo | gpg --status-fd 2 --quiet --local-user "$fingerprint" --detach-sign 2>&1 >/dev/null) ||
        fail "the key $SIGN_AS cannot sign: $(echo "$said" | grep -v '^\[GNUPG')"
    # 1 is RSA. The signature may come from a subkey of another kind.
    if [ "$(secret_keys | first_key 4)" != 1 ] || ! echo "$said" | grep -q 'SIG_CREATED D 1 '; then
        fail "SIGN_AS: expected an RSA key, because rpm of EL 8 cannot check the signatures of $SIGN_AS"
    fi
    refuse_weak_key "$said"
    if [ -e "$2" ]; then
        earlier=$(gpg --quiet --with-colons --show-keys "$2" | first_key fpr)
        [ "$earlier" = "$fingerprint" ] ||
            fail "$1 is signed with the key $earlier, which its clients trust; expected that key as SIGN_AS, or a new folder"
    fi
    # A web server must be able to read the files.
    umask 022
    mkdir -p "${1%/*}"
    staged=$(mktemp -d "$1.new-XXXXXX")
}

# stage_new REPOSITORY PACKAGE...: copies to `staged` the packages that the repository does not have. Clients and
# caches know the checksums of the others.
stage_new() {
    folder=$1
    shift
    for package; do
        [ -f "$package" ] || fail "$package: no such package; run make rpm or make deb first"
        [ -e "$folder/${package##*/}" ] || install -m 644 "$package" "$staged"
    done
}

# add_staged REPOSITORY PACKAGE...: moves the staged ones of these packages into the repository, and tells which.
add_staged() {
    folder=$1
    shift
    mkdir -p "$folder"
    for package; do
        if [ -e "$staged/${package##*/}" ]; then
            mv "$staged/${package##*/}" "$folder"
            printf 'repository: adds %s to %s\n' "${package##*/}" "$folder" >&2
        else
            printf 'repository: %s has %s already, and keeps that file\n' "$folder" "${package##*/}" >&2
        fi
    done
}
