package e2e_test

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/e2e"
)

const (
	// oldStorageVersion is the storage version of [oldRelease].
	oldStorageVersion = 2
	// keyFileMachine is the mail server on which OpenDKIM signs.
	keyFileMachine = "192.0.2.26"
	// parentName is the name above delegatedCustomer, for which [oldRelease] signs without a listing.
	parentName = "acme.example"
	// agencyDomain belongs to the tenant agency, and lists cnameCustomer too.
	agencyDomain = "promo." + cnameCustomer

	changelogPath = "../../CHANGELOG.md"
)

// upgrade follows the runbook from [oldRelease] to the current source, while mail, queries and writes
// flow.
//
// To cover a new replicated rule, use it in [upgradeLab.checkStage]. Old and new nodes then apply it
// under leaders of both releases, and must reach the same state. To cover a conversion of stored
// data, create that data before the first stage, and check it after the raise.
func (d *disasterLab) upgrade() {
	u := newUpgradeLab(d)
	u.listParents()
	defer u.startTraffic()()
	steps := d.openProcedure(runbookPath, "## Upgrade")
	pinning := d.openProcedure(runbookPath, "### Keep the way back open")
	back := d.openProcedure(runbookPath, "### Go back to the old release")
	first := u.nodes[0]

	d.shell(machine1, pinning.next("--storage-version-pinned"))
	d.shell(machine1, steps.next("authd backup save"))
	install := steps.next("apt-get install")
	status := steps.next("authd status")
	u.replaceProgram(first, install, status)
	u.makeFollower(first)
	u.checkStage("a new node follows an old leader")
	u.makeLeader(first)
	u.checkStage("old nodes follow a new leader")

	u.replaceProgram(first, back.next("--allow-downgrades"), status)
	u.checkStage("the node has gone back")

	for _, n := range u.nodes {
		u.replaceProgram(n, install, status)
	}
	u.checkStage("all nodes are new")

	d.shell(machine1, pinning.next("--no-storage-version-pinned"))
	u.storageVersion = state.MaxStorageVersion
	d.waitOnMachine(fmt.Sprintf("%s | grep -F 'The cluster uses storage version %d.'",
		strings.TrimSpace(pinning.next("authd settings show")), u.storageVersion))
	u.checkStage("the storage version is raised")

	// The runbook says that the last command may have to be repeated.
	commands := strings.Split(strings.TrimSpace(steps.next("authd-dns-agent.deb")), "\n")
	last := len(commands) - 1
	for _, address := range u.mailServers {
		d.copyPackages("dist", address)
		d.shell(address, strings.Join(commands[:last], "\n"))
		d.waitOnMachine(fmt.Sprintf(runsInstalledProgramScript, "authd-dns-agent"))
		d.waitOnMachine(commands[last])
		d.checkOutput(d.shell(address, "authd version"), labRelease)
	}
	d.checkOutput(d.shell(mailMachine, commands[last]), "signed a test message")
	u.checkStage("the agents are new")

	config := docExample(d.lab, signingDocPath, "InternalHosts")
	setting := regexp.MustCompile(`SigningTable +file:.*`).FindString(config)
	d.checkOutput(d.shell(keyFileMachine, "sed -i 's|^SigningTable *refile:.*|"+setting+`|' /etc/opendkim.conf
systemctl restart opendkim; grep ^SigningTable /etc/opendkim.conf`), "SigningTable.plain")
	d.waitOnMachine(commands[last])
	u.checkStage("OpenDKIM reads the plain table")
	d.checkPlatform(machine1, machine2, machine3)
}

// makeUpgradePackages writes the packages of the current source to the lab's directory dist, and
// those of [oldRelease] to the directory that it returns.
func (l *lab) makeUpgradePackages() (oldDir string) {
	l.Helper()
	node, agent := l.oldPackages("lab")
	l.runProgram("install", "-Dt", filepath.Join(l.dir, "old"), node, agent)

	l.Setenv("CGO_ENABLED", "0")
	binary := filepath.Join(l.dir, "authd")
	l.runProgram("sh", "-ec", `info=$(go list ../node/buildinfo)
go build -buildvcs=false -tags lab -overlay $0 -ldflags "-w -X $info.release=$1" -o $2 ../../cmd/authd`,
		e2e.WriteFastUpgradeOverlay(l.T), labRelease, binary)
	l.packageProgram("packages", binary)
	return "old"
}

