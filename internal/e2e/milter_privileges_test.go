package e2e_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"authd/zone/zonetest"
)

// checkMilterIsolationScript fails unless the machine's milter is isolated from its node. It finds
// the running milter, and then probes access with the same user and groups.
const checkMilterIsolationScript = `set -x
for attempt in $(seq 300); do
    for p in /proc/[0-9]*; do
        if [ $p/root/etc -ef /etc ] && tr '\0' ' ' <$p/cmdline | grep -q '^[^ ]*authd[^ ]* agent --config'; then pid=$p; fi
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
fails $milter touch milter.toml
fails setpriv --reuid 65534 --regid 65534 --clear-groups cat token

api=$(sed -n 's/^nodes = \["\([^"]*\)".*/\1/p' milter.toml)
$milter sh -c 'curl -sf --cacert ca.pem -H "Authorization: Bearer $(cat token)" $0/v1/tokens/self' $api | grep '"scope": *"signer"'
`

// checkMilterDetachedScript follows checkMilterIsolationScript. It fails unless the milter is cut
// off from the session and the output of authd init, and from other processes of its own user.
const checkMilterDetachedScript = `
[ /proc/$(awk '{print $6}' $pid/stat) = $pid ]
[ $(readlink $pid/fd/0) = /dev/null ]
[ -p $pid/fd/1 ]
[ -p $pid/fd/2 ]
grep -q '^NoNewPrivs:.1' $pid/status
fails $milter cat $pid/environ
fails grep -q for-root-only $pid/environ
`

// TestMilterDropsPrivileges runs authd init as root on a machine without systemd and without the
// package's users. The tests of docs/how-to/install.md and docs/how-to/grow.md check the packaged
// service.
func TestMilterDropsPrivileges(t *testing.T) {
	requireMailServers(t)
	l := enterLab(t)
	if l == nil {
		return
	}
	binary := l.buildAuthd("lab")
	w := &internetEnv{cluster: &cluster{lab: l}}
	h := w.newMailHost("first", "192.0.2.11", "authd-dns-agent")
	// The milter's user cannot enter the directory with the program.
	h.runShell("mkdir -m 700 /run/home; cp " + binary + " /run/home/authd; mount --bind /run/home /root")
	start := func() *zonetest.Process {
		p := h.startProcess("start", h.hostCommand("env", "AUTHD_SECRET=for-root-only", "/root/authd", "init", "p.acme.example", "--public-ip", h.address, "--yes"))
		h.eventually(labStartTimeout, "the milter", func() error {
			log := zonetest.TailFile(p.LogFile, 1000)
			switch {
			case !p.IsRunning():
				return fmt.Errorf("authd init exited: %w\n%s", zonetest.ErrStopWaiting, log)
			case !strings.Contains(log, `msg="signing mail"`):
				return errors.New("the milter is not listening yet")
			}
			return nil
		})
		h.runShell(checkMilterIsolationScript + checkMilterDetachedScript + "/root/authd agent check --config milter.toml")
		return p
	}
	// waitMilterGone waits until the milter's port is closed.
	waitMilterGone := func() {
		h.eventually(labStartTimeout, "the milter to exit", func() error {
			return h.hostCommand("bash", "-c", "! : </dev/tcp/127.0.0.1/8891").Run()
		})
	}
	// waitLogged waits until p has printed text n times.
	waitLogged := func(p *zonetest.Process, text string, n int) {
		h.eventually(labStartTimeout, text, func() error {
			if got := strings.Count(zonetest.TailFile(p.LogFile, 1000), text); got < n {
				return fmt.Errorf("printed %d times, want %d", got, n)
			}
			return nil
		})
	}
	const signalNode = "kill -%s $(cat /var/lib/authd-dns/lock)"
	p := start()

	// The milter comes back after a crash. The script checks that the node still answers.
	h.runShell(checkMilterIsolationScript + "kill -KILL ${pid#/proc/}")
	waitLogged(p, `msg="signing mail"`, 2)
	h.runShell(checkMilterIsolationScript + checkMilterDetachedScript)

	// authd init does not wait for the delegation of a node that has ended.
	h.runShell(fmt.Sprintf(signalNode, "TERM"))
	waitLogged(p, "the node has stopped", 1)
	<-p.Done
	if p.Err == nil {
		t.Error("authd init succeeded after its node had stopped, want an error")
	}
	waitMilterGone()
	p = start()

	// The next start replaces a revoked token.
	h.runShell(`/root/authd token revoke --yes $(/root/authd token list | awk '/milter on node-1/ {print $1}')`)
	p.SignalAndWait(syscall.SIGINT)
	waitMilterGone()
	p = start()

	// The milter does not outlive authd init.
	p.SignalAndWait(syscall.SIGKILL)
	waitMilterGone()
	h.runShell(fmt.Sprintf(signalNode, "KILL"))
}
