#!/bin/bash
# Runs as root in the guest of test_systemd.py, once in each of two boots. It follows docs/operate/install.md.
[ -e /opt/systemd-guest.sh ] || { echo "this script is for the test's guest only" && exit 2; }
exec >/dev/ttyS0 2>&1
trap 'journalctl --no-pager --lines=40 --unit="anchorhold*"' ERR
set -eEx -o pipefail
cd /opt
etc=/etc/anchorhold
export ANCHORHOLD_ENDPOINTS=c.example.com:6480 ANCHORHOLD_CA_FILE=$etc/ca.crt
export ANCHORHOLD_ADMIN_KEY_FILE=$etc/admin.key

retry() { for _ in {1..60}; do "$@" && return; sleep 2; done; false; }
show() { systemctl show --value --property="$2" "$1"; }
has() { [ "$(show "$1" "$2")" = "$3" ]; } # unit, property, value
as_user() { runuser -u anchorhold -- "$@"; }
read_anchor() { anchorhold anchor get alias:door --api-key-file api.key; }

check_sandbox() { # unit, a directory that its user owns and that it must not write to
    pid=$(show "$1" MainPID)
    [ "$(stat -c %U "/proc/$pid")" = anchorhold ]
    [ "$(grep -cP '^(Seccomp:\t2|NoNewPrivs:\t1|CapBnd:\t0+)$' "/proc/$pid/status")" = 3 ]
    as_user test -w "$2"
    nsenter --mount --target "$pid" test ! -w "$2"
}

first_boot() {
    dpkg --install anchorhold_*.deb
    has anchorhold ActiveState inactive
    echo 127.0.0.1 c.example.com >>/etc/hosts
    anchorhold cert init
    anchorhold cert issue node --host c.example.com
    echo aha_aaaaaaaaaaaaaaaaaaaaaaaa >admin.key
    echo aha_bbbbbbbbbbbbbbbbbbbbbbbb >backup.key
    install -g anchorhold -m 640 admin.key backup.key certs/ca.crt certs/node.* $etc
    sed -i -E '/^#(join|aliked_weights)/! s/^#([a-z])/\1/' $etc/anchorhold.toml
    as_user anchorhold config check $etc/anchorhold.toml
    systemctl enable --now anchorhold
    as_user anchorhold init maps --config $etc/anchorhold.toml
    retry anchorhold cluster status --check
    install -d -o anchorhold /srv/backups
    check_sandbox anchorhold /srv/backups
    anchorhold account create app --output json | grep -oP '"api_key": "\K[^"]+' >api.key
    anchorhold anchor put --lat 47 --lon 8 --alias door --api-key-file api.key
    test -s /var/log/anchorhold/audit.log

    # A reload adds the backup's key.
    printf '[admin_keys.backup]\nrole = "backup"\nfile = "%s"\n' $etc/backup.key >>$etc/anchorhold.toml
    systemctl reload anchorhold
    retry anchorhold node list --admin-key-file backup.key
    has anchorhold NRestarts 0

    systemctl kill --signal=KILL anchorhold
    retry has anchorhold NRestarts 1
    retry read_anchor

    printf '%s\n' BACKUP_LOCATION=/srv/backups "ANCHORHOLD_ENDPOINTS=$ANCHORHOLD_ENDPOINTS" \
        ANCHORHOLD_CA_FILE=$etc/ca.crt ANCHORHOLD_ADMIN_KEY_FILE=$etc/backup.key >$etc/backup.env
    chmod 600 $etc/backup.env
    mkdir /etc/systemd/system/anchorhold-backup.service.d
    printf '[Service]\nReadWritePaths=/srv/backups\n' >/etc/systemd/system/anchorhold-backup.service.d/override.conf
    systemctl enable --now anchorhold-backup
    retry anchorhold backup status /srv/backups --check
    check_sandbox anchorhold-backup /var/log/anchorhold

    for unit in anchorhold-backup anchorhold; do
        systemctl stop $unit
        has $unit Result success
        has $unit ExecMainStatus 0
    done

    # A wrong setting fails the unit, without a restart.
    sed -i '1i no_such_setting = 1' $etc/anchorhold.toml
    systemctl start anchorhold
    retry has anchorhold ActiveState failed
    has anchorhold ExecMainStatus 2
    sed -i 1d $etc/anchorhold.toml
    echo "PASSED: the first boot"
}

second_boot() {
    retry read_anchor
    retry has anchorhold-backup SubState running
    pids=("$(show anchorhold MainPID)" "$(show anchorhold-backup MainPID)")
    dpkg --purge anchorhold
    for pid in "${pids[@]}"; do test ! -e "/proc/$pid"; done
    has anchorhold LoadState not-found
    test -z "$(find /etc/systemd -type l -name 'anchorhold*')"
    test -z "$(systemctl list-units --failed --no-legend 'anchorhold*')"
    test ! -e $etc/anchorhold.toml
    test -e /var/lib/anchorhold/identity
    echo "PASSED: the second boot"
}

if [ -e api.key ]; then second_boot; else first_boot; fi
