package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const (
	operationsDocPath = "../../../docs/how-to/operations.md"
	exampleTokenID    = "4be0643f1d98573b"
)

// TestRunbookUnderSystemd runs each disaster procedure from the text of the runbook, on a platform of
// its own, while a separate mail server sends mail. To run only one:
//
//	make test-system ARGS='-v -run RunbookUnderSystemd/NodeLost'
func TestRunbookUnderSystemd(t *testing.T) {
	requireSystemd(t)
	testnet.RequirePrograms(t, "prometheus", "/usr/lib/python3/dist-packages/spf.py")
	t.Run("OnlyNodeMoves", func(t *testing.T) {
		if l := testnet.EnterLab(t); l != nil {
			makeRelease(l, "packages")
			startDisasterLab(l, installDocPath, machine1).runWithMail((*disasterLab).moveOnlyNode)
		}
	})
	for _, test := range []struct {
		name string
		run  func(*disasterLab)
	}{
		{"MailServerSilent", (*disasterLab).silenceMailServer},
		{"AuditLog", (*disasterLab).keepAuditLog},
		{"KeyStolen", (*disasterLab).stealKeys},
		{"NodeCompromised", (*disasterLab).compromiseNode},
		{"NodeDown", (*disasterLab).withdrawNode},
		{"NodeLost", (*disasterLab).loseNode},
		{"QuorumLost", (*disasterLab).loseQuorum},
		{"NodeMoves", (*disasterLab).moveNode},
		{"Restore", (*disasterLab).restore},
		{"NewMachine", (*disasterLab).restoreAfterLosingNodes},
		{"EverythingLost", (*disasterLab).loseEverything},
		{"KEKLost", (*disasterLab).loseKEK},
	} {
		t.Run(test.name, func(t *testing.T) {
			l := testnet.EnterLab(t)
			if l == nil {
				return
			}
			makeRelease(l, "packages")
			startDisasterLab(l, installDocPath, machine1, machine2, machine3).runWithMail(test.run)
		})
	}
}

// silenceMailServer stops the agent, and restarts all nodes. Prometheus, with the shipped
// configuration and rules, must page exactly once. That takes five real minutes.
func (d *disasterLab) silenceMailServer() {
	d.step(mailMachine, `sed -i 's/^# metrics_listen/metrics_listen/' /etc/authd-dns-agent/agent.toml
systemctl restart authd-dns-agent`)
	d.shell(machine1, "authd token add --role metrics --save metrics.token")
	d.Run("sh", "-ec", `cp $1 $0/authd.token; cp $2 $0/authd-ca.pem; cp ../../../deploy/alerts.yml $0/authd-alerts.yml
{ echo 'global: {scrape_interval: 10s, evaluation_interval: 10s}'; cat ../../../deploy/prometheus.yml; } >$0/prometheus.yml`,
		d.Dir, d.diskPath(machine1, "metrics.token"), d.diskPath(machine1, "/etc/authd-dns/ca.pem"))
	prometheus := exec.Command(d.ProgramPath("prometheus"),
		"--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address=127.0.0.1:9090")
	prometheus.Dir = d.Dir
	d.Start("prometheus", prometheus)
	d.awaitSeries("up == 1", 4)

	d.isMailHeld = true
	d.step(mailMachine, "systemctl stop authd-dns-agent")
	for _, address := range []string{machine1, machine2, machine3} {
		d.step(address, "systemctl restart authd-dns")
		d.waitForThreeHealthyVoters()
	}
	d.skipTime(15 * time.Minute)
	d.awaitSeries(`ALERTS{alertstate="firing", severity="critical", kind="signer_failing"}`, 1)
	d.awaitSeries(`count_over_time(ALERTS{alertstate="firing", severity="critical"}[1h])`, 1)

	d.isMailHeld = false
	d.step(mailMachine, openProcedure(d.Lab, troubleshootingPath,
		"## Postfix defers all mail").next("restart authd-dns-agent"))
	d.awaitSeries("up == 1", 4)
	d.awaitSeries(`authd_issue{severity="critical"} > 0`, 0)
	d.checkPlatform(machine1, machine2, machine3)
}

