# `cargo xtask package` defines quorate_version, and quorate_tree: the directory with the files as they are installed.
# They are ready: nothing is to be stripped or compressed.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global _binary_payload w9.gzdio
%global _rpmfilename %{name}-%{version}-%{release}.%{_target_cpu}.rpm

Name: quorate
Version: %{quorate_version}
Release: 1
Summary: Distributed, reliable key-value store that is a drop-in etcd
License: Apache-2.0
Provides: etcd
Conflicts: etcd
Requires(post): /usr/sbin/useradd /usr/sbin/groupadd

%description
Speaks the API of etcd 3.7, takes its flags and its data directories, and is etcd, etcdctl and etcdutl by these names.

%install
cp -a %{quorate_tree}/. %{buildroot}

%files
%defattr(-,root,root)
/usr/bin/etcd
/usr/bin/etcdctl
/usr/bin/etcdutl
/usr/bin/quorate
/usr/lib/systemd/system/quorate.service
/usr/share/doc/quorate
/usr/share/man/man1/*
%config(noreplace) /etc/default/quorate

%post
# The settings may have passwords and cloud keys, and rpm keeps the mode of an edited file.
[ ! -e /etc/default/quorate ] || chmod 600 /etc/default/quorate
getent passwd quorate >/dev/null ||
  useradd --system --user-group --no-create-home --home-dir /var/lib/quorate --shell /sbin/nologin quorate
[ -e /var/lib/quorate/member ] || ls -d /var/lib/quorate/*/member >/dev/null 2>&1 ||
  install --directory --mode=0700 --owner=quorate --group=quorate /var/lib/quorate
# Installers that write a unit of their own expect the user and the directory of etcd's package.
if ! getent passwd etcd >/dev/null; then
  groupadd --system --force etcd
  useradd --system --gid etcd --comment 'added by quorate' --no-create-home \
    --home-dir /var/lib/etcd --shell /sbin/nologin etcd
  [ -e /var/lib/etcd ] || install --directory --mode=0700 --owner=etcd --group=etcd /var/lib/etcd
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload

%preun
# $1 is how many versions will be installed afterwards.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl disable --now quorate; fi

%postun
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  # A member is ready only with a majority: waiting could hold the package lock forever.
  [ "$1" = 0 ] || systemctl --no-block try-restart quorate
fi
# Data stays, and with it the account that owns it.
if [ "$1" = 0 ]; then
  [ ! -d /var/lib/quorate ] || mountpoint -q /var/lib/quorate || rmdir --ignore-fail-on-non-empty /var/lib/quorate
  if [ ! -d /var/lib/quorate ] && getent passwd quorate >/dev/null; then userdel quorate; fi
  # An installer's unit or settings may keep data of the user etcd anywhere.
  if getent passwd etcd | grep -q ':added by quorate:' &&
    [ -z "$(ls -d /etc/etcd* /etc/default/etcd /etc/systemd/system/etcd* \
      /lib/systemd/system/etcd* 2>/dev/null)" ] && rmdir /var/lib/etcd 2>/dev/null; then
    userdel etcd || true
  fi
fi
