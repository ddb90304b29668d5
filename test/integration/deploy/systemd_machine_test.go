package deploy

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

var systemFlag = flag.Bool("system", false, "run the tests with systemd and podman, which need root and cgroups")

// requireSystemd skips the test without the flag -system, and fails it if programs are missing.
func requireSystemd(t *testing.T) {
	t.Helper()
	if !*systemFlag {
		t.Skip("make test-system runs it")
	}
	testnet.RequirePrograms(t, debianRootFSDir+systemdRootFSSuffix)
}

// newSystemdEnv starts the network and the public DNS for machines that boot systemd.
func newSystemdEnv(l *testnet.Lab) *freshHostEnv {
	l.Helper()
	env := &freshHostEnv{address: "192.0.2.11", installGuideEnv: &installGuideEnv{
		Lab:                   l,
		namespacePIDByAddress: map[string]string{},
		systemdMachines:       map[string]*systemdMachine{},
	}}
	env.createNetwork()
	env.startPublicDNS()
	return env
}

// systemdRootFSSuffix follows debianRootFSDir in the path of a Debian installation with systemd and
// Postfix. "make test-system" creates it.
const systemdRootFSSuffix = "-systemd"

// A systemdMachine is a machine whose process 1 is systemd. It shares the host's kernel and clock.
type systemdMachine struct {
	holderPID string // the process that keeps its disk and network across reboots
	cgroup    string // contains all its processes
}

// bootSystemdScript runs as process 1 of new namespaces, in the machine's root directory.
const bootSystemdScript = `
read -r pid rest </proc/self/stat
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys # keeps systemd from changing the host's kernel settings
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
for name in null zero full random urandom tty; do
    touch dev/$name
    mount --bind /dev/$name dev/$name
done
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
: >etc/machine-id

# The node must be allowed to query the customers' name servers in the lab's network. A lab build
# also gets keys that can sign, and a clock that the test can advance.
mkdir -p etc/systemd/system/authd-dns.service.d
printf '[dns_checks]\nallowed_private_networks = ["192.0.2.0/24"]\n' >etc/lab.toml
cat >etc/systemd/system/authd-dns.service.d/lab.conf <<'END'
[Service]
Environment=AUTHD_LAB_SIGNING=1 AUTHD_LAB_CLOCK=/etc/lab-clock
ExecStartPre=+/bin/sh -c 'cd /etc/authd-dns; grep -q ^.dns_checks authd.toml || cat ../lab.toml >>authd.toml'
END

exec 3>$1
pivot_root . mnt
umount -l /mnt
mount --make-rshared / # for LoadCredential=
echo $pid >&3
exec setpriv --bounding-set -sys_time,-sys_module,-sys_rawio env -i container=other /lib/systemd/systemd 3>&-
`

// bootSystemd boots a machine that startMachine has created, and waits for multi-user.target.
func (env *installGuideEnv) bootSystemd(address string) {
	env.Helper()
	m := env.systemdMachines[address]
	if m == nil {
		m = &systemdMachine{holderPID: env.namespacePIDByAddress[address]}
		env.systemdMachines[address] = m
	}
	m.cgroup = strings.TrimSpace(env.Run("sh", "-ec",
		`mktemp -d "$(findmnt -nft cgroup2 -o TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)/authd-test-XXXXXX"`))
	pidFile := env.WriteFile(address+".systemd", "")
	env.Start("systemd-"+address, exec.Command("nsenter", "--target="+m.holderPID, "--net", "--mount",
		"sh", "-ec", `chmod 755 $0; echo 0 >$0/cgroup.procs; cd $1; shift; exec "$@"`,
		m.cgroup, filepath.Join(env.Dir, "layers-"+address, "root"),
		"unshare", "--mount", "--uts", "--ipc", "--cgroup", "--pid",
		"--kill-child", "bash", "-ec", bootSystemdScript, "boot", pidFile))
	host := &freshHostEnv{installGuideEnv: env, address: address}
	env.Cleanup(func() {
		if env.Failed() && m.cgroup != "" {
			out, _ := host.machineCommand("journalctl", "--lines=50").CombinedOutput()
			env.Logf("journal of %s:\n%s", address, out)
		}
		env.cutPower(address)
	})
	env.Eventually(testbed.Timeout, "the boot of "+address, func() error {
		pid, err := os.ReadFile(pidFile)
		if err != nil {
			return err
		}
		env.namespacePIDByAddress[address] = strings.TrimSpace(string(pid))
		if out, err := host.machineCommand("systemctl", "is-active", "multi-user.target").CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// cutPower kills all processes of a machine that bootSystemd has booted.
func (env *installGuideEnv) cutPower(address string) {
	env.Helper()
	m := env.systemdMachines[address]
	if m.cgroup == "" {
		return
	}
	env.Run("sh", "-ec", `echo 1 >$0/cgroup.kill
while grep -q 'populated 1' $0/cgroup.events; do sleep 0.1; done
find $0 -depth -type d -delete`, m.cgroup)
	m.cgroup = ""
}
