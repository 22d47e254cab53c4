"""Records a part of a binary policy for the tests that have no SELinux: record.py POLICY >FILE.json.

It needs the module `setools`, which the guest has. /sys/fs/selinux/policy is the policy of a running host.
debian12.json is from the guest. el9.json is from a build of the branch c9s of fedora-selinux/selinux-policy,
with Fedora's choice of modules and booleans.
"""

import json
import sys
from collections import defaultdict

import setools

PROGRAMS = ("httpd_exec_t", "haproxy_exec_t", "bin_t")
PORTS = (80, 443, 5432, 8008, 8080, 8081, 8099, 9001, 40000)
TYPES = """
root_t default_t etc_t cert_t usr_t var_t var_lib_t var_log_t var_run_t nfs_t admin_home_t home_root_t
user_home_dir_t user_home_t container_file_t httpd_config_t httpd_sys_content_t httpd_log_t httpd_cache_t
httpd_var_lib_t httpd_var_run_t httpd_runtime_t haproxy_var_lib_t haproxy_var_run_t httpd_t
"""
PERMISSIONS = {
    "tcp_socket": {"name_bind", "name_connect"},
    "udp_socket": {"name_bind"},
    "dir": {"search", "write", "add_name", "create"},
    "file": {"open", "read", "write", "append", "create"},
    "sock_file": {"write", "create"},
    "process": {"setrlimit"},
}


def conditions(rule, booleans):
    """An empty name for a rule that is in force, or else each boolean that alone would put it in force."""
    if not hasattr(rule, "conditional") or rule.enabled():
        return [""]
    return [
        each.name
        for each in rule.conditional.booleans
        if not booleans[each.name] and rule.enabled(**{each.name: True})
    ]


def is_general(transition, booleans):
    return not hasattr(transition, "filename") and conditions(transition, booleans) == [""]


def listed(permissions):
    """`read?NAME` needs the boolean NAME."""
    needed = (each for each in permissions if "?" not in each or each.partition("?")[0] not in permissions)
    return " ".join(sorted(needed))


def record(policy):
    booleans = {each.name: each.state for each in policy.bools()}
    ports = [
        [each.protocol.name, each.ports.low, each.ports.high, each.context.type_.name]
        for each in policy.portcons()
        if each.protocol.name in ("tcp", "udp")
        and any(each.ports.low <= port <= each.ports.high for port in PORTS)
    ]
    types = {*TYPES.split(), *(name for *_, name in ports)} & {each.name for each in policy.types()}
    starts = setools.TERuleQuery(policy, ruletype=["type_transition"], source="init_t", tclass=["process"])
    rules = list(starts.results())
    domains = {name: each.default.name for each in rules for name in PROGRAMS if name == each.target.name}
    allowed = defaultdict(set)
    transitions = {f"init_t {program} process": domain for program, domain in domains.items()}
    for domain in {"httpd_t", "haproxy_t"} & set(domains.values()):
        for rule in setools.TERuleQuery(policy, source=domain, tclass=list(PERMISSIONS)).results():
            kind = rule.tclass.name
            for target in types & {each.name for each in rule.target.expand()}:
                key = f"{domain} {target} {kind}"
                if rule.ruletype.name == "allow":
                    for name in conditions(rule, booleans):
                        allowed[key] |= {
                            f"{each}?{name}".rstrip("?") for each in PERMISSIONS[kind] & rule.perms
                        }
                elif (
                    rule.ruletype.name == "type_transition"
                    and kind != "process"
                    and is_general(rule, booleans)
                ):
                    transitions[key] = rule.default.name
    return {
        "ports": [" ".join(map(str, each)) for each in ports],
        "transitions": dict(sorted(transitions.items())),
        "allowed": {key: listed(each) for key, each in sorted(allowed.items()) if each},
    }


if __name__ == "__main__":
    print(json.dumps(record(setools.SELinuxPolicy(sys.argv[1])), indent=1))