// An upgradeLab is a [disasterLab] with a second mail server, a growing number of customers, and a
// record of what each node should run.
type upgradeLab struct {
	*disasterLab
	nodes          []*upgradeNode
	mailServers    []string
	app            *api.Client // asks any node
	storageVersion uint16      // the version that the cluster must have
	claims         []string    // domains whose records are never published

	// trafficMu guards the fields below. Only the test's goroutine changes customers.
	trafficMu  sync.Mutex
	customers  []string       // their From domains, oldest first
	tenants    []string       // those whose creation a node has confirmed
	numSuccess map[string]int // by kind of traffic
}

type upgradeNode struct {
	id, address string
	isNew       bool        // whether it must run the current source
	app         *api.Client // asks only this node
	restartMu   sync.Mutex  // held during each restart and each DNS query
}

func newUpgradeLab(d *disasterLab) *upgradeLab {
	u := &upgradeLab{
		disasterLab:    d,
		mailServers:    []string{mailMachine, keyFileMachine},
		storageVersion: oldStorageVersion,
		customers:      []string{delegatedCustomer, cnameCustomer},
		numSuccess:     map[string]int{},
	}
	d.shell(machine1, "authd token add --role app --save app.token")
	token := strings.TrimSpace(d.runOnMachine("cat /root/app.token"))
	ca := []byte(d.runOnMachine("cat /etc/authd-dns/ca.pem"))
	connect := func(urls ...string) *api.Client {
		config := api.ClientConfig{NodeAddresses: urls, Token: token, RootCAsPEM: ca, RetryTimeout: labSettleTimeout}
		c, err := api.NewClient(config)
		if err != nil {
			d.Fatal(err)
		}
		d.Cleanup(c.Close)
		return c
	}
	oldPackage, _ := d.oldPackages("lab")
	var urls []string
	for i, address := range []string{machine1, machine2, machine3} {
		urls = append(urls, "https://"+address+":8301")
		u.nodes = append(u.nodes, &upgradeNode{id: fmt.Sprint("node-", i+1), address: address, app: connect(urls[i])})
		d.copyPackages("dist", address)
		d.runProgram("cp", oldPackage, d.diskPath(address, "authd-dns-old.deb"))
	}
	u.app = connect(urls...)
	u.startKeyFileServer()
	return u
}

// copyFromHost copies programs and other files from the host to a machine, with the libraries that
// they need.
func (u *upgradeLab) copyFromHost(address string, paths ...string) {
	u.Helper()
	u.runProgram("sh", "-ec", `for file in $1 $(ldd $1 | awk '/=>/ {print $3}'); do
    [ -e $0$file ] || { mkdir -p $0${file%/*}; cp $file $0$file; }
done`, u.diskPath(address, "/"), strings.Join(paths, " "))
}

// startKeyFileServer sets up Postfix and OpenDKIM as the guide in the old package says. Operators
// keep that configuration, whatever the current guide recommends.
func (u *upgradeLab) startKeyFileServer() {
	u.addMachine(keyFileMachine)
	u.copyFromHost(keyFileMachine, "/usr/sbin/opendkim", "/usr/bin/pkill", "/usr/share/dns/root.key",
		"/lib/systemd/system/opendkim.service", "/usr/lib/tmpfiles.d/opendkim.conf")
	u.runProgram("cp", "../../.tools/mailservers/etc/opendkim.conf", u.diskPath(keyFileMachine, "/etc"))
	guide := u.diskPath(keyFileMachine, "/usr/share/doc/authd-dns/docs/how-to/mail-servers.md")
	u.shell(machine2, "authd pool set default --spf ip4:"+mailMachine+" --spf ip4:"+keyFileMachine)
	u.shell(machine2, strings.ReplaceAll(docExample(u.lab, guide, "--tracked"), "mx-1", "mx-2"))
	u.copyFiles(machine2, keyFileMachine, "signer.token", "/etc/authd-dns/ca.pem")
	u.shell(keyFileMachine, "dpkg -i authd-dns-agent.deb")
	// The unit of v0.10.0 hides OpenDKIM from the reload command, so no new key would ever sign. The
	// upgrade overwrites this repair, so the last stages test the current unit as it is shipped.
	u.shell(keyFileMachine, "sed -i /^ProtectProc=/d /usr/lib/systemd/system/authd-dns-agent.service")
	for path, substr := range map[string]string{
		"/etc/authd-dns-agent/agent.toml":                             `format = "opendkim"`,
		"/etc/systemd/system/authd-dns-agent.service.d/override.conf": "User=opendkim",
		"/etc/systemd/system/opendkim.service.d/override.conf":        "StartLimitIntervalSec",
		"/etc/opendkim.conf":                                          "refile:",
	} {
		u.runOnMachine(fmt.Sprintf("mkdir -p %s; cat >>%s <<'END'\n%sEND",
			filepath.Dir(path), path, docExample(u.lab, guide, substr)))
	}
	u.shell(keyFileMachine, `useradd --system --user-group opendkim; systemd-tmpfiles --create opendkim.conf
mv signer.token /etc/authd-dns-agent/token; mv ca.pem /etc/authd-dns-agent
chown -R opendkim: /etc/authd-dns-agent
systemctl daemon-reload; systemctl enable --now --no-block authd-dns-agent opendkim
`+startRelayScript)
}

