package deploy

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// The guides to repairs and upgrades.
const (
	runbookPath         = "../../../docs/how-to/runbook.md"
	troubleshootingPath = "../../../docs/how-to/troubleshooting.md"
	theftPath           = "../../../docs/how-to/theft.md"
	recoveryPath        = "../../../docs/how-to/recovery.md"
	rebuildPath         = "../../../docs/how-to/rebuild.md"
	moveNodePath        = "../../../docs/how-to/move-node.md"
	upgradePath         = "../../../docs/how-to/upgrade.md"
)

// TestGrowGuideAndRestoreOnNewMachine follows docs/how-to/production.md: it extends one machine to
// three, with the packaged firewall rules, and saves backups on the second. Then it stops all three
// and restores the backup on a fourth machine, following docs/how-to/recovery.md.
func TestGrowGuideAndRestoreOnNewMachine(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	requireInstallPrograms(t)
	env := newFreshHostEnv(l)
	for _, line := range readTranscript(l, installDocPath, installSteps...) {
		env.runTranscriptCommand(line)
	}
	env.followGrowGuide()
	env.restoreOnNewMachine("192.0.2.12", "192.0.2.11", "192.0.2.12", "192.0.2.13")

	// The machine loses its data. Neither the restarted node nor configuration management may create
	// an empty cluster, and it must be possible to restore the backup there too.
	env.runOnMachine(stopNodeScript + "rm -r /var/lib/authd-dns/* /run/stopped")
	env.waitOnMachine("grep 'has no data.*authd init --restore' /var/log/authd-dns.log")
	if out := env.runOnMachine("! authd init p.acme.example --yes"); !strings.Contains(out, "has lost its data") {
		t.Errorf("authd init on a node without data printed %q, want a refusal", out)
	}
	if out := env.runOnMachine("echo x >broken; ! authd init --restore broken"); !strings.Contains(out, "broken") {
		t.Errorf("restore from a corrupt backup does not name the file: %s", out)
	}
	if out := env.runOnMachine("authd init --restore /root/last.snapshot"); !strings.Contains(out, "tokens will work") {
		t.Errorf("restore does not warn that revoked tokens are valid again: %s", out)
	}
	env.waitOnMachine(canSendScript)

	// The operator sets up a new cluster and only then remembers the backup.
	env.runOnMachine(stopNodeScript + "rm -r /var/lib/authd-dns/* /etc/authd-dns/authd.toml /run/stopped")
	env.runOnMachine(`cp -a /etc/authd-dns-agent /root/agent
authd init --no-start
authd init other.acme.example --yes --no-wait 2>&1 | grep "already has an agent's files"
authd settings show -o json | grep '"name": "Acme"'
diff -r /root/agent /etc/authd-dns-agent`)
	out := env.runOnMachine("! authd init --restore /root/last.snapshot --no-wait")
	if !strings.Contains(out, "nothing was restored") {
		t.Errorf("a restore on a node does not report that the existing data is kept: %s", out)
	}
	env.runOnMachine(stopNodeScript + `authd init --restore /root/last.snapshot --replace --yes --no-start \
    --public-ip 192.0.2.11
rm /run/stopped`)
	env.waitOnMachine(canSendScript)
}

// followGrowGuide adds two machines to the current one, checks that receivers can use each, and saves
// a backup on the second.
func (env *freshHostEnv) followGrowGuide() {
	first := env.address
	for _, address := range []string{"192.0.2.12", "192.0.2.13"} {
		env.startFreshMachine(address)
		env.address = address
		env.runOnMachine("apt-get install -y /root/authd-dns_*_amd64.deb")
	}
	for env.address = range env.namespacePIDByAddress {
		env.runOnMachine("cp /usr/share/doc/authd-dns/deploy/authd.nft /etc/nftables.conf; nft -f /etc/nftables.conf")
	}
	added, join := "", ""
	for _, line := range readTranscript(env.Lab, productionDocPath, "## Grow to three machines") {
		if address, ok := strings.CutPrefix(line.command, "authd node add "); ok {
			env.address, added = first, address
			printed, _ := env.runTranscriptCommand(line)
			join = regexp.MustCompile("authd join .*").FindString(printed)
		} else {
			env.address, line.command = added, join
			env.runTranscriptCommand(line)
			env.runOnMachine(hasNoAgentScript)
		}
	}

	env.address = first
	env.publishThirdMachine("192.0.2.12", "192.0.2.13")
	env.checkEachNodeSuffices(first, "192.0.2.12", "192.0.2.13")

	// The second machine begins to send mail too.
	env.address = "192.0.2.12"
	env.startAgentOnNode()

	env.address = first
	check := commandsInSection(env.Lab, productionDocPath, "### Check the agent")
	if out := env.runOnMachine(env.adaptCommands(strings.Join(check, "\n"))); strings.Count(out, "responded") != 3 {
		env.Errorf("the agent does not reach three nodes:\n%s", out)
	}
	backup := commandsInSection(env.Lab, productionDocPath, "### Backups on a second machine")
	key := regexp.MustCompile("age1.*").FindString(env.runOnMachine(backup[0]))
	env.address = "192.0.2.12"
	env.runOnMachine(strings.ReplaceAll(env.adaptCommands(strings.Join(backup[1:], "\n")), "age1…", key))
}

