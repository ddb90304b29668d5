package e2e_test

// hasNoMilterScript fails if the machine has a milter's files.
const hasNoMilterScript = "test ! -e /etc/authd-dns-milter"

// checkMilterIsolationScript fails unless the machine's milter is isolated from its node. It finds
// the running milter, and then probes access with the same user and groups.
const checkMilterIsolationScript = `set -x
for attempt in $(seq 300); do
    for p in /proc/[0-9]*; do
        if [ $p/root/etc -ef /etc ] && tr '\0' ' ' <$p/cmdline | grep -q '^[^ ]*authd[^ ]* agent run --config'; then pid=$p; fi
    done 2>/dev/null
    if [ -n "$pid" ] && (: </dev/tcp/127.0.0.1/8891) 2>/dev/null; then break; fi
    sleep 0.1
done
uid=$(awk '/^Uid:/ {print $3}' $pid/status) gid=$(awk '/^Gid:/ {print $3}' $pid/status)
[ $uid != 0 ]
[ $gid != 0 ]
grep -Eq "^Groups:\s*($gid)?\s*$" $pid/status
milter="setpriv --reuid $uid --regid $gid --clear-groups"
fails() { if "$@"; then exit 1; fi; }
cd /etc/authd-dns-milter

test -s /etc/authd-dns/kek
fails $milter cat /etc/authd-dns/kek
fails $milter cat /etc/authd-dns/authority.pem
ready="curl -sf --unix-socket /var/lib/authd-dns/api.sock http://localhost/v1/tokens"
$ready
fails $milter $ready
fails grep -rqFf /run/authd-dns-milter/token /etc/authd-dns* /var/lib/authd-dns
fails $milter touch milter.toml
fails setpriv --reuid 65534 --regid 65534 --clear-groups cat /run/authd-dns-milter/token

api=$(sed -n 's/^nodes = \["\([^"]*\)".*/\1/p' milter.toml)
$milter sh -c 'curl -sf --cacert ca.pem -H "Authorization: Bearer $(cat /run/authd-dns-milter/token)" $0/v1/tokens/self' \
    $api | grep '"role": *"signer"'
`