// awaitSeries waits until Prometheus answers a query with n time series.
func (d *disasterLab) awaitSeries(query string, n int) {
	d.Helper()
	d.Eventually(15*time.Minute, query, func() error {
		time.Sleep(time.Second) // Prometheus has new results only every few seconds
		resp, err := http.Get("http://127.0.0.1:9090/api/v1/query?query=" + url.QueryEscape(query))
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		var reply struct {
			Status string
			Data   struct{ Result []any }
		}
		if err := json.NewDecoder(resp.Body).Decode(&reply); err != nil {
			return err
		}
		if reply.Status != "success" || len(reply.Data.Result) != n {
			return fmt.Errorf("reply = %v, want %d series", reply, n)
		}
		return nil
	})
}

// keepAuditLog configures journald as the guide says, and finds the mail server's token there. A
// burst of changes must arrive in full, although journald's own limit is far lower.
func (d *disasterLab) keepAuditLog() {
	nodes := []string{machine1, machine2, machine3}
	p := openProcedure(d.Lab, operationsDocPath, "## Keep the audit log")
	configure, check := p.next("journald.conf.d"), p.next("--disk-usage")
	for _, address := range nodes {
		d.step(address, configure)
		d.checkOutput(d.step(address, check), "authd")
	}
	d.shell(machine1, `printf '[Journal]\nRateLimitIntervalSec=1h\nRateLimitBurst=10\n' >/etc/systemd/journald.conf.d/low.conf
systemctl restart systemd-journald
for i in $(seq 200); do authd tenant add burst-$i >/dev/null; done`)
	d.waitOnMachine(`n=$(journalctl -D /var/log/journal -u authd-dns -o cat | grep -c 'msg=audit .* tenant=burst-'); [ $n = 200 ]`)

	p = openProcedure(d.Lab, operationsDocPath, "### Ask which token fetched a key")
	query := p.next("grep")
	var found string
	for _, address := range nodes {
		found += d.shell(address, strings.TrimSpace(query)+" || true") // the mail server may use only one node
	}
	d.checkOutput(found, " token="+d.tokenID(machine1, "mx-1")+" from="+mailMachine+" domain="+delegatedCustomer+" ")
}

// stealKeys runs each case of "A key was stolen".
func (d *disasterLab) stealKeys() {
	stolen := d.checkMail()
	p := openProcedure(d.Lab, theftPath, "### The key of one domain")
	rotate := p.next("start-emergency " + delegatedCustomer)
	d.step(machine1, rotate)
	d.step(machine2, strings.ReplaceAll(rotate, delegatedCustomer, cnameCustomer))
	d.checkKeysAreRevoked(stolen)

	stolen = d.checkMail()
	d.shell(machine1, "authd token add --role signer --enforces-from --note mx-2 --save second.token")
	p = openProcedure(d.Lab, theftPath, "### A mail server or its token",
		exampleTokenID, d.tokenID(machine1, "mx-1"), "7d41e6b09c2a35f8", d.tokenID(machine1, "mx-2"))
	d.isMailHeld = true
	d.step(machine1, p.next("revoke-compromised"))
	d.isMailHeld = false
	d.replaceSignerToken(machine1)
	d.checkKeysAreRevoked(stolen)

	stolen = d.checkMail()
	theft := time.Now().Add(d.skipped - time.Minute) // by the nodes' clocks
	d.shell(machine1, `authd token add --role admin --note stolen --save admin.token
AUTHD_ADDR=https://127.0.0.1:8301 AUTHD_CA_FILE=/etc/authd-dns/ca.pem AUTHD_TOKEN_FILE=admin.token \
    authd token add --role signer --enforces-from --note thief --save thief.token`)
	p = openProcedure(d.Lab, theftPath, "### An admin token",
		exampleTokenID, d.tokenID(machine1, "stolen"), "2027-01-31T08:00:00Z", theft.UTC().Format(time.RFC3339))
	d.checkOutput(d.step(machine1, p.next("authd token list")), "thief")
	d.step(machine1, p.next("--created-since")+"authd token list >tokens; ! grep -E 'stolen|thief' tokens")
	d.checkKeysAreRevoked(stolen)
	d.checkPlatform(machine1, machine2, machine3)

	// Two more domains share an imported key. Only their customers could revoke it, so this comes last.
	d.Run("openssl", "genrsa", "-out", d.diskPath(machine1, "shared.pem"), "2048")
	d.shell(machine1, `printf '%s\n' tenant,domain,mode,key_file,selector acme,{one,two}.acme.example,cname,shared.pem,s1 >shared.csv
authd domain import shared.csv`)
	const rotateShared = "authd rotation start-emergency one.acme.example --selector s1 --all-holders --reason stolen"
	d.checkOutput(d.step(machine1, rotateShared), " of 2 domains")
}

