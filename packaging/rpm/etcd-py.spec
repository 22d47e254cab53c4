# Builds without a network, and with no macro that only one distribution has: the sources have all dependencies.
# build.sh completes this file. It defines `ver`, `rel`, `day`, `machine`, `pythons` and `rust_version`, and
# fills in the includes.
# Optional macros: `max_glibc` is checked against all libraries, and `wheel_folder` gets the project's wheel.
# In a cross build, `host_modules` is a folder with the bundled packages for the build machine.
%global private /usr/lib/etcd-py
%global site %{private}/site-packages
%global agent_site /usr/lib/etcd-py-agent/site-packages
# Wheels are as their makers built them.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global __brp_check_rpaths %{nil}
%global _build_id_links none
# Cargo.toml has the compiler's options. C code that gcc compiles with a distribution's -flto does not link into Rust.
%undefine _auto_set_build_flags
# Samples and manual pages name the folder of the guides, so it has no version, whatever rpm builds this.
# Not a global: that would be expanded at once, to the name of the main package.
%define _docdir_fmt %%{NAME}
# What is private is not offered to others, and not asked of them.
%global __provides_exclude_from ^%{private}/.*$
%global __requires_exclude ^lib(crc32c|python)[-.0-9a-z]*\\.so.*$
# One of the Pythons that the extension modules were built for.
%global a_python (%{lua:
  local names = {}
  for version in rpm.expand("%{pythons}"):gmatch("%S+") do table.insert(names, "python(abi) = " .. version) end
  print(table.concat(names, " or "))})
# After each change of the private modules: keeps the chosen Python, and the bytecode for it.
%global select_python if [ -x %{private}/select-python ]; then %{private}/select-python || :; fi
%{!?_unitdir: %global _unitdir /usr/lib/systemd/system}
%{!?_sysusersdir: %global _sysusersdir /usr/lib/sysusers.d}
%{!?_tmpfilesdir: %global _tmpfilesdir /usr/lib/tmpfiles.d}
%{!?_rpmmacrodir: %global _rpmmacrodir /usr/lib/rpm/macros.d}

Name:           etcd-py
Version:        %{ver}
Release:        %{rel}
Summary:        Distributed key-value store that speaks etcd's protocols
License:        Apache-2.0 AND MIT AND MIT-0 AND BSD-3-Clause AND BSD-2-Clause AND ISC AND MPL-2.0 AND PSF-2.0 AND Zlib
Packager:       etcd-py <packages@etcd-py.invalid>
URL:            https://github.com/etcd-py/etcd-py
# The source, with the console and the manual's site built from it: EL 8 and 9 have no Node.js and no Sphinx that are
# new enough by default.
Source0:        etcd-py-%{ver}.tar.gz
# The wheels of packaging/rpm/*requirements.txt, and the crates of the files Cargo.lock.
Source1:        etcd-py-%{ver}-wheels.tar
Source2:        etcd-py-%{ver}-crates.tar.gz
ExclusiveArch:  %{machine}
BuildRequires:  %{a_python}
BuildRequires:  cargo >= %{rust_version}
BuildRequires:  rust >= %{rust_version}
BuildRequires:  gcc
Requires:       %{name}-libs = %{version}-%{release}
Requires(post): %{name}-libs = %{version}-%{release}
Requires:       etcd-pyctl = %{version}-%{release}
Requires(pre):  shadow-utils
Recommends:     logrotate
%{?systemd_requires}
%{!?systemd_requires:
Requires(post):   systemd
Requires(preun):  systemd
Requires(postun): systemd
}
%include %{_sourcedir}/bundled-server.inc
%include %{_sourcedir}/bundled-crates.inc

%description
A member of a distributed, consistent key-value store that speaks etcd's gRPC
and JSON protocols on etcd's ports, takes etcd's flags, and keeps its data in
SQLite. With etcd-pyutl for snapshots.

%package -n etcd-pyctl
Summary:        Command line for the keys and rollouts in etcd or etcd-py
Requires:       %{name}-libs = %{version}-%{release}
Requires(post): %{name}-libs = %{version}-%{release}

%description -n etcd-pyctl
Reads and writes keys as etcdctl does, applies them from files, and follows
their rollouts. It works with etcd and etcd-py, and installs no server.

%package libs
Summary:        Client library and private Python packages of etcd-py
Requires:       %{a_python}
Requires(post): %{a_python}
%include %{_sourcedir}/bundled-libs.inc

%description libs
The client library of etcd-py, and the Python packages that its programs use.
They are seen by these programs alone. With the manual, as a site in HTML.

