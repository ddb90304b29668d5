package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// spareMachineScript runs the drill, $1, with the files in the current directory, and then reports
// what it has left behind. The machine shares the lab's network. Every directory in which a program
// would write is private to it, and starts empty or as an overlay, so a search finds each change.
const spareMachineScript = `
mount -t tmpfs none /srv
cp -r . /srv/before
cp -r safe /srv/safe
mkdir /srv/etc /srv/work
mount -t overlay none -o lowerdir=/etc,upperdir=/srv/etc,workdir=/srv/work /etc
empty="/dev/shm /root /run /tmp /var"
for dir in $empty; do mount --no-mtab -t tmpfs none $dir; done
cd /srv/safe
if env -i HOME=/root PATH=/srv/before/bin:$PATH sh -c "$1"; then echo drill succeeded; else echo drill failed; fi
rm -f drill.log
rmdir /run/drill || true # an empty mount point holds no secret
{
    find /srv/etc $empty -mindepth 1
    diff -rq /srv/before/safe . || true
    grep -sxH authd /proc/[0-9]*/comm || true
} | sed 's/^/left behind: /'
`

// spyScript stands in for authd. It reports the addresses that the real program can use.
const spyScript = `#!/bin/sh
echo "addresses:" $(ip -brief address | grep -o '[^ ]*/[0-9]*')
exec /srv/before/authd "$@"
`

// TestRestoreDrillTouchesNothing follows "Practice a restore" in docs/how-to/recovery.md. A restored
// node has the real cluster's keys, and knows its secondaries. So it must reach no network, and
// leave no file or process behind, whether or not the backup is good.
func TestRestoreDrillTouchesNothing(t *testing.T) {
	// The test cache notices only the files that are read outside the lab.
	drill := runbookCommandBlocks(t, "### Practice a restore")[0]
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	testnet.RequirePrograms(t, "unshare", "mount", "diff")
	spare := filepath.Join(l.Dir, "spare")
	l.Run("mkdir", "-p", spare+"/bin", spare+"/safe")
	l.Run("chmod", "+x", l.WriteFile("spare/bin/authd", spyScript))
	authd := filepath.Join(spare, "authd")
	l.Run("mv", testbed.Build(l, ""), authd)

	config, data := filepath.Join(l.Dir, "live/authd.toml"), filepath.Join(l.Dir, "live/data")
	recoveryFile, backup := spare+"/safe/authd-recovery.key", spare+"/safe/last.snapshot"
	l.Run(authd, "init", "--no-start", "--config", config, "--data-dir", data, "--public-ip", "192.0.2.11",
		"--recovery-file", recoveryFile)
	live := l.Start("live", exec.Command(authd, "serve", "--config", config))
	t.Setenv("AUTHD_ADDR", "unix:"+data+"/api.sock")
	l.Eventually(testbed.Timeout, "the first change", func() error {
		if out, err := exec.Command(authd, "zone", "add", "p-dns.test").CombinedOutput(); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	})
	l.Run(authd, "pool", "add", "default", "--spf", "ip4:192.0.2.25")
	l.Run(authd, "tenant", "add", "shop")
	l.Run(authd, "domain", "add", "shop.example", "--tenant", "shop")
	l.Run(authd, "backup", "save", backup, "--recipient", strings.TrimSpace(l.Run("grep", "-o", "age1.*", recoveryFile)))
	live.SignalAndWait(syscall.SIGTERM)

	runDrill := func(want ...string) {
		t.Helper()
		c := exec.Command("unshare", "--mount", "--pid", "--kill-child", "--mount-proc",
			"sh", "-ec", spareMachineScript, "sh", drill)
		c.Dir = spare
		out, err := c.CombinedOutput()
		if err != nil {
			t.Fatalf("running the drill: %v\n%s", err, out)
		}
		for _, pattern := range append(want, `^addresses:`) {
			if !regexp.MustCompile(`(?m)` + pattern).Match(out) {
				t.Errorf("the drill printed\n%s\nwant a match for %q", out, pattern)
			}
		}
		for line := range strings.Lines(string(out)) {
			isConnected := strings.HasPrefix(line, "addresses:") && line != "addresses: 127.0.0.1/8 ::1/128\n"
			if isConnected || strings.HasPrefix(line, "left behind:") {
				t.Errorf("the drill is not isolated: %s", line)
			}
		}
	}
	runDrill(`^shop.example +shop `, `^drill succeeded$`)

	if err := os.Truncate(backup, 1000); err != nil {
		t.Fatal(err)
	}
	runDrill(`^drill failed$`)
}