// tokenID returns the ID of the token with the given note.
func (d *disasterLab) tokenID(node, note string) string {
	d.Helper()
	return strings.Fields(d.shell(node, "authd token list | grep '"+note+"$'"))[0]
}

func (d *disasterLab) replaceSignerToken(node string) {
	d.Helper()
	p := openProcedure(d.Lab, theftPath, "### Replace a mail server's token")
	d.shell(node, p.next("authd token add"))
	d.copyFiles(node, mailMachine, "signer.token", "/etc/authd-dns/ca.pem")
	d.step(mailMachine, p.next("authd agent check"))
	d.runOnMachine(agentCannotEditScript)
}

const noRotationRunsScript = `list=$(authd rotation list); echo "$list"; [[ $list != *running* ]]`

// awaitNewKeys skips time until all rotations have finished, and waits until the mail server has
// stopped using the keys of the old messages.
func (d *disasterLab) awaitNewKeys(old map[string]testbed.Message) {
	d.Helper()
	d.skipUntil(machine1, noRotationRunsScript)
	d.Eventually(testbed.Timeout, "mail with new keys", func() error {
		for domain, r := range d.checkMail() {
			if slices.Equal(r.KeyNames, old[domain].KeyNames) {
				return fmt.Errorf("%s still signs", r.KeyNames)
			}
		}
		return nil
	})
}

// checkKeysAreRevoked skips time until the status says that an emergency is over. Receivers must then
// reject the messages that were signed with the stolen keys.
func (d *disasterLab) checkKeysAreRevoked(stolen map[string]testbed.Message) {
	d.Helper()
	d.awaitNewKeys(stolen)
	d.skipUntil(machine1, `status=$(authd status || [ $? = 3 ]); echo "$status"; [[ $status != *compromised_keys* ]]`)
	for _, r := range stolen {
		if _, err := d.dkimpy.Verify(r.Text); !errors.Is(err, testbed.ErrBadSignature) {
			d.Errorf("dkimpy's error for the stolen key %s = %v, want an invalid signature", r.KeyNames, err)
		}
	}
}

func (d *disasterLab) compromiseNode() {
	stolen := d.checkMail()
	p := openProcedure(d.Lab, theftPath, "## A node was stolen")
	stop := p.next("systemctl stop")
	for _, address := range []string{machine3, machine2, machine1} {
		d.step(address, stop)
	}
	d.step(machine1, strings.Replace(p.next("recover-compromised"), "compromised", "compromised --yes", 1))
	add := p.next("authd node add " + machine2)
	for _, address := range []string{machine2, machine3} {
		d.join(address, d.step(machine1, strings.ReplaceAll(add, machine2, address)), "--replace")
	}
	d.checkOutput(d.step(machine1, p.next("authd zone check")), " is correct")
	d.replaceSignerToken(machine1)
	d.step(machine1, p.next("--role backup"))
	d.step(machine1, p.next("--all-keys"))
	d.step(machine1, p.next("start authd-dns-backup")+
		"authd backup verify /var/lib/authd-dns-backup/ --identity authd-recovery.key")
	d.checkKeysAreRevoked(stolen)
	d.checkPlatform(machine1, machine2, machine3)
}