%package encryption
Summary:        Encryption at rest for the server of etcd-py
Requires:       %{name} = %{version}-%{release}
Requires(post): %{name}-libs = %{version}-%{release}
%include %{_sourcedir}/bundled-encryption.inc

%description encryption
SQLite with the extension SQLite3 Multiple Ciphers. A member of etcd-py needs
it to encrypt its data directory, and to receive data from members that do.

%package etcdctl
Summary:        The names etcdctl and etcdutl for the programs of etcd-py
BuildArch:      noarch
Requires:       %{name} = %{version}-%{release}
# Their packages have files of the same names.
Conflicts:      etcd
Conflicts:      etcdctl
Conflicts:      etcdutl

%description etcdctl
Links by which scripts written for etcdctl and etcdutl run etcd-pyctl and
etcd-pyutl, which have the same commands, options and output.

%package agent
Summary:        Agent that turns keys of a store into checked, running configuration
Requires:       %{name}-libs = %{version}-%{release}
Requires(post): %{name}-libs = %{version}-%{release}
Requires:       util-linux
%{?systemd_requires}
%{!?systemd_requires:
Requires(post):   systemd
Requires(preun):  systemd
Requires(postun): systemd
}
%include %{_sourcedir}/bundled-agent.inc

%description agent
Follows keys of an etcd-compatible store, renders them into configuration
files, checks the files, swaps them in, reloads the service, proves it healthy,
and otherwise puts the old files back. With plugins for nginx, HAProxy,
databases, DNS servers, keepalived, rsyslog, logrotate, systemd and files.

%package monitoring
Summary:        Prometheus alerts and Grafana dashboards for etcd-py
BuildArch:      noarch

%description monitoring
Alerting rules and a configuration for Prometheus, and dashboards for Grafana,
for the members and the agents of etcd-py.

%package ansible
Summary:        Ansible role that installs members and agents of etcd-py
BuildArch:      noarch
# The role creates the certificates with etcd-pyctl.
Requires:       etcd-pyctl = %{version}-%{release}
Recommends:     ansible-core

%description ansible
The role etcd_py, for the control machine of Ansible. It installs members and
agents with TLS, and opens their ports in firewalld.

%prep
%setup -q -a 1 -a 2
cat >>.cargo/config.toml <<'END'

[source.crates-io]
replace-with = "vendored"

[source.vendored]
directory = "vendor"
END

%build
# Bytecode is compiled for the Pythons of the build machine here, and for another one by select-python.
compiling=
for version in %{pythons}; do
    if python$version -c '' 2>/dev/null; then compiling="$compiling python$version"; fi
done
# -S: without the Python packages of the build machine.
python="${compiling##* } -S -B"
export CARGO_NET_OFFLINE=true
# setuptools takes a file of this name into the wheel.
$python packaging/rpm/notices.py crates '%{LICENSE}' >NOTICE-crates.txt
for wheel in wheels/build/*.whl; do $python -m zipfile -e "$wheel" build/tools; done
PYTHONPATH=build/tools $python -c 'from setuptools import build_meta; build_meta.build_wheel("wheels/bundled")'
PYTHONPATH=$PWD/build/tools PYTHON=${compiling##* } PYTHONDONTWRITEBYTECODE=1 packaging/client/build.sh wheels/client
%{?wheel_folder:cp wheels/bundled/etcd_py-*.whl '%{wheel_folder}'}

$python packaging/rpm/layout.py private lists wheels/bundled $compiling
%{?max_glibc:packaging/rpm/check_glibc.sh %{max_glibc} private}
for package in libs server agent encryption; do
    mkdir -p notices/$package
    $python packaging/rpm/notices.py wheels '%{LICENSE}' $(cat lists/wheels-$package) >notices/$package/NOTICE-python.txt
done
gzip -dc private/site-packages/etcd_server/transport/http/console/static/licenses.txt.gz >NOTICE-console.txt
modules=%{?host_modules:%{host_modules}:}private/site-packages
PYTHONPATH=$modules $python packaging/configuration.py generated
PYTHONPATH=$modules:packaging/firewall:packaging/manual $python packaging/manual/pages.py generated
gzip -9n generated/man*/*

%install
rm -rf %{buildroot}
install -d %{buildroot}%{private} %{buildroot}%{agent_site} %{buildroot}%{_bindir} %{buildroot}%{_unitdir}
cp -a private/. %{buildroot}%{private}
install -m 644 packaging/rpm/launch.py packaging/rpm/bytecode.py %{buildroot}%{private}
newest_first=
for version in %{pythons}; do newest_first="$version${newest_first:+ }$newest_first"; done
for script in launch select-python; do
    sed "s,@PYTHONS@,$newest_first,; s,@BINDIR@,/usr/bin,g" packaging/rpm/$script >%{buildroot}%{private}/$script
    chmod 755 %{buildroot}%{private}/$script