// listParents follows the changelog's steps for the From names that [oldRelease] signs without a
// listing. From then on, the application also sends as parentName.
func (u *upgradeLab) listParents() {
	if _, err := u.sendMailThrough(mailMachine, parentName, u.mailFrom[delegatedCustomer]); err != nil {
		u.Fatalf("mail from the unlisted %s: %v", parentName, err)
	}
	u.copyFromHost(machine1, "/usr/bin/jq")
	find := docExample(u.lab, changelogPath, ">list-parents.sh")
	unwanted := u.shell(machine1, find+"grep -F '# "+cnameCustomer+" of acme' list-parents.sh")
	u.runOnMachine("cd /root; sed -i '/# " + cnameCustomer + "/d' list-parents.sh; sh -e list-parents.sh")
	if got := u.shell(machine1, find+"cat list-parents.sh"); got != unwanted {
		u.Errorf("the second list-parents.sh = %q, want only the deleted line %q", got, unwanted)
	}
	u.customers = slices.Insert(u.customers, 0, parentName)

	u.shell(machine1, "authd tenant add agency")
	u.addDomain(machine1, "agency", "cname", agencyDomain)
	u.awaitVerified(agencyDomain)
	u.runOnMachine("authd domain set " + agencyDomain + " --from-domains " + cnameCustomer)
	_, got, _ := strings.Cut(u.shell(machine1, docExample(u.lab, changelogPath, `lists \($from)`)), " ")
	if want := agencyDomain + " of agency lists " + cnameCustomer + "\n"; got != want {
		u.Errorf("the parents to review = %q, want %q", got, want)
	}
}

// replaceProgram runs the commands that give a node the other release, and waits until the command
// status shows it as healthy. The node must answer queries except while systemctl restarts it.
func (u *upgradeLab) replaceProgram(n *upgradeNode, commands, status string) {
	u.Helper()
	for command := range strings.Lines(commands) {
		if strings.HasPrefix(command, "systemctl restart") {
			u.restart(n, command)
		} else {
			u.shell(n.address, command)
		}
	}
	n.isNew = !n.isNew
	u.awaitVersions()
	u.shell(n.address, strings.TrimSpace(status)+" || [ $? = 3 ]") // the lab causes warnings
}

func (u *upgradeLab) restart(n *upgradeNode, command string) {
	u.Helper()
	n.restartMu.Lock()
	defer n.restartMu.Unlock()
	u.shell(n.address, command)
}

// awaitVersions waits until each node reports the expected storage version, a leader, and that all
// nodes serve with the expected releases. It returns the leader's ID.
func (u *upgradeLab) awaitVersions() (leaderID string) {
	u.Helper()
	for _, asked := range u.nodes {
		u.eventually(labSettleTimeout, "the status on "+asked.id, func() error {
			var s api.Status
			// The command fails if there are issues.
			out, _ := u.on(asked.address).machineCommand("authd", "status", "-o", "json").Output()
			if err := json.Unmarshal(out, &s); err != nil {
				return err
			}
			if s.LeaderID == "" || s.StorageVersion.StorageVersion != u.storageVersion {
				return fmt.Errorf("want a leader and storage version %d: %s", u.storageVersion, out)
			}
			for _, n := range u.nodes {
				want := oldRelease
				if n.isNew {
					want = labRelease
				}
				if !slices.ContainsFunc(s.Nodes, func(m api.Member) bool {
					return m.ID == n.id && m.IsVoter && m.Healthy && m.ServesDNS && m.SoftwareVersion == want
				}) {
					return fmt.Errorf("want %s to serve with %s: %s", n.id, want, out)
				}
			}
			leaderID = s.LeaderID
			return nil
		})
	}
	return leaderID
}