func (d *disasterLab) checkOutput(out, want string) {
	d.Helper()
	if !strings.Contains(out, want) {
		d.Errorf("the output does not contain %q:\n%s", want, out)
	}
}

// tellClients gives the mail server the addresses of three nodes.
func (d *disasterLab) tellClients(first, second, third string) {
	d.Helper()
	p := openProcedure(d.Lab, moveNodePath, "## Tell the clients about new nodes",
		machine1, first, machine3, second, machine5, third)
	d.step(mailMachine, p.next("agent.toml"))
}

// growFrom adds two new machines to a cluster of one node.
func (d *disasterLab) growFrom(node string) (nodes []string) {
	d.Helper()
	nodes = []string{node, machine5, "192.0.2.16"}
	for _, address := range nodes[1:] {
		d.addMachine(address)
		d.join(address, d.step(node, "authd node add "+address))
	}
	d.publishThirdMachine(nodes[1], nodes[2])
	return nodes
}

// withdrawNode switches a node off for a while. authd must withdraw its address by itself, and nothing
// changes at the DNS provider.
func (d *disasterLab) withdrawNode() {
	d.cutPower(machine3)
	d.address = machine1
	d.waitOnMachine("authd status | grep 'authd has withdrawn " + machine3 + "'")
	d.step(machine1, openProcedure(d.Lab, runbookPath, "#### If the repair will take days").next("--down"))

	d.bootSystemd(machine3)
	d.waitForThreeHealthyVoters()
	d.waitOnMachine("authd node set node-3 --no-down")
	d.checkPlatform(machine1, machine2, machine3)
}

func (d *disasterLab) loseNode() {
	d.cutPower(machine2)
	p := openProcedure(d.Lab, recoveryPath, "## A node is lost")
	d.moveNameServer(p.next("authd nameserver set"))
	d.addMachine(machine5)
	d.join(machine5, d.step(machine1, p.next("authd node add")))
	d.step(machine1, p.next("authd node delete"))
	d.moveNameServer(p.next("authd nameserver set"))
	d.tellClients(machine1, machine3, machine5)
	d.checkPlatform(machine1, machine3, machine5)
}

func (d *disasterLab) loseQuorum() {
	d.cutPower(machine2)
	d.cutPower(machine3)
	p := openProcedure(d.Lab, recoveryPath, "## Quorum is lost")
	d.step(machine1, strings.Replace(p.next("authd node recover"), "recover", "recover --yes", 1))
	d.moveNameServer(p.next("authd nameserver set"))
	d.growAndCheck(machine1)
}

// growAndCheck ends a procedure that has left one node.
func (d *disasterLab) growAndCheck(node string) {
	d.Helper()
	nodes := d.growFrom(node)
	d.tellClients(nodes[0], nodes[1], nodes[2])
	d.checkPlatform(nodes...)
}

func (d *disasterLab) moveNode() {
	p := openProcedure(d.Lab, moveNodePath, "## A node moves to another address")
	d.addMachine(machine5)
	d.join(machine5, d.step(machine1, p.next("authd node add")))
	d.moveNameServer(p.next("authd nameserver set") + "authd zone check")
	d.tellClients(machine1, machine3, machine5)
	d.skipTime(48 * time.Hour)
	d.step(machine1, p.next("authd node delete"))
	d.step(machine2, p.next("systemctl disable"))
	d.checkPlatform(machine1, machine3, machine5)
}