done
install -m 644 /dev/null %{buildroot}%{private}/python-version
command() {
    # With the name by which it was called, which can be that of a link.
    printf '#!/bin/sh\nexec %{private}/launch %%s "${0##*/}" "$@"\n' "$2" >%{buildroot}%{_bindir}/$1
    chmod 755 %{buildroot}%{_bindir}/$1
}
command etcd-py etcd_server.cli:main
command etcd-pyctl etcd_ctl:main
command etcd-pyutl etcd_server.utl.main:main
ln -s etcd-pyctl %{buildroot}%{_bindir}/etcdctl
ln -s etcd-pyutl %{buildroot}%{_bindir}/etcdutl
command etcd-py-agent etcd_agent.cli.main:main
command etcd-py-firewall etcd_py_firewall:main
install -m 644 packaging/firewall/etcd_py_firewall.py %{buildroot}%{site}
install -m 644 systemd/*.service systemd/*.timer %{buildroot}%{_unitdir}
install -D -m 644 systemd/etcd-py.sysusers.conf %{buildroot}%{_sysusersdir}/etcd-py.conf
install -D -m 644 systemd/etcd-py-agent.tmpfiles.conf %{buildroot}%{_tmpfilesdir}/etcd-py-agent.conf
install -D -m 644 systemd/etcd-conf.conf %{buildroot}%{_datadir}/etcd-py/etcd-conf.conf
install -D -m 644 packaging/rpm/macros.etcd-py %{buildroot}%{_rpmmacrodir}/macros.etcd-py
install -D -m 644 packaging/rpm/etcd-py.logrotate %{buildroot}%{_sysconfdir}/logrotate.d/etcd-py
install -D -m 640 generated/etcd-py.conf %{buildroot}%{_sysconfdir}/etcd-py/etcd-py.conf
install -m 640 generated/etcd-py.toml %{buildroot}%{_sysconfdir}/etcd-py/etcd-py.toml
install -d %{buildroot}%{_sysconfdir}/etcd-py-agent/services.d
install -d %{buildroot}%{_sysconfdir}/etcd-py-agent/conf.d %{buildroot}%{_sysconfdir}/etcd-py-agent/templates
install -d %{buildroot}%{_sysconfdir}/etcd-py-agent/plugins.d
install -m 640 packaging/rpm/agent.toml %{buildroot}%{_sysconfdir}/etcd-py-agent/agent.toml
install -m 644 etcd_agent/samples/*.toml.sample %{buildroot}%{_sysconfdir}/etcd-py-agent/conf.d
install -m 644 etcd_agent/samples/*.j2.sample %{buildroot}%{_sysconfdir}/etcd-py-agent/templates
install -D -m 644 -t %{buildroot}%{_datadir}/etcd-py-agent/schemas generated/schemas/*
install -D -m 644 -t %{buildroot}%{_datadir}/etcd-py-client wheels/client/*.whl
install -d %{buildroot}%{_mandir} %{buildroot}%{_datadir}/zsh
cp -r generated/man* %{buildroot}%{_mandir}
install -D -m 644 -t %{buildroot}%{_datadir}/bash-completion/completions generated/bash/*
install -D -m 644 -t %{buildroot}%{_datadir}/zsh/site-functions generated/zsh/*
install -D -m 644 -t %{buildroot}%{_datadir}/fish/vendor_completions.d generated/fish/*
install -d %{buildroot}%{_datadir}/etcd-py/monitoring %{buildroot}%{_datadir}/ansible/roles
cp -r packaging/monitoring/*.yml packaging/monitoring/rules packaging/monitoring/dashboards \
    %{buildroot}%{_datadir}/etcd-py/monitoring
cp -r packaging/ansible/etcd_py %{buildroot}%{_datadir}/ansible/roles
install -d %{buildroot}/var/lib/etcd-py %{buildroot}/var/lib/etcd-py-agent %{buildroot}/var/log/etcd-py

# The scriptlets are plain shell that does what systemd's macros do, so that the packages can be built anywhere.
%pre
getent group etcd-py >/dev/null || groupadd -r etcd-py
getent passwd etcd-py >/dev/null ||
    useradd -r -g etcd-py -d /var/lib/etcd-py -s /sbin/nologin -c "etcd-py server" etcd-py
%include %{_sourcedir}/retention/before.sh
exit 0

%post libs
%{select_python}

%postun libs
# The bytecode of select-python belongs to no package.
if [ $1 -eq 0 ]; then
    rm -rf %{site} /etc/fapolicyd/trust.d/etcd-py
    rmdir %{private} 2>/dev/null || :
fi
%{select_python}

%post -n etcd-pyctl
%{select_python}

%postun -n etcd-pyctl
%{select_python}

%post encryption
%{select_python}

%preun encryption
if [ $1 -eq 0 ]; then
    echo 'etcd-py-encryption: without this package, a member with encrypted data cannot start or save snapshots' >&2
fi

%postun encryption
%{select_python}

%post
%{select_python}
%include %{_sourcedir}/retention/after.sh
systemctl daemon-reload >/dev/null 2>&1 || :
if [ $1 -eq 1 ]; then systemctl --no-reload preset etcd-py.service >/dev/null 2>&1 || :; fi

%preun
if [ $1 -eq 0 ]; then
    systemctl --no-reload disable --now etcd-py.service etcd-py-backup.timer etcd-py-renew.timer >/dev/null 2>&1 || :
    systemctl stop etcd-py-backup.service etcd-py-renew.service >/dev/null 2>&1 || :
fi

%postun
%{select_python}
# An upgrade does not restart the member: its administrator does, one member after the other.
systemctl daemon-reload >/dev/null 2>&1 || :

%post agent
%{select_python}
systemctl daemon-reload >/dev/null 2>&1 || :
systemd-tmpfiles --create etcd-py-agent.conf >/dev/null 2>&1 || :
if [ $1 -eq 1 ]; then systemctl --no-reload preset etcd-py-agent.service >/dev/null 2>&1 || :; fi

%preun agent
if [ $1 -eq 0 ]; then
    systemctl --no-reload disable --now etcd-py-agent.service >/dev/null 2>&1 || :
    # `disable` takes no pattern, but the template stands for all its instances. `stop` is the other way round.
    systemctl --no-reload disable etcd-py-agent@.service >/dev/null 2>&1 || :
    systemctl stop 'etcd-py-agent@*.service' >/dev/null 2>&1 || :
fi

%postun agent
%{select_python}
systemctl daemon-reload >/dev/null 2>&1 || :
if [ $1 -ge 1 ]; then
    systemctl try-restart etcd-py-agent.service 'etcd-py-agent@*.service' >/dev/null 2>&1 || :
else
    rm -rf /run/etcd-py-agent
fi

%files -f lists/files-server
%license LICENSE NOTICE-crates.txt NOTICE-console.txt notices/server/NOTICE-python.txt
%doc README.md CHANGELOG.md SECURITY.md ARCHITECTURE.md CONTRIBUTING.md docs generated/plugins
%{_bindir}/etcd-py
%{_bindir}/etcd-pyutl
%{_bindir}/etcd-py-firewall
%{site}/etcd_py_firewall.py
%{_unitdir}/etcd-py.service
%{_unitdir}/etcd-py-backup.service
%{_unitdir}/etcd-py-backup.timer
%{_unitdir}/etcd-py-renew.service
%{_unitdir}/etcd-py-renew.timer
%{_sysusersdir}/etcd-py.conf
%{_mandir}/man8/etcd-pyutl.8.gz
%{_mandir}/man5/etcd-py.conf.5.gz
%{_mandir}/man5/etcd-py.toml.5.gz
%{_mandir}/man8/etcd-py.8.gz
%{_mandir}/man8/etcd-py-firewall.8.gz
%{_datadir}/bash-completion/completions/etcd-py
%{_datadir}/bash-completion/completions/etcd-pyutl
%{_datadir}/bash-completion/completions/etcd-py-firewall
%{_datadir}/zsh/site-functions/_etcd-py
%{_datadir}/zsh/site-functions/_etcd-pyutl
%{_datadir}/zsh/site-functions/_etcd-py-firewall
%{_datadir}/fish/vendor_completions.d/etcd-py.fish
%{_datadir}/fish/vendor_completions.d/etcd-pyutl.fish
%{_datadir}/fish/vendor_completions.d/etcd-py-firewall.fish
%dir %{_datadir}/etcd-py
%{_datadir}/etcd-py/etcd-conf.conf
%dir %attr(0750,root,etcd-py) %{_sysconfdir}/etcd-py
%config(noreplace) %attr(0640,root,etcd-py) %{_sysconfdir}/etcd-py/etcd-py.conf
%config(noreplace) %attr(0640,root,etcd-py) %{_sysconfdir}/etcd-py/etcd-py.toml
%config(noreplace) %{_sysconfdir}/logrotate.d/etcd-py
%dir %attr(0700,etcd-py,etcd-py) /var/lib/etcd-py
%dir %attr(0700,etcd-py,etcd-py) /var/log/etcd-py

%files -n etcd-pyctl -f lists/files-ctl
%license LICENSE
%{_bindir}/etcd-pyctl
%{_mandir}/man1/etcd-pyctl.1.gz
%{_datadir}/bash-completion/completions/etcd-pyctl
%{_datadir}/zsh/site-functions/_etcd-pyctl
%{_datadir}/fish/vendor_completions.d/etcd-pyctl.fish

%files libs -f lists/files-libs
%license LICENSE notices/libs/NOTICE-python.txt
# The manual as a site. Members and agents both have this package, so one copy serves all hosts.
%doc html
# The library, for the environment of a program.
%{_datadir}/etcd-py-client
%dir %{private}
%dir %{site}
%{private}/launch
%{private}/launch.py
%{private}/select-python
%{private}/bytecode.py
%ghost %{private}/python-version
%{_rpmmacrodir}/macros.etcd-py
# Not every machine has the shells whose these are.
%dir %{_datadir}/bash-completion
%dir %{_datadir}/bash-completion/completions
%dir %{_datadir}/zsh
%dir %{_datadir}/zsh/site-functions
%dir %{_datadir}/fish
%dir %{_datadir}/fish/vendor_completions.d

%files encryption -f lists/files-encryption
%license LICENSE notices/encryption/NOTICE-python.txt
%doc docs/how-to/security.md
%dir %{private}/sqlite3mc

%files etcdctl
%license LICENSE
%{_bindir}/etcdctl
%{_bindir}/etcdutl
%{_mandir}/man1/etcdctl.1.gz
%{_mandir}/man8/etcdutl.8.gz
%{_datadir}/bash-completion/completions/etcdctl
%{_datadir}/bash-completion/completions/etcdutl
%{_datadir}/zsh/site-functions/_etcdctl
%{_datadir}/zsh/site-functions/_etcdutl
%{_datadir}/fish/vendor_completions.d/etcdctl.fish
%{_datadir}/fish/vendor_completions.d/etcdutl.fish

%files agent -f lists/files-agent
%license LICENSE notices/agent/NOTICE-python.txt
# All guides, because those of the agent link to the others.
%doc README.md CHANGELOG.md SECURITY.md ARCHITECTURE.md CONTRIBUTING.md docs generated/plugins
%{_datadir}/etcd-py-agent
%{_bindir}/etcd-py-agent
%{_unitdir}/etcd-py-agent.service
%{_unitdir}/etcd-py-agent@.service
%{_tmpfilesdir}/etcd-py-agent.conf
%{_mandir}/man5/etcd-py-agent.toml.5.gz
%{_mandir}/man8/etcd-py-agent.8.gz
%{_datadir}/bash-completion/completions/etcd-py-agent
%{_datadir}/zsh/site-functions/_etcd-py-agent
%{_datadir}/fish/vendor_completions.d/etcd-py-agent.fish
%dir /usr/lib/etcd-py-agent
%dir %{agent_site}
%dir %attr(0750,root,root) %{_sysconfdir}/etcd-py-agent
%dir %attr(0750,root,root) %{_sysconfdir}/etcd-py-agent/conf.d
%dir %attr(0750,root,root) %{_sysconfdir}/etcd-py-agent/services.d
%dir %attr(0750,root,root) %{_sysconfdir}/etcd-py-agent/templates
%dir %attr(0750,root,root) %{_sysconfdir}/etcd-py-agent/plugins.d
%config(noreplace) %attr(0640,root,root) %{_sysconfdir}/etcd-py-agent/agent.toml
%config %{_sysconfdir}/etcd-py-agent/conf.d/*.sample
%config %{_sysconfdir}/etcd-py-agent/templates/*.sample
%dir %attr(0700,root,root) /var/lib/etcd-py-agent

%files monitoring
%license LICENSE
%doc docs/how-to/monitoring.md docs/reference/doctor.md docs/reference/metrics.md
%dir %{_datadir}/etcd-py
%{_datadir}/etcd-py/monitoring

%files ansible
%license LICENSE
%doc docs/how-to/ansible.md
%dir %{_datadir}/ansible
%dir %{_datadir}/ansible/roles
%{_datadir}/ansible/roles/etcd_py

%changelog
* %{day} etcd-py <packages@etcd-py.invalid> - %{ver}-%{rel}
- See CHANGELOG.md
