#!/bin/sh
# Installs the node in this directory for the systemd unit of Thalweg's Debian package, which can write neither to /etc
# nor to home directories. Run it as root, while the service is stopped. DESTDIR is a prefix for all paths.
set -eu
cd "$(dirname "$0")"

id=$(sed -n 's/^node\.id=//p' server.properties)
data=/var/lib/thalweg/node-$id
root=${DESTDIR:-}

if [ ! -d data ] || [ -e "$root$data" ]; then
    echo "cannot install node $id: it is already installed, or $data exists" >&2
    exit 1
fi
if ! getent passwd thalweg >/dev/null; then
    echo "cannot install node $id: install the thalweg package first" >&2
    exit 1
fi

sed -e "s|^log\.dirs=\${config\.dir}/data\$|log.dirs=$data|" \
    -e 's|^\(thalweg\.audit\.log=\)${config\.dir}/|\1/var/log/thalweg/|' \
    server.properties > server.properties.debian

for file in node.pem ca.pem; do
    install --backup=numbered -m 640 -g thalweg "$file" "$root/etc/thalweg/$file"
done
install --backup=numbered -m 640 -g thalweg server.properties.debian "$root/etc/thalweg/server.properties"

# The directory is moved and not copied, because a node must never start twice from its initial state.
chown -R thalweg:thalweg data
mv data "$root$data"

# Without these copies, `thalweg security renew` and `rotate-ca` tell you to update the installed files.
rm node.pem ca.pem server.properties.debian

echo "Installed node $id. Start it with: systemctl start --no-block thalweg"