func (d *disasterLab) moveOnlyNode() {
	p := openProcedure(d.Lab, moveNodePath, "## The only node moves")
	d.addMachine(machine4)
	d.join(machine4, d.step(machine1, p.next("authd node add")))
	d.moveNameServer(p.next("authd nameserver set"))
	d.runAgentCommands(readRestoreGuide(d.Lab).pointAgent + "systemctl restart authd-dns-agent\nauthd agent check")
	d.copyFiles(machine1, machine4, "authd-recovery.key")
	backup := commandsInSection(d.Lab, productionDocPath, "### Backups on a second machine")
	key := regexp.MustCompile("age1.*").FindString(d.shell(machine4, backup[0]))
	d.shell(machine4, strings.ReplaceAll(strings.Join(backup[1:], "\n"), "age1…", key))
	d.skipTime(48 * time.Hour)

	stop := p.next("systemctl disable")
	for attempt := 1; ; attempt++ {
		d.shell(machine1, fmt.Sprint("authd tenant add last-", attempt))
		index := regexp.MustCompile("applied index.*").FindString(d.shell(machine1, stop))
		if !lacksChanges(d.Lab, d.statusJSON(machine4), index) {
			break
		}
		if attempt == maxStopAttempts {
			d.Fatal("the new node lacks changes after each attempt")
		}
		d.shell(machine1, "systemctl start authd-dns")
	}
	func() {
		d.mu.Lock() // no receiver can look up a key meanwhile
		defer d.mu.Unlock()
		d.shell(machine4, p.next("authd node recover"))
	}()
	d.checkStaysStopped(machine1)
	d.step(machine4, "authd tenant show last-1; authd tenant add moved")
	d.growAndCheck(machine4)
}

const copyNightlyBackupScript = "systemctl start authd-dns-backup; cp /var/lib/authd-dns-backup/last-good last.snapshot"

// saveBackupAndRotate copies a nightly backup to /root/last.snapshot on the first machine. It then
// rotates twice, so that mail is signed with keys that the backup lacks.
func (d *disasterLab) saveBackupAndRotate() {
	d.Helper()
	d.shell(machine1, copyNightlyBackupScript)
	for range 2 {
		old := d.checkMail()
		d.shell(machine1, "authd rotation start --all")
		d.awaitNewKeys(old)
	}
}

// A restoreGuide holds the code blocks of "Restore a backup" and "If all nodes are lost". Each
// purpose skips some of them.
type restoreGuide struct {
	verify, audit, hold, stop, replace, restoreElsewhere, stopLast, repeat string
	pointAgent, startAgent, add, check                                     string
}

func readRestoreGuide(l *testnet.Lab) restoreGuide {
	l.Helper()
	p := openProcedure(l, recoveryPath, "### Restore a backup")
	allLost := openProcedure(l, recoveryPath, "### If all nodes are lost")
	return restoreGuide{
		verify:           p.next("authd backup verify"),
		audit:            p.next("authd audit list"),
		hold:             p.next("systemctl stop authd-dns-agent"),
		stop:             p.next("systemctl disable"),
		replace:          p.next("--replace"),
		restoreElsewhere: allLost.next("authd zone check"),
		stopLast:         p.next("systemctl disable"),
		repeat:           p.next("undone"),
		add:              p.next("authd node add " + machine2),
		pointAgent:       allLost.next("agent.toml"),
		startAgent:       p.next("authd agent check"),
		check:            p.next("authd mail check"),
	}
}

func (d *disasterLab) statusJSON(address string) string {
	d.Helper()
	return d.on(address).runOnMachine("authd status -o json 2>/dev/null || true")
}

// checkStaysStopped reboots a machine, whose node must not start.
func (d *disasterLab) checkStaysStopped(address string) {
	d.Helper()
	d.cutPower(address)
	d.bootSystemd(address)
	d.shell(address, "[ $(systemctl is-active authd-dns) = inactive ]")
}