// control calls an operation that [e2e.WriteFastUpgradeOverlay] has added to a new node, and returns
// the response or the error.
func (u *upgradeLab) control(n *upgradeNode, operation string) string {
	out, _ := u.on(n.address).machineCommand("curl", "-sS", "--unix-socket", "/var/lib/authd-dns/api.sock",
		"--json", "{}", "http://localhost/v1/cluster/"+operation).CombinedOutput()
	return strings.TrimSpace(string(out))
}

func (u *upgradeLab) makeLeader(n *upgradeNode) {
	u.Helper()
	u.eventually(labSettleTimeout, n.id+" to lead", func() error {
		if u.awaitVersions() == n.id {
			return nil
		}
		return fmt.Errorf("another node leads (transfer: %s)", u.control(n, "lead"))
	})
}

func (u *upgradeLab) makeFollower(n *upgradeNode) {
	u.Helper()
	u.eventually(labSettleTimeout, n.id+" to follow", func() error {
		if u.awaitVersions() != n.id {
			return nil
		}
		u.restart(n, "systemctl restart authd-dns")
		return errors.New("it still leads")
	})
}

// checkStage uses the platform in one stage of the upgrade, and checks that nothing is lost.
func (u *upgradeLab) checkStage(name string) {
	u.Logf("stage: %s", name)
	u.trafficMu.Lock()
	before := maps.Clone(u.numSuccess)
	u.trafficMu.Unlock()

	u.checkSharedName() // as the previous stage left it
	u.listSharedNameAgain()
	u.checkSharedName()
	u.checkClaims()
	u.checkNewlyRequiredRecord()
	u.checkRenamingHosts()
	u.checkUnknownNameWaits()
	u.reportTheft()

	// Keys that the previous stage created are rotated in this one.
	previous := u.customers[len(u.customers)-2:]
	u.addCustomer(machine1, "delegated")
	u.addCustomer(machine2, "cname")
	u.rotateKeys(previous)
	for _, server := range u.mailServers {
		for _, domain := range u.customers {
			u.awaitMail(server, domain, "")
		}
	}

	u.eventually(labSettleTimeout, "traffic of each kind", func() error {
		u.trafficMu.Lock()
		defer u.trafficMu.Unlock()
		for kind, n := range before {
			if u.numSuccess[kind] == n {
				return fmt.Errorf("no %s in this stage", kind)
			}
		}
		return nil
	})
	u.checkConfirmedWrites()
	u.compareChecksums()
	u.Logf("%s leads, at storage version %d", u.awaitVersions(), u.storageVersion)
}

// listSharedNameAgain removes cnameCustomer from the agency's list, and puts it back. Only an old node
// lets the application do that, and the new nodes must then apply its command.
func (u *upgradeLab) listSharedNameAgain() {
	u.Helper()
	set := "authd domain set --wait --yes " + agencyDomain + " --from-domains "
	for _, n := range u.nodes {
		u.on(n.address).runOnMachine(set + agencyDomain)
		_, err := n.app.SetFromDomains(u.Context(), agencyDomain, []string{cnameCustomer})
		if !n.isNew && err == nil {
			return
		}
		if !n.isNew || err == nil || !strings.Contains(err.Error(), "only an admin") {
			u.Errorf("listing a parent through %s (new: %t) = %v, want only new nodes to refuse", n.id, n.isNew, err)
		}
	}
	u.on(machine1).runOnMachine(set + cnameCustomer)
}

// checkSharedName checks that the agency may send as cnameCustomer only once the storage version is
// raised.
func (u *upgradeLab) checkSharedName() {
	u.Helper()
	isShared := u.storageVersion > oldStorageVersion
	for _, n := range u.nodes {
		u.eventually(labSettleTimeout, "the agency's sender on "+n.id, func() error {
			s, err := n.app.GetSender(u.Context(), "agency", cnameCustomer)
			isRefused := s.Problem != nil && s.Problem.Code == "from_of_another_tenant"
			if err != nil || (s.Action == api.ActionSend) != isShared || isRefused == isShared {
				return fmt.Errorf("action %q, problem %+v, error %v; want shared = %t",
					s.Action, s.Problem, err, isShared)
			}
			return nil
		})
	}
}

