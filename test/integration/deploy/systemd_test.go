package deploy

import (
	"fmt"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestPackageUnderSystemd takes a cluster through its life, with the Debian package and the guides'
// commands. The first machine also sends mail, and the program is a release build.
// [TestRunbookUnderSystemd] has a separate mail server instead.
func TestPackageUnderSystemd(t *testing.T) {
	requireSystemd(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	makeReleaseWithTags(l, "packages", "")
	env := newSystemdEnv(l)
	env.startFreshMachine(env.address)
	env.runOnMachine(holdOutgoingMailScript)
	for _, line := range readTranscript(l, installDocPath, installSteps...) {
		env.runTranscriptCommand(line)
	}
	env.runOnMachine(checkAgentIsolationScript)
	env.checkMailIsSigned()
	env.followGrowGuide()
	env.address = "192.0.2.11"

	env.checkUpgrade("192.0.2.11", "192.0.2.12", "192.0.2.13")
	env.checkBootWithoutReadyNode()
	env.checkReinstallation()

	// The second node moves, and the third machine dies and is replaced.
	move := commandsInSection(l, moveNodePath, "## A node moves to another address")
	env.joinNewMachine("192.0.2.15", move[0])
	env.runOnMachine(move[1])
	env.publishDelegation(env.runOnMachine(expectFailure("authd zone check")))
	env.runTranscriptCommand(transcriptCommand{move[2] + " --yes", "…node-2 deleted…"})
	env.on("192.0.2.12").runOnMachine(move[3])
	env.waitForThreeHealthyVoters()
	env.cutPower("192.0.2.12")
	env.cutPower("192.0.2.13")
	env.joinNewMachine("192.0.2.16", "authd node add 192.0.2.16")
	env.runTranscriptCommand(transcriptCommand{"authd node delete node-3 --yes", "…node-3 deleted…"})
	env.runOnMachine("authd nameserver set ns2 192.0.2.15 192.0.2.16 --yes")
	env.publishDelegation(env.runOnMachine(expectFailure("authd zone check")))
	env.waitForThreeHealthyVoters()
	tell := commandsInSection(l, moveNodePath, "## Tell the clients about new nodes")
	env.runOnMachine(strings.ReplaceAll(strings.Join(tell, "\n"), "192.0.2.13", "192.0.2.16"))
	env.checkMailIsSigned()

	rotate := env.recoverFromCompromise("192.0.2.15", "192.0.2.16")
	env.runOnMachine("systemctl start authd-dns-backup")
	env.restoreOnNewMachine("192.0.2.11", "192.0.2.11", "192.0.2.15", "192.0.2.16")
	env.runTranscriptCommand(transcriptCommand{rotate + " --yes", "…"})
}

// recoverFromCompromise follows the runbook on the current machine, and joins the others again. It
// returns the last command instead of running it, because new DKIM keys wait for caches to expire.
func (env *freshHostEnv) recoverFromCompromise(others ...string) (rotate string) {
	commands := commandsInSection(env.Lab, theftPath, "### 1. Recover one node")
	stop, rebuild, start := commands[0], commands[1], commands[2]
	for _, address := range others {
		env.on(address).runOnMachine(stop)
	}
	env.runOnMachine(stop + "; " + rebuild + " --yes; " + start)
	for _, address := range others {
		join := regexp.MustCompile("authd join .*").FindString(env.runOnMachine("authd node add " + address))
		env.on(address).runOnMachine(join + " --replace --yes")
		env.on(address).runOnMachine(hasNoAgentScript)
	}
	env.waitForThreeHealthyVoters()
	replace := strings.Join(commandsInSection(env.Lab, theftPath, "### Replace a mail server's token"), "\n")
	env.runOnMachine("cd /root; cp /etc/authd-dns/ca.pem .\n" + strings.ReplaceAll(replace, "192.0.2.25", env.address))
	env.runOnMachine(strings.Join(commandsInSection(env.Lab, theftPath, "### 4. Replace the other credentials"), "\n"))
	env.checkMailIsSigned()
	return commandsInSection(env.Lab, theftPath, "### 5. Rotate all keys")[0]
}

// on returns a copy of env whose current machine has the given address.
func (env *freshHostEnv) on(address string) *freshHostEnv {
	other := *env
	other.address = address
	return &other
}

// waitOnMachine repeats shell commands on the current machine until they succeed.
func (env *freshHostEnv) waitOnMachine(commands string) {
	env.Helper()
	env.Eventually(testbed.Timeout, commands, func() error {
		if out, err := env.machineCommand("bash", "-ec", commands).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

func (env *freshHostEnv) waitForThreeHealthyVoters() {
	env.Helper()
	env.waitForHealthyVoters(3)
}

func (env *freshHostEnv) waitForHealthyVoters(n int) {
	env.Helper()
	env.waitOnMachine(fmt.Sprintf(`authd status || true
[ $(authd status -o json | grep -cE '"(voter|healthy|serves_dns)": true') = %d ]`, 3*n))
}

// holdOutgoingMailScript makes Postfix keep signed messages in its queue.
const holdOutgoingMailScript = "postconf -e myhostname=mail.acme.example inet_protocols=ipv4 defer_transports=smtp; " +
	"systemctl restart postfix postfix@-"

const firstCustomersAddress = "hello@news.acme.example"

func (env *freshHostEnv) checkMailIsSigned() {
	env.Helper()
	env.runOnMachine(submitMailScript(firstCustomersAddress))
	env.verifyAndEmptyMailQueue(1)
}

// verifyAndEmptyMailQueue waits until Postfix has accepted n messages, and verifies each.
func (env *freshHostEnv) verifyAndEmptyMailQueue(n int) {
	env.Helper()
	const listIDs = `find /var/spool/postfix/deferred -type f -printf '%f\n'`
	env.waitOnMachine(fmt.Sprintf("postqueue -p; [ $(%s | wc -l) = %d ]", listIDs, n))
	for id := range strings.FieldsSeq(env.runOnMachine(listIDs)) {
		message := strings.ReplaceAll(env.runOnMachine("postcat -hb -q "+id), "\n", "\r\n")
		if err := testbed.VerifyOnlySignature(env.Lab, "message "+id, []byte(message)); err != nil {
			env.Errorf("%v\n%s", err, message)
		}
	}
	env.runOnMachine("postsuper -d ALL")
}

// makeNewerPackages writes copies of the packages with a higher version to the lab's directory newer.
func makeNewerPackages(l *testnet.Lab) {
	l.Helper()
	l.Run("sh", "-ec", `mkdir $0/newer; cd $0/newer
for name in authd-dns authd-dns-agent; do
    dpkg-deb --raw-extract ../dist/${name}_*_amd64.deb $name
    sed -i "s/^Version: .*/&.1/" $name/DEBIAN/control
    dpkg-deb --build -Znone $name ${name}_amd64.deb
done`, l.Dir)
}

// runsInstalledProgramScript fails if the unit that replaces %s runs a program that was since replaced.
const runsInstalledProgramScript = "test /proc/$(systemctl show --value -p MainPID %s)/exe -ef /usr/bin/authd"

// checkUpgrade upgrades the nodes as the guide says, and takes one back for a moment. Meanwhile the
// resolver asks for names that it has not cached, and the current machine sends mail.
func (env *freshHostEnv) checkUpgrade(nodes ...string) {
	makeNewerPackages(env.Lab)
	env.runOnMachine("authd record set '*.load.p.acme.example' TXT up --wait --yes")
	// A new resolver simulates the expiry of the second name server's old address.
	env.resolver.SignalAndWait(syscall.SIGKILL)
	env.startResolver()

	var (
		stopped           atomic.Bool
		wg                sync.WaitGroup
		queries, messages int
	)
	stop := func() {
		stopped.Store(true)
		wg.Wait()
	}
	defer stop()
	wg.Go(func() {
		for ; !stopped.Load(); time.Sleep(20 * time.Millisecond) {
			queries++
			name := fmt.Sprintf("q%d.load.p.acme.example.", queries)
			if r, err := testnet.Query(testbed.ResolverAddress, name, dns.TypeTXT); err != nil || len(r.Answer) != 1 {
				env.Errorf("resolving %s during the upgrade = %v, %v; want one record", name, r, err)
				return
			}
		}
	})
	wg.Go(func() {
		for ; !stopped.Load(); time.Sleep(500 * time.Millisecond) {
			if out, err := env.machineCommand("sh", "-c", submitMailScript(firstCustomersAddress)).CombinedOutput(); err != nil {
				env.Errorf("sending during the upgrade: %v: %s", err, out)
				return
			}
			messages++
		}
	})
	commands := commandsInSection(env.Lab, upgradePath, "## Install a new release")
	backup, install, restart := commands[0], commands[1], commands[2]
	pinning := commandsInSection(env.Lab, upgradePath, "## Keep the way back open")
	env.runOnMachine(pinning[0])
	env.runOnMachine(backup)
	for _, address := range nodes {
		env.Run("cp", env.Dir+"/newer/authd-dns_amd64.deb", env.rootHomeDir(address)+"/authd-dns.deb")
		m := env.on(address)
		if out := m.runOnMachine(install); !strings.Contains(out, "this node still runs the old one") {
			env.Errorf("%s does not ask for a restart:\n%s", install, out)
		}
		m.runOnMachine(fmt.Sprintf("systemctl is-active authd-dns; ! "+runsInstalledProgramScript, "authd-dns"))
		m.runOnMachine(restart)
		m.runOnMachine(fmt.Sprintf(runsInstalledProgramScript, "authd-dns"))
		m.waitForThreeHealthyVoters()
	}
	last := nodes[len(nodes)-1]
	env.Run("sh", "-c", "cp $0/dist/authd-dns_*_amd64.deb $1/authd-dns-old.deb", env.Dir, env.rootHomeDir(last))
	goBack := commandsInSection(env.Lab, upgradePath, "## Go back to the old release")
	for _, step := range [][]string{goBack, {install, restart}} {
		m := env.on(last)
		m.runOnMachine(strings.Join(step, "\n"))
		m.runOnMachine(fmt.Sprintf(runsInstalledProgramScript, "authd-dns"))
		m.waitForThreeHealthyVoters()
	}
	env.runOnMachine(strings.Join(pinning[1:], "\n"))
	env.Run("cp", env.Dir+"/newer/authd-dns-agent_amd64.deb", env.rootHomeDir(env.address)+"/authd-dns-agent.deb")
	env.runOnMachine(strings.Join(commands[4:], "\n"))
	env.waitOnMachine(fmt.Sprintf(runsInstalledProgramScript, "authd-dns-agent"))
	stop()
	env.Logf("%d queries and %d messages during the upgrade", queries, messages)
	env.verifyAndEmptyMailQueue(messages)
}

// checkBootWithoutReadyNode reboots the current machine with a node that hangs. The boot must
// finish, and the agent must get its keys from the other nodes.
func (env *freshHostEnv) checkBootWithoutReadyNode() {
	const dropIn = "/etc/systemd/system/authd-dns.service.d/hang.conf"
	env.runOnMachine(`printf '[Service]\nExecStart=\nExecStart=/bin/sleep infinity\n' >` + dropIn)
	env.cutPower(env.address)
	env.bootSystemd(env.address)
	env.waitOnMachine("[ $(systemctl is-active authd-dns) = activating ]")
	env.checkMailIsSigned()
	env.runOnMachine("rm " + dropIn + "; systemctl daemon-reload; systemctl restart authd-dns")
	env.waitForThreeHealthyVoters()
}

// checkReinstallation removes the package from the current machine, and installs it again.
func (env *freshHostEnv) checkReinstallation() {
	const units = "authd-dns authd-dns-agent authd-dns-backup.timer"
	env.runOnMachine("apt-get remove -y authd-dns; ! systemctl is-active " + units)
	env.runOnMachine("apt-get install -y /root/authd-dns.deb /root/authd-dns-agent.deb")
	// This machine has never saved backups.
	env.on("192.0.2.13").runOnMachine("apt-get remove -y authd-dns; apt-get install -y /root/authd-dns.deb; ! systemctl is-enabled authd-dns-backup.timer")
	env.Run("sh", "-c", "cp $0/dist/authd-dns-agent_*_amd64.deb $1/agent.deb",
		env.Dir, env.rootHomeDir("192.0.2.13"))
	env.on("192.0.2.13").runOnMachine(`apt-get install -y /root/agent.deb; systemctl enable authd-dns-agent
apt-get remove -y authd-dns-agent; apt-get install -y /root/agent.deb; systemctl is-enabled authd-dns-agent
apt-get purge -y authd-dns-agent; apt-get install -y /root/agent.deb; ! systemctl is-enabled authd-dns-agent`)
	env.waitOnMachine("for unit in " + units + "; do systemctl is-enabled $unit; systemctl is-active $unit; done")
	env.waitForThreeHealthyVoters()
	env.checkMailIsSigned()
}

// joinNewMachine starts a machine, admits it to the others' firewalls, and runs the join command
// that addCommand prints on the current machine.
func (env *freshHostEnv) joinNewMachine(address, addCommand string) {
	env.Helper()
	for other, m := range env.systemdMachines {
		if m.cgroup != "" {
			env.on(other).runOnMachine("sed -i 's/^define nodes = {/& " +
				address + ",/' /etc/nftables.conf; nft -f /etc/nftables.conf")
		}
	}
	env.startFreshMachine(address)
	join := regexp.MustCompile("authd join .*").FindString(env.runOnMachine(addCommand))
	env.on(address).runOnMachine("apt-get install -y /root/authd-dns_*_amd64.deb; " + join)
}