// publishThirdMachine runs the guide's commands after the last join on the current machine, with the
// given addresses of the second and the third. It then makes the change at the DNS provider.
func (env *freshHostEnv) publishThirdMachine(second, third string) {
	env.Helper()
	commands := strings.Join(commandsInSection(env.Lab, productionDocPath, "### The third machine"), "\n")
	commands = strings.NewReplacer("192.0.2.12", second, "192.0.2.13", third).Replace(commands)
	env.publishDelegation(env.runOnMachine(expectFailure(commands)))
	env.waitOnMachine("authd zone check")
}

// publishDelegation enters the records that "authd zone check" has printed at the DNS provider.
func (env *freshHostEnv) publishDelegation(printed string) {
	env.Helper()
	env.publishAtDNSProvider(regexp.MustCompile(` \d+ IN `).ReplaceAllString(extractRecords(printed), " "))
}

// checkEachNodeSuffices adds a delegated customer beside the guide's one with CNAMEs. A resolver with
// an empty cache must then find the keys of both while it can reach only one of the nodes.
func (env *freshHostEnv) checkEachNodeSuffices(nodes ...string) {
	env.Helper()
	env.runTranscriptCommand(transcriptCommand{"authd domain add --tenant acme --mode delegated " + delegatedCustomer, "…"})
	var keyNames []string
	for _, domain := range []string{cnameCustomer, delegatedCustomer} {
		show := "authd domain show " + domain + " | grep -E '[0-9] +active '"
		env.waitOnMachine("authd domain verify " + domain + "; " + show)
		keyNames = append(keyNames, strings.Fields(env.runOnMachine(show))[0]+"._domainkey."+domain)
	}
	emptyCache := func() {
		env.resolver.SignalAndWait(syscall.SIGKILL)
		env.startResolver()
	}
	for _, only := range nodes {
		env.Run("nft", fmt.Sprintf(`table ip only { chain out { type filter hook output priority 0;
			ip daddr { %s } ip daddr != %s th dport 53 drop; }; }`, strings.Join(nodes, ", "), only))
		emptyCache()
		for _, name := range keyNames {
			env.Eventually(testbed.Timeout, "the key "+name+" through "+only+" alone", func() error {
				texts, err := testbed.LookupTXT(name)
				if err != nil || len(texts) != 1 || !strings.Contains(texts[0], "p=MII") {
					return fmt.Errorf("LookupTXT = %q, %v; want an RSA key", texts, err)
				}
				return nil
			})
		}
		env.Run("nft", "delete table ip only")
	}
	emptyCache() // the resolver has learned to avoid some nodes
}

// restoreOnNewMachine stops the nodes, the first of which has the recovery file, and restores the
// newest backup from backupHost on 192.0.2.14.
func (env *freshHostEnv) restoreOnNewMachine(backupHost string, nodes ...string) {
	env.startFreshMachine("192.0.2.14")
	env.Run("cp", env.rootHomeDir(nodes[0])+"/authd-recovery.key", env.rootHomeDir("192.0.2.14"))
	env.Run("sh", "-c", "cp $(ls "+env.rootHomeDir(backupHost)+
		"/../var/lib/authd-dns-backup/*.snapshot | tail -1) "+env.rootHomeDir("192.0.2.14")+"/last.snapshot")
	for _, env.address = range nodes {
		env.runOnMachine(stopNodeScript)
	}
	env.address = "192.0.2.14"
	env.runOnMachine("apt-get install -y /root/*_amd64.deb")
	run := func(commands []string) (printed string) {
		for _, line := range commands {
			printed, _ = env.runTranscriptCommand(transcriptCommand{"AUTHD_YES=true " + line, "…"})
		}
		return printed
	}
	restore := commandsToRestoreOnNewMachine(env.Lab)
	if printed := run(restore); !strings.Contains(printed, "is correct") {
		env.Errorf("last restore command did not confirm the delegation:\n%s", printed)
	}
	// The mail server may have survived its node, so only the operator may replace it.
	env.runOnMachine("authd pool show default | grep ip4:192.0.2.11; " +
		"authd record list p.acme.example | grep 'mx1.*192.0.2.11'; " + hasNoAgentScript)
	run(commandsInSection(env.Lab, recoveryPath, "### If a lost machine sent mail"))
	env.startAgentOnNode()
	// The backup has the last error from the unreachable CA, which may name the old address.
	out := env.runOnMachine("authd record list p.acme.example; authd pool show default; " +
		"authd status | grep -v 'No public certificate'")
	hasMoved := strings.Count(out, "192.0.2.14") >= 3 && !strings.Contains(out, "192.0.2.11")
	if !hasMoved {
		env.Errorf("want only the new address 192.0.2.14:\n%s", out)
	}
	env.waitOnMachine(canSendScript)
	env.runOnMachine("authd domain verify news.acme.example")
}

// commandsToRestoreOnNewMachine returns the runbook's commands that restore a backup after all nodes
// are lost, and check the delegation.
func commandsToRestoreOnNewMachine(l *testnet.Lab) []string {
	return commandsInSection(l, recoveryPath, "### If all nodes are lost")[:2]
}

// canSendScript succeeds if authd approves the customer's address, even if the platform has a critical issue.
const canSendScript = "authd mail check hello@news.acme.example | grep -e ') can be sent' -e ') is approved'"

// commandsInSection returns the indented lines below a heading of the Markdown file at path.
func commandsInSection(l *testnet.Lab, path, heading string) (commands []string) {
	l.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		l.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n"+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##") // a single # is a prompt
	for line := range strings.Lines(section) {
		if command, ok := strings.CutPrefix(line, "    "); ok {
			commands = append(commands, strings.TrimSpace(command))
		}
	}
	if len(commands) == 0 {
		l.Fatalf("%s has no commands below %q", path, heading)
	}
	return commands
}