// checkClaims adds a claim. The claims of all stages must have the pool's SPF record until the
// storage version is raised, and a verified domain must keep it.
func (u *upgradeLab) checkClaims() {
	u.Helper()
	claim := fmt.Sprintf("claim%d.acme.example", len(u.claims))
	if _, err := u.app.AddDomain(u.Context(), api.NewDomain{Tenant: "agency", FromAddress: claim}); err != nil {
		u.Fatal(err)
	}
	u.claims = append(u.claims, claim)
	for _, name := range append([]string{cnameCustomer}, u.claims...) {
		want := "ip4:" + mailMachine
		if name != cnameCustomer && u.storageVersion > oldStorageVersion {
			want = "v=spf1 ?all"
		}
		for _, n := range u.nodes {
			u.eventually(labSettleTimeout, "the SPF record of "+name+" on "+n.id, func() error {
				d, err := n.app.GetDomain(u.Context(), name)
				i := slices.IndexFunc(d.Records, func(r api.Record) bool { return r.Purpose == "bounce" })
				if i < 0 {
					return fmt.Errorf("records = %v, %v; want a bounce record", d.Records, err)
				}
				got, err := lookupTXTAt(n.address+":53", dns.Fqdn(d.Records[i].Value))
				if len(got) != 1 || !strings.Contains(got[0], want) {
					return fmt.Errorf("TXT = %q, %v; want one with %q", got, err, want)
				}
				return nil
			})
		}
	}
}

// checkNewlyRequiredRecord gives the agency a DMARC policy for a moment. Its missing record asks for a
// repair until the storage version is raised.
func (u *upgradeLab) checkNewlyRequiredRecord() {
	u.Helper()
	set := "authd domain set --yes --wait " + agencyDomain + " --dmarc-policy "
	u.on(machine1).runOnMachine(set + "'v=DMARC1; p=none'")
	want := u.storageVersion == oldStorageVersion
	u.eventually(labSettleTimeout, "a check of the new record", func() error {
		d, err := u.app.VerifyDomain(u.Context(), agencyDomain)
		if err != nil || !d.HasProblem("record_missing") || d.NeedsRepair != want {
			return fmt.Errorf("needs_repair = %t, want %t; problems %+v, error %v", d.NeedsRepair, want, d.Problems, err)
		}
		return nil
	})
	u.compareChecksums() // before the difference is gone again
	u.on(machine1).runOnMachine(set + "''")
}

// checkRenamingHosts checks that the oldest claim can rename a host once the storage version is raised,
// and that a domain which was verified earlier never can.
func (u *upgradeLab) checkRenamingHosts() {
	u.Helper()
	u.awaitVersions()
	for _, n := range u.nodes {
		for name, want := range map[string]bool{u.claims[0]: u.storageVersion > oldStorageVersion, agencyDomain: false} {
			hosts := api.ChosenHosts{TrackingDomain: n.id + "." + name}
			if _, err := n.app.ChooseHosts(u.Context(), name, hosts); (err == nil) != want {
				u.Errorf("renaming a host of %s through %s = %v, want success: %t", name, n.id, err, want)
			}
		}
	}
}

// reportTheft suspends two tenants without domains through a new node, if there is one, and revokes
// their tokens as stolen. Old nodes must apply that with the same result.
func (u *upgradeLab) reportTheft() {
	u.Helper()
	const script = `ids=
for tenant in robbed%d-{a,b}; do
    authd tenant add $tenant
    ids="$ids $(authd token add --role signer --tenant $tenant --save $(mktemp -u) | cut -d' ' -f2)"
    authd tenant set $tenant --suspended --reason test
done
authd token revoke-compromised $ids --yes`
	want := "separate emergencies"
	if u.storageVersion > oldStorageVersion {
		want = "the domains of tokens"
	}
	for _, n := range u.nodes {
		if n.isNew {
			u.checkOutput(u.on(n.address).runOnMachine(fmt.Sprintf(script, len(u.claims))), want)
			return
		}
	}
}

