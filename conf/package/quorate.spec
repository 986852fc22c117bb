# conf/package/build defines package_version, and tree as the directory with the finished files.

# CentOS 7 cannot read zstd.
%global _binary_payload w6.gzdio
%global _binary_filedigest_algorithm 8
%global _build_id_links none
%global _buildhost quorate
%global __os_install_post %{nil}
%global debug_package %{nil}
%global source_date_epoch_from_changelog 0
%global use_source_date_epoch_as_buildtime 1
%global units quorate-console.service quorate-gateway.service quorate-broker.service quorate-namesrv.service

Name: quorate
Version: %{package_version}
Release: 1
Summary: Raft-replicated message broker for Apache RocketMQ clients
License: Apache-2.0
Requires: ca-certificates
Requires(pre): /usr/sbin/useradd
Requires(post): sed
# From rpm 4.19, the owners of the files become requirements. The scriptlet below creates them.
Provides: user(quorate)
Provides: group(quorate)

%description
Quorate implements Apache RocketMQ's protocols and store format. Each broker
group runs a Raft log as its CommitLog, and replaces a failed leader without a
separate controller.

%install
mkdir -p '%{buildroot}'
cp -a '%{tree}/.' '%{buildroot}'

%pre
getent group quorate > /dev/null || groupadd --system quorate
getent passwd quorate > /dev/null ||
  useradd --system --gid quorate --home-dir /var/lib/quorate --no-create-home --shell /sbin/nologin quorate

%post
# Starts and restarts nothing. A first start fixes the store's mode, and replicas must restart one at a time.
/usr/share/quorate/fit-units
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi

%preun
if [ "$1" -eq 0 ]; then
  if [ -d /run/systemd/system ]; then systemctl disable --now %{units} || true; fi
  /usr/share/quorate/fit-units --remove
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi

%files
%defattr(-,root,root,-)
/usr/bin/*
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/quorate
%doc /usr/share/doc/quorate
%doc /usr/share/man/man1/*
%config(noreplace) /etc/default/*
%dir %attr(0750,quorate,quorate) /etc/quorate
%dir %attr(0750,quorate,quorate) /etc/quorate/broker.conf.groups
%config(noreplace) %attr(0600,quorate,quorate) /etc/quorate/*.conf
%dir %attr(0750,quorate,quorate) /var/lib/quorate