// checkClustersCoexist lets the last old node call the first new one for a while, at the address of
// its former peer. The old node must keep answering DNS, and the new one must accept changes.
func (d *disasterLab) checkClustersCoexist(oldNode, newNode string) {
	d.Helper()
	d.shell(newNode, `nft add table inet calls
nft add chain inet calls input '{ type filter hook input priority 0; }'
nft add rule inet calls input ip saddr `+oldNode+` tcp dport 7301 counter`)
	d.waitOnMachine("nft list table inet calls | grep -E 'packets [0-9]{3,}'")
	d.runOnMachine("nft delete table inet calls; authd tenant add beside-old")
	if r, err := testbed.Query("tcp", oldNode+":53", "p.acme.example.", dns.TypeSOA); err != nil || len(r.Answer) != 1 {
		d.Errorf("SOA at the old node = %v, %v; want one record", r, err)
	}
}

// runAgentCommands runs commands on the mail server that start the agent. It repeats the last one,
// which checks the agent, as the guides say.
func (d *disasterLab) runAgentCommands(commands string) {
	d.Helper()
	lines := strings.Split(strings.TrimSpace(commands), "\n")
	d.shell(mailMachine, strings.Join(lines[:len(lines)-1], "\n"))
	d.waitOnMachine(lines[len(lines)-1] + " | grep 'signed a test message'")
	d.isMailHeld = false
	d.checkMail()
}

// restore undoes a mistake with an older backup, and then goes back to the old data.
func (d *disasterLab) restore() {
	d.saveBackupAndRotate()
	d.step(machine1, "authd record set mistake.p.acme.example TXT oops")
	d.copyFiles(machine1, machine2, "last.snapshot", "authd-recovery.key")
	g := readRestoreGuide(d.Lab)
	d.checkOutput(d.step(machine2, g.verify), "intact")
	lastOld, first := machine1, machine2
	d.step(first, g.audit)
	d.isMailHeld = true
	d.step(mailMachine, g.hold)
	d.step(machine3, g.stop)
	printed := map[string]string{first: d.shell(first, g.stop+g.replace)}
	d.checkOutput(printed[first], "mx-1") // the agent's token
	d.checkClustersCoexist(lastOld, first)
	d.step(lastOld, g.stopLast)
	d.checkStaysStopped(lastOld)
	d.shell(first, g.repeat)
	for _, address := range []string{lastOld, machine3} {
		printed[address] = d.join(address, d.step(first, strings.ReplaceAll(g.add, machine2, address)), "--replace")
	}
	for address := range printed {
		d.shell(address, "systemctl is-enabled authd-dns")
	}
	d.runAgentCommands(g.startAgent)
	d.checkMessage(first, g.check)
	d.shell(lastOld, "authd record list p.acme.example >records; ! grep mistake records")
	d.checkPlatform(machine1, machine2, machine3)

	d.goBack(g, printed, lastOld, first, machine3)
	d.runAgentCommands(g.startAgent)
	d.shell(machine1, "authd record list p.acme.example | grep mistake")
	d.checkPlatform(machine1, machine2, machine3)
}

// goBack holds the mail, and returns to the old data on one node after another. printed holds the
// output of the command that replaced each node.
func (d *disasterLab) goBack(g restoreGuide, printed map[string]string, nodes ...string) {
	d.Helper()
	p := openProcedure(d.Lab, recoveryPath, "### Go back to the old data")
	swap, start := p.next("set-aside"), p.next("systemctl enable")
	d.isMailHeld = true
	d.step(mailMachine, g.hold)
	for _, address := range nodes {
		// The shell's option -e ignores a failure before the last &&.
		d.shell(address, fillInSetAside(strings.TrimSpace(swap), printed[address])+" || exit")
		d.shell(address, start)
	}
	d.waitForHealthyVoters(len(nodes))
	d.shell(machine1, `authd status -o json | grep '"node-1"'; authd tenant add back`)
}

// loseAllNodes cuts the power of all nodes, runs the commands that hold the mail, and boots a new
// machine that has the recovery file.
func (d *disasterLab) loseAllNodes(holdMail string) {
	d.Helper()
	d.checkMail() // the receiver caches the keys, so it need not wait for DNS to return
	for _, address := range []string{machine1, machine2, machine3} {
		d.cutPower(address)
	}
	d.checkMail()
	d.isMailHeld = true
	d.step(mailMachine, holdMail)
	d.addMachine(machine4)
	d.copyFiles(machine1, machine4, "authd-recovery.key")
}