// checkUnknownNameWaits checks that OpenDKIM defers mail for which it has no key, even if that has a
// made-up signature.
func (u *upgradeLab) checkUnknownNameWaits() {
	u.Helper()
	u.awaitMail(keyFileMachine, cnameCustomer, "") // a stopped OpenDKIM would defer it too
	const text = "DKIM-Signature: v=1; a=rsa-sha256; d=unknown.example; s=x; h=from; bh=AAAA; b=AAAA\r\n" +
		"From: hello@unknown.example\r\n\r\nHello\r\n"
	err := submitSMTP("192.0.2.1", keyFileMachine+":25", "", "hello@unknown.example", []byte(text))
	if !isTemporarySMTPError(err) {
		u.Errorf("mail from an unknown name = %v, want a deferral", err)
	}
}

// addCustomer adds a domain through a node, and publishes its records. The application sends its mail
// as soon as a node approves.
func (u *upgradeLab) addCustomer(node, mode string) {
	u.Helper()
	domain := fmt.Sprintf("%s%d.acme.example", mode, len(u.customers))
	u.addDomain(node, "acme", mode, domain)
	u.trafficMu.Lock()
	u.customers = append(u.customers, domain)
	u.trafficMu.Unlock()
	u.awaitVerified(domain)
}

func (u *upgradeLab) addDomain(node, tenant, mode, domain string) {
	u.Helper()
	u.mu.Lock() // no mail can be verified while the DNS provider restarts
	defer u.mu.Unlock()
	u.shell(node, "authd domain add --tenant "+tenant+" --mode "+mode+" "+domain)
}

func (u *upgradeLab) awaitVerified(domain string) {
	u.Helper()
	u.waitOnMachine(fmt.Sprintf("authd domain verify %s; authd domain show %[1]s | grep -w standby", domain))
}

// rotateKeys rotates the keys of domains, and waits until all mail servers sign with the new ones.
func (u *upgradeLab) rotateKeys(domains []string) {
	u.Helper()
	oldKeys := map[string]string{}
	for _, domain := range domains {
		oldKeys[domain] = u.awaitMail(mailMachine, domain, "")
	}
	u.shell(machine1, "authd rotation start "+strings.Join(domains, " "))
	u.skipUntil(machine1, noRotationRunsScript)
	for _, server := range u.mailServers {
		for domain, oldKey := range oldKeys {
			u.awaitMail(server, domain, oldKey)
		}
	}
}

// awaitMail waits until mail from domain arrives with another key than oldKey, and returns that key's
// name.
func (u *upgradeLab) awaitMail(server, domain, oldKey string) (key string) {
	u.Helper()
	u.eventually(labSettleTimeout, "mail from "+domain+" through "+server, func() (err error) {
		key, err = u.sendIfApproved(server, domain)
		switch {
		case err != nil && !errors.Is(err, errNotApproved):
			u.Fatal(err)
		case err == nil && key == oldKey:
			return fmt.Errorf("%s still signs", key)
		}
		return err
	})
	return key
}

var errNotApproved = errors.New("the domain may not send")

// sendIfApproved sends a message as an application does: it asks a node first, and repeats a
// submission that the mail server defers. It returns the DNS name of the key that signed.
func (u *upgradeLab) sendIfApproved(server, domain string) (key string, err error) {
	sender, err := u.app.GetSender(u.Context(), "acme", domain)
	if err != nil {
		return "", err
	}
	if sender.Action != api.ActionSend {
		return "", fmt.Errorf("%w: %+v", errNotApproved, sender.Problem)
	}
	mailFrom := "bounces@" + *cmp.Or(sender.ReturnPathDomain, new("mail.acme.example"))
	want := domain
	if domain == parentName {
		want = delegatedCustomer
	}
	for deadline := time.Now().Add(labSettleTimeout); ; time.Sleep(200 * time.Millisecond) {
		r, err := u.sendMailThrough(server, domain, mailFrom)
		if isTemporarySMTPError(err) && time.Now().Before(deadline) {
			continue
		}
		selector, signer, _ := strings.Cut(strings.Join(r.signingKeyNames, " "), ".")
		if err != nil || signer != want {
			return "", fmt.Errorf("approved mail from %s through %s: signatures %s, error %v; want one by %s",
				domain, server, r.signingKeyNames, err, want)
		}
		return selector + "._domainkey." + signer, nil
	}
}

