#!/bin/bash
# Turns new namespaces into an empty machine for first_cluster.rs, and keeps them alive.
#   first_cluster.sh DIRECTORY BINARY PACKAGING
# The machine has its own /etc, /var/lib and /run. Small scripts stand in for sudo, apt and systemd.
set -eu
disk=$1 binary=$2 packaging=$3

# Outside of its own namespaces, this script would hide the directories of the host.
for kind in mnt uts; do
  [ "$(readlink /proc/self/ns/$kind)" != "$(readlink /proc/$PPID/ns/$kind)" ]
done

hostname "$(basename "$disk")"
mkdir -p "$disk"/{bin,lib,run,home,root}
cp -a /etc "$disk/etc"
touch "$disk/bin/caprock"
mount --bind "$disk/etc" /etc
mount --bind "$disk/lib" /var/lib
mount --bind "$disk/run" /run
mount --bind "$disk/bin" /usr/local/bin
mount --bind "$binary" /usr/local/bin/caprock

stand_in() {
  { echo '#!/bin/bash -e'; cat; } >"/usr/local/bin/$1"
  chmod +x "/usr/local/bin/$1"
}

stand_in sudo <<EOF
SUDO_USER=\$USER USER=root HOME=$disk/root exec "\$@"
EOF

# The other packages of the page are installed on the host.
stand_in apt <<EOF
install -D -m 644 -t /etc/caprock $packaging/config/*
install $packaging/debian/caprock-setup /usr/local/bin
useradd --system --user-group caprock
EOF

# The agents share the host's cgroups, so they must not enforce limits.
stand_in systemctl <<EOF
[ "\$1 \$2 \$3" = 'enable --quiet --now' ]
setting() { sed -n "s/^\$1=//p" $packaging/systemd/\$2.service; }
user=\$(setting User "\$4") state=\$(setting StateDirectory "\$4")
user=\${user:-root} mode=\$(setting StateDirectoryMode "\$4")
for name in \$state; do install -d -o "\$user" -m "\${mode:-755}" "/var/lib/\$name"; done
cd /
export CAPROCK_ISOLATION=posix/cpu,posix/mem
setsid setpriv --reuid "\$user" --regid "\$user" --init-groups \\
  \$(setting ExecStart "\$4" | sed s,/usr/bin,/usr/local/bin,) </dev/null >"$disk/\$4.log" 2>&1 &
EOF

echo booted
exec sleep infinity
