package deploy

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A bareMachine has its own network, processes, /etc, /run and /srv, and otherwise sees the host's
// files. Its commands run in [bareMachineDir].
type bareMachine struct {
	*testnet.Lab
	address string
	pid     string // of its first process, as the host sees it
	process *testnet.Process
}

const bareMachineDir = "/srv/authd-dns"

const bootBareMachineScript = `
read -r pid rest </proc/self/stat
mount -t proc proc /proc
for dir in /run /srv /dev/shm; do mount -t tmpfs -o mode=755 tmpfs $dir; done
mkdir /run/etc /run/work ` + bareMachineDir + `
mount -t overlay none -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work /etc
rm -f /etc/resolv.conf; echo nameserver 192.0.2.100 >/etc/resolv.conf
echo $pid >$0
sleep infinity & wait # process 1 must reap orphans
`

// startBareMachine starts a machine on the bridge of [installGuideEnv.createNetwork].
func startBareMachine(l *testnet.Lab, address string) *bareMachine {
	l.Helper()
	m := &bareMachine{Lab: l, address: address}
	pidFile := l.WriteFile(address+".pid", "")
	port := "node" + address[strings.LastIndex(address, ".")+1:]
	// The test is process 1, so "netns 1" is the lab's network namespace.
	network := fmt.Sprintf(`ip link add eth0 type veth peer name %s netns 1
ip link set lo up; ip link set eth0 up; ip addr add %s/24 dev eth0; exec "$@"`, port, address)
	m.process = l.Start("machine-"+address, exec.Command("unshare", "--net", "sh", "-ec", network, "sh",
		"unshare", "--mount", "--pid", "--kill-child", "bash", "-ec", bootBareMachineScript, pidFile))
	l.Eventually(testbed.Timeout, "the boot of "+address, func() error {
		if !m.process.IsRunning() {
			return testnet.ErrStopWaiting
		}
		pid, err := os.ReadFile(pidFile)
		if m.pid = strings.TrimSpace(string(pid)); m.pid == "" {
			return errors.Join(err, errors.New("it has no process yet"))
		}
		return nil
	})
	l.Run("ip", "link", "set", port, "master", "lan", "up")
	return m
}

// path returns the path through which the test reaches a file in the machine's working directory.
func (m *bareMachine) path(name string) string {
	return "/proc/" + m.pid + "/root" + bareMachineDir + "/" + name
}

func (m *bareMachine) command(ctx context.Context, script string) *exec.Cmd {
	c := exec.CommandContext(ctx, "nsenter", "--target="+m.pid, "--net", "--mount", "--pid",
		"bash", "-O", "expand_aliases", "-ec", "cd "+bareMachineDir+"\n"+script)
	c.WaitDelay = time.Minute
	return c
}

// start runs a shell script in the background.
func (m *bareMachine) start(name, script string) *testnet.Process {
	m.Helper()
	return m.Start(name+"-"+m.address, m.command(context.Background(), script))
}

// try runs a shell script. It returns an error unless that succeeds, and prints all of want.
func (m *bareMachine) try(script string, want ...string) (string, error) {
	const timeout = 30 * time.Minute // enough to compile authd on a busy machine
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	out, err := m.command(ctx, script).CombinedOutput()
	for _, text := range want {
		if err == nil && !strings.Contains(string(out), text) {
			err = fmt.Errorf("the output lacks %q", text)
		}
	}
	if err != nil {
		err = fmt.Errorf("%s# %s\n%s%w", m.address, script, out, err)
	}
	return strings.TrimSpace(string(out)), err
}

// run is like try, but fails the test.
func (m *bareMachine) run(script string, want ...string) string {
	m.Helper()
	out, err := m.try(script, want...)
	if err != nil {
		m.Fatal(err)
	}
	m.Logf("%s# %s\n%s", m.address, script, out)
	return out
}

// waitFor is like run, but repeats the script until it succeeds.
func (m *bareMachine) waitFor(script string, want ...string) (out string) {
	m.Helper()
	m.Eventually(testbed.Timeout, "a command", func() (err error) {
		if out, err = m.try(script, want...); err != nil {
			time.Sleep(time.Second) // each attempt starts several programs
		}
		return err
	})
	return out
}

// waitForHealthyVoters waits until three voters are healthy and serve DNS. authd is the command that
// runs the program.
func (m *bareMachine) waitForHealthyVoters(authd string) {
	m.Helper()
	m.waitFor(`status=$(` + authd + ` status -o json) || true; echo "$status"
[ $(grep -cE '"(voter|healthy|serves_dns)": true' <<<"$status") = 9 ]`)
}