// checkConfirmedWrites checks that each node has all the tenants whose creation was confirmed.
func (u *upgradeLab) checkConfirmedWrites() {
	u.Helper()
	u.trafficMu.Lock()
	confirmed := slices.Clone(u.tenants)
	u.trafficMu.Unlock()
	for _, n := range u.nodes {
		u.eventually(labSettleTimeout, "all confirmed writes on "+n.id, func() error {
			exists := map[string]bool{}
			for tenant, err := range n.app.ListTenants(u.Context()) {
				if err != nil {
					return err
				}
				exists[tenant.ID] = true
			}
			for _, id := range confirmed {
				if !exists[id] {
					return fmt.Errorf("the tenant %s is lost", id)
				}
			}
			return nil
		})
	}
}

// compareChecksums runs the hourly consistency check, in which nodes of both releases take part.
// Only a new node can start it early, so a stage without one leaves that to the next.
func (u *upgradeLab) compareChecksums() {
	u.Helper()
	i := slices.IndexFunc(u.nodes, func(n *upgradeNode) bool { return n.isNew })
	if i < 0 {
		return
	}
	u.eventually(labSettleTimeout, "the checksums of all nodes", func() error {
		verdict := u.control(u.nodes[i], "compare")
		if verdict == `"consistent"` {
			return nil
		}
		err := fmt.Errorf(`consistency check = %s, want "consistent"`, verdict)
		if verdict == `"diverged"` || verdict == `"no_majority"` {
			u.Fatal(err)
		}
		return err
	})
}

// startTraffic sends queries and writes to each node, and mail through each mail server, until the
// caller stops it.
func (u *upgradeLab) startTraffic() (stop func()) {
	keys := u.publishedKeys()
	ctx, cancel := context.WithCancel(u.Context())
	var wg sync.WaitGroup
	repeat := func(kind string, interval time.Duration, f func(i int) error) {
		count := func(n int) {
			u.trafficMu.Lock()
			defer u.trafficMu.Unlock()
			u.numSuccess[kind] += n
		}
		count(0)
		wg.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				if err := f(i); err == nil {
					count(1)
				} else if !errors.Is(err, errNotApproved) && !errors.Is(err, context.Canceled) {
					u.Errorf("%s: %v", kind, err)
				}
				time.Sleep(interval)
			}
		})
	}
	for _, n := range u.nodes {
		for name, want := range keys {
			repeat("queries to "+n.id, 50*time.Millisecond, func(int) error {
				n.restartMu.Lock()
				defer n.restartMu.Unlock()
				if got, err := lookupTXTAt(n.address+":53", name); err != nil || !slices.Equal(got, want) {
					return fmt.Errorf("%s = %q, %v; want %q", name, got, err, want)
				}
				return nil
			})
		}
		// The client repeats a write with the same idempotency key, also across a change of release.
		repeat("writes through "+n.id, 500*time.Millisecond, func(i int) error {
			id := fmt.Sprint(n.id, "-", i)
			if _, err := n.app.AddTenant(ctx, api.AddTenantRequest{ID: id}); err != nil {
				return cmp.Or(ctx.Err(), err)
			}
			u.trafficMu.Lock()
			defer u.trafficMu.Unlock()
			u.tenants = append(u.tenants, id)
			return nil
		})
	}
	for _, server := range u.mailServers {
		repeat("messages through "+server, time.Second, func(i int) error {
			u.trafficMu.Lock()
			domain := u.customers[i%len(u.customers)]
			u.trafficMu.Unlock()
			_, err := u.sendIfApproved(server, domain)
			return err
		})
	}
	return func() {
		cancel()
		wg.Wait()
		u.Logf("traffic: %v", u.numSuccess)
		if !u.Failed() {
			u.checkConfirmedWrites()
		}
	}
}

// publishedKeys returns the records of the keys that sign now, by their names on the nodes. They must
// not change during the test, because a key stays in DNS for weeks after its rotation.
func (u *upgradeLab) publishedKeys() map[string][]string {
	u.Helper()
	keys := map[string][]string{}
	for _, domain := range u.customers {
		name := u.awaitMail(keyFileMachine, domain, "")
		r, err := queryDNS("udp", dnsProviderAddress, name, dns.TypeCNAME)
		if err != nil {
			u.Fatal(err)
		}
		if len(r.Answer) > 0 {
			name = r.Answer[0].(*dns.CNAME).Target
		}
		keys[name], err = lookupTXTAt(machine1+":53", name)
		if err != nil || len(keys[name]) != 1 {
			u.Fatalf("%s = %q, %v; want one key", name, keys[name], err)
		}
	}
	return keys
}
