package deploy

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestUpgradeUnderSystemd upgrades from the packages of the previous release, and goes back, while
// DNS is probed, mail flows, and a client keeps adding domains. Both programs are release builds.
func TestUpgradeUnderSystemd(t *testing.T) {
	requireSystemd(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	makeReleaseWithTags(l, "packages", "")
	l.Run("sh", "-ec", "cd $0; mv dist new; ln -s $1 dist", l.Dir, oldPackageDir(l))
	nodes := []string{machine1, machine2, machine3}
	oldGuide := filepath.Join(testbed.PreviousSource(l), "docs/how-to/install.md")
	u := &upgradeLab{disasterLab: startDisasterLab(l, oldGuide, nodes...), nodes: nodes}
	u.prepare()
	u.runWithMail(func(*disasterLab) {
		u.roll(commandsInSection(l, upgradePath, "## Install a new release")[1:3])
		u.checkUpgraded()
		u.downgrade()
		u.traffic.finish()
	})
}

// An upgradeLab is a [disasterLab] that begins with the previous release, and has a secondary.
type upgradeLab struct {
	*disasterLab
	nodes   []string
	guide   restoreGuide
	traffic *restoreTraffic
	records string                     // what the customers had to publish at first
	signed  map[string]testbed.Message // a message of each customer from that time
}

// knotAddress is the address of the secondary.
const knotAddress = "192.0.2.41"

// prepare copies the packages, and starts the traffic.
func (u *upgradeLab) prepare() {
	u.startSecondary()
	u.records = u.customerRecords(machine1)
	u.signed = u.checkMail()
	u.guide = readRestoreGuide(u.Lab)
	for _, address := range append([]string{mailMachine}, u.nodes...) {
		u.Run("sh", "-ec", `for name in authd-dns authd-dns-agent; do
    mv $1/$name.deb $1/$name-old.deb; cp $0/new/${name}_*amd64.deb $1/$name.deb
done`, u.Dir, u.rootHomeDir(address))
	}

	var keyNames []string
	for _, r := range u.signed {
		name := strings.Replace(r.KeyNames[0], ".", "._domainkey.", 1)
		if cname, err := testbed.Query("udp", dnsProviderAddress, name, dns.TypeCNAME); err == nil &&
			len(cname.Answer) > 0 {
			name = cname.Answer[0].(*dns.CNAME).Target
		}
		keyNames = append(keyNames, name)
	}
	u.shell(machine1, "authd token add --role app --save app.token")
	token, ca := u.runOnMachine("cat /root/app.token"), u.runOnMachine("cat /etc/authd-dns/ca.pem")
	u.traffic = startRestoreTraffic(u.Lab, u.nodes, token, ca, keyNames...)
}

// roll runs the commands on one node at a time.
func (u *upgradeLab) roll(commands []string) {
	for _, address := range u.nodes {
		u.shell(address, strings.Join(commands, "\n"))
		u.waitForHealthyVoters(len(u.nodes))
	}
}

// checkUpgraded checks that nothing was lost, and that the customers, the old agent, the secondary
// and the backup job work as they are. It then upgrades the agent.
func (u *upgradeLab) checkUpgraded() {
	for _, address := range u.nodes {
		u.shell(address, fmt.Sprintf(runsInstalledProgramScript, "authd-dns"))
		u.shell(address, "dpkg-deb --extract authd-dns.deb new; cmp new/usr/bin/authd /usr/bin/authd")
		u.shell(address, "systemctl is-enabled authd-dns")
		u.waitForHealthyVoters(len(u.nodes))
	}
	u.traffic.awaitTraffic()
	u.checkCustomers()
	u.shell(machine1, "systemctl is-active authd-dns-backup.timer\n"+copyNightlyBackupScript+"\n"+u.guide.verify)

	// Only the new release can have given this customer's key to the agent and to the secondary.
	const late = "late.acme.example"
	u.withoutMail(func() { u.shell(machine1, "authd domain add --tenant acme "+late) })
	u.waitOnMachine(fmt.Sprintf("authd domain verify %s; authd domain show %[1]s | grep -E '[0-9] +next '", late))
	u.checkOutput(u.shell(mailMachine, "authd version"), testbed.PreviousRelease)
	u.Eventually(testbed.Timeout, "mail from "+late, func() error {
		r, err := u.sendMail(late)
		if err != nil {
			return err
		}
		_, err = lookupKeyAt(knotAddress, strings.Replace(r.KeyNames[0], ".", "._domainkey.", 1))
		return err
	})
	u.awaitSecondary()

	u.runAgentCommands(u.agentUpgradeCommands())
	u.waitOnMachine(fmt.Sprintf(runsInstalledProgramScript, "authd-dns-agent"))
	u.shell(mailMachine, "authd agent check")
	u.checkCustomers()
	u.checkMessage(machine1, u.guide.check)
	u.waitOnMachine(`status=$(authd status -o json) || true; echo "$status"; [[ $status != *'"critical"'* ]]`)
}

// withoutMail calls f, which restarts the DNS provider or the resolver, while no mail is verified.
func (u *upgradeLab) withoutMail(f func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	f()
}

// agentUpgradeCommands returns step 4 of "Install a new release".
func (u *upgradeLab) agentUpgradeCommands() string {
	return strings.Join(commandsInSection(u.Lab, upgradePath, "## Install a new release")[4:], "\n")
}

// checkCustomers checks that the customers have their first records and keys.
func (u *upgradeLab) checkCustomers() {
	u.Helper()
	if got := u.customerRecords(machine1); got != u.records {
		u.Errorf("the customers' records are\n%swant\n%s", got, u.records)
	}
	u.withoutMail(u.flushResolver)
	for domain, r := range u.checkMail() {
		if got, want := fmt.Sprint(r.KeyNames), fmt.Sprint(u.signed[domain].KeyNames); got != want {
			u.Errorf("mail from %s is signed with %s, want %s", domain, got, want)
		}
	}
}

func (u *upgradeLab) customerRecords(node string) (records string) {
	u.Helper()
	for _, domain := range []string{delegatedCustomer, cnameCustomer} {
		var shown struct {
			Domain struct{ Records []api.Record }
		}
		out := u.on(node).runOnMachine("authd domain show -o json " + domain)
		if err := json.Unmarshal([]byte(out), &shown); err != nil || len(shown.Domain.Records) == 0 {
			u.Fatalf("authd domain show = %s, %v; want records", out, err)
		}
		records += testbed.CustomerRecords(api.Domain{Records: shown.Domain.Records})
	}
	return records
}

// downgrade returns to the old release.
func (u *upgradeLab) downgrade() {
	old := strings.NewReplacer(".deb", "-old.deb", "apt-get install", "apt-get install --allow-downgrades")
	u.runAgentCommands(old.Replace(u.agentUpgradeCommands()))
	u.roll(commandsInSection(u.Lab, upgradePath, "## Go back to the old release"))
	u.traffic.checkConfirmedWrites()
	u.checkCustomers()
	u.awaitSecondary()
}

// startSecondary starts Knot with the configuration that the old release prints.
func (u *upgradeLab) startSecondary() {
	u.Helper()
	u.on(machine1).runOnMachine("authd nameserver add backup1 " + knotAddress + " --software knot --yes")
	config := fmt.Sprintf(`server:
  listen: %s@53
  rundir: %s
database:
  storage: %[2]s
template:
  - id: default
    storage: %[2]s
`, knotAddress, filepath.Join(u.Dir, "secondary"))
	config += u.on(machine1).runOnMachine("authd nameserver show backup1 --software knot | sed -n '/^key:/,$p'")
	path := u.WriteFile("secondary/knot.conf", config)
	u.Start("secondary", exec.Command(u.ProgramPath("knotd"), "-c", path))
	u.awaitSecondary()
}

// awaitSecondary waits until the secondary has the nodes' version of the platform zone.
func (u *upgradeLab) awaitSecondary() {
	u.Helper()
	u.Eventually(testbed.Timeout, "the secondary", func() error {
		var serials []uint32
		for _, server := range []string{knotAddress, machine1} {
			r, err := testbed.Query("tcp", server+":53", "p.acme.example.", dns.TypeSOA)
			if err != nil || len(r.Answer) == 0 {
				return fmt.Errorf("SOA at %s = %v, %v", server, r, err)
			}
			serials = append(serials, r.Answer[0].(*dns.SOA).Serial)
		}
		if serials[0] != serials[1] {
			return fmt.Errorf("its serial is %d, want %d", serials[0], serials[1])
		}
		return nil
	})
}