// checkMessage saves a message on a node, and runs the command that checks it.
func (d *disasterLab) checkMessage(node, command string) {
	d.Helper()
	if err := os.WriteFile(d.diskPath(node, "message.eml"), d.checkMail()[cnameCustomer].Text, 0o600); err != nil {
		d.Fatal(err)
	}
	d.address = node
	d.waitOnMachine("cd /root; " + command)
}

func (d *disasterLab) restoreAfterLosingNodes() {
	d.saveBackupAndRotate()
	g := readRestoreGuide(d.Lab)
	d.loseAllNodes(g.hold)
	d.copyFiles(machine1, machine4, "last.snapshot")
	d.checkOutput(d.step(machine4, g.verify), "intact")
	d.checkOutput(d.step(machine4, g.restoreElsewhere), " is correct")
	d.runAgentCommands(g.pointAgent + g.startAgent)
	d.checkMessage(machine4, g.check)
	d.growAndCheck(machine4)
}

func (d *disasterLab) loseEverything() {
	idOf := func(domain string) string {
		return regexp.MustCompile(`[a-z2-7]{26}`).FindString(d.shell(machine1, "authd domain show "+domain))
	}
	p := openProcedure(d.Lab, rebuildPath, "## 1. Take the old keys from the mail servers",
		"snhw5kq2dj3zt6mfx4cpeb7rua", idOf(delegatedCustomer), "b6yt3xw7gq2lhd5ufr4kmz2jce", idOf(cnameCustomer),
		"default,customer.example", "default,"+delegatedCustomer)
	d.loseAllNodes(p.next("systemctl stop"))
	d.step(machine4, p.next("authd init"))
	d.shell(machine4, "cat >customers.csv <<END\n"+p.next("tenant,domain")+"END")
	d.step(machine4, p.next("authd domain import"))
	d.waitOnMachine("authd domain list; [ $(authd domain list | grep -cw verified) = 2 ]")
	d.step(mailMachine, p.next("agent.toml"))
	d.replaceSignerToken(machine4)
	d.skipUntil(machine4, "for domain in "+delegatedCustomer+" "+cnameCustomer+"; do authd domain show $domain | grep -w active; done")
	d.isMailHeld = false
	d.checkMessage(machine4, p.next("authd mail check"))
	d.growAndCheck(machine4)
}

func (d *disasterLab) loseKEK() {
	// On a real platform, some keys are due on any day. Here, all are due during the wait.
	d.shell(machine1, "authd pool set default --rotation-days 23; rm authd-recovery.key")
	d.skipTime(20 * 24 * time.Hour)
	old := []string{machine1, machine2, machine3}
	for _, address := range old {
		d.step(address, "rm /etc/authd-dns/kek")
	}
	p := openProcedure(d.Lab, operationsDocPath, "### If every copy is lost")
	d.step(machine1, p.next("authd backup save"))
	d.addMachine(machine4)
	d.copyFiles(machine1, machine4, "last.snapshot")
	// By the host's clock, the backup would be from the future.
	d.step(machine4, "AUTHD_LAB_CLOCK=/etc/lab-clock "+p.next("--without-keys"))
	nodes := d.growFrom(machine4)
	for range 6 {
		d.skipTime(24 * time.Hour)
		d.step(machine1, "authd domain verify "+cnameCustomer)
	}
	d.copyFiles(machine4, mailMachine, "/etc/authd-dns/ca.pem")
	d.step(mailMachine, p.next("agent.toml"))
	d.tellClients(nodes[0], nodes[1], nodes[2])
	stop := p.next("systemctl disable")
	for _, address := range old {
		d.step(address, stop)
	}
	d.checkMessage(machine4, p.next("authd mail check"))
	d.checkPlatform(nodes...)
}
