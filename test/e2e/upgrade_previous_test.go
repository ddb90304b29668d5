package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/testenv"
	"authd/state"
	"authd/test/integration/testbed"
	"authd/test/nextrelease"
	"authd/test/testnet"
)

// TestUpgradeFromPreviousRelease rolls three nodes from the real previous release to this one, back,
// and forward again, and raises any new storage version. Meanwhile a client writes, keys rotate, and
// an agent of each release signs mail, which must verify with what dig gets from each running node.
func TestUpgradeFromPreviousRelease(t *testing.T) {
	markLongParallel(t)
	testnet.RequirePrograms(t, "dig", "curl")
	u := &rollingUpgrade{upgradeCluster: startUpgradeCluster(t, nextrelease.BuildPrevious, nextrelease.BuildCurrent)}
	previous, current := u.oldBinary, u.newBinary
	u.mail = startMailFlow(u.devCluster, previous, current)
	defer u.mail.stop() // before the cleanup stops the nodes
	stopWriter := u.startWriter()
	defer stopWriter()

	// Go forward as the guide says.
	u.runGuideBlock(1, "backup save")
	for i := 1; i <= testbed.NumNodes; i++ {
		u.switchNode(i, current, func() {
			pid := u.nodePID(i)
			u.runGuideBlock(i, "systemctl restart")
			u.waitForExit(pid)
			u.startNode(i)
			u.runGuideBlock(i, "authd status")
		})
		u.compareNodes()
	}

	// Go back. Node 3 gets a snapshot from the current release.
	u.switchNode(3, previous, func() { u.catchUpFromSnapshot(1, previous) })
	u.useMixedCluster(3, 1)
	for _, i := range []int{2, 1} {
		u.switchNode(i, previous, func() { u.restartWithBinary(previous, i) })
		u.compareNodes()
	}

	// Go forward again. Node 3 gets a snapshot from the previous release.
	u.switchNode(3, current, func() { u.catchUpFromSnapshot(1, current) })
	u.useMixedCluster(1, 3)
	u.checkBackupRestores(1, current)
	u.checkBackupRestores(3, previous)
	u.checkNodeJoins("node-4", current)
	for _, i := range []int{2, 1} {
		u.switchNode(i, current, func() { u.restartWithBinary(current, i) })
		u.compareNodes()
	}
	u.checkNodeJoins("node-5", previous)

	u.switchNode(1, current, func() {
		u.storageVersionRequest(`{"storage_version_pinned":false}`)
		u.waitFor("the newest storage version", func() error { return u.checkStorageVersion(state.MaxStorageVersion) })
	})

	stopWriter()
	u.mail.stop()
	u.compareNodes()
	u.checkConfirmedWrites(u.runCLI(current, 1, "tenant", "list"))
	u.checkNeverFenced()
	u.logStep("%d writes, %d messages, %d deferrals", u.numWrites, u.mail.numVerified, u.mail.numDeferred)
}

// A cluster reaches only the common rules in a few minutes. Package state tests the others with logs
// that the previous release has recorded, which prove nothing if they are recorded again.
func TestRecordingsOfPreviousReleaseAreUnchanged(t *testing.T) {
	testenv.MarkSlow(t)
	previous := testbed.PreviousSource(t)
	recordings, err := filepath.Glob(previous + "/testdata/history/*-[0-9]*.*")
	if len(recordings) == 0 {
		t.Fatalf("%s has no recordings (glob error: %v)", testbed.PreviousRelease, err)
	}
	for _, path := range recordings {
		ours := filepath.Join("../../testdata/history", filepath.Base(path))
		if out, err := exec.Command("cmp", path, ours).CombinedOutput(); err != nil {
			t.Errorf("cmp: %v: %swant the file of %s", err, out, testbed.PreviousRelease)
		}
	}
}

// Operators begin their own translations with a copy of ours, which has every code of its release.
func TestTranslationsOfPreviousReleaseStayValid(t *testing.T) {
	testenv.MarkSlow(t)
	if _, err := i18n.Load(filepath.Join(testbed.PreviousSource(t), "internal/i18n")); err != nil {
		t.Errorf("load the translations of %s: %v", testbed.PreviousRelease, err)
	}
}

// A rollingUpgrade is an [upgradeCluster] whose customers send mail.
type rollingUpgrade struct {
	*upgradeCluster
	mail         *mailFlow
	numCustomers int
}

// newCustomerName returns a word that no tenant or domain uses yet.
func (u *rollingUpgrade) newCustomerName() string {
	u.numCustomers++
	return fmt.Sprint("customer", u.numCustomers)
}

// switchNode calls restart, which must leave node i running binary. Meanwhile, the other nodes must
// answer every query, and a new customer sends mail and rotates its key.
func (u *rollingUpgrade) switchNode(i int, binary string, restart func()) {
	u.Helper()
	domain := u.AddDomain(u.newCustomerName()+".example", "delegated").Name
	u.WaitForStandby(domain)
	u.WaitForReplication(1, 2, 3)
	u.mail.setSender(domain)
	inTransit := u.mail.awaitMessages(u.KeysInStage(1, domain, api.KeyActive)[0].Selector)
	next := u.KeysInStage(1, domain, api.KeyStandby)[0].Selector

	others := slices.Delete([]int{1, 2, 3}, i-1, i)
	u.mail.setNameServers(others...)
	load := u.startQueryLoad(others...)
	u.Request(i, http.MethodPost, "/v1/domains/"+domain+"/rotate", nil, nil)
	restart()
	load.stopAndCount()
	u.mail.setNameServers(1, 2, 3)

	u.mail.awaitMessages(next)
	for _, message := range inTransit {
		if err := verifyWithDig(u.T, message, u.DNSAddr(i)); err != nil {
			u.Errorf("mail from before the rotation: %v", err)
		}
	}
	var status api.Status
	u.Request(i, http.MethodGet, "/v1/status", nil, &status)
	self := status.Nodes[slices.IndexFunc(status.Nodes, func(m api.Member) bool { return m.ID == nodeName(i) })]
	if isPrevious := self.SoftwareVersion == testbed.PreviousRelease; isPrevious != (binary == u.oldBinary) {
		u.Fatalf("%s has version %q, want that of %s", self.ID, self.SoftwareVersion, binary)
	}
}

// everydayCommands change and show most kinds of replicated data. NAME stands for an unused word.
const everydayCommands = `pool add NAME --spf 203.0.113.25 --algorithms rsa,ed25519
	tenant add NAME --pool NAME
	tenant set NAME --name Renamed
	domain add NAME.example --tenant NAME --tracking-domain go.NAME.example
	domain add NAME-news.example --tenant NAME --mode delegated
	domain set NAME.example --from-domains NAME.example,news.NAME.example
	domain set NAME-news.example --pool default --dmarc-policy v=DMARC1;p=reject
	domain add-link NAME.example
	pool set NAME --spf 203.0.113.0/24 --rotation-days 30 --caa ca.example
	record set NAME.p-dns.test A 192.0.2.1 192.0.2.2
	record set NAME.p-dns.test A 192.0.2.2 192.0.2.1
	record delete NAME.p-dns.test A 192.0.2.1
	record add www.send.NAME-news.example TXT hello
	zone set p-dns.test --contact NAME@p-dns.test
	settings set --name NAME
	rotation start --tenant NAME
	rotation start-emergency NAME.example --reason stolen
	tenant set NAME --suspended
	tenant set NAME --no-suspended
	domain delete NAME-news.example
	domain restore NAME-news.example
	domain add NAME-claim.example --tenant initech
	domain delete NAME-claim.example
	domain add NAME-claim.example --tenant initech
	domain purge NAME-claim.example --reason mistake
	tenant add NAME-empty
	tenant delete NAME-empty
	mail check hello@send.acme.example
	domain show NAME.example
	domain list
	tenant show NAME
	pool show NAME
	record list p-dns.test
	rotation list
	nameserver list
	zone list
	token list
	settings show
	audit list --type domain.deleted`

// useMixedCluster lets a node of each release lead, and serve the clients of the other release.
func (u *rollingUpgrade) useMixedCluster(oldNode, newNode int) {
	u.Helper()
	for _, turn := range []struct {
		leader int
		client string
	}{{oldNode, u.newBinary}, {newNode, u.oldBinary}} {
		u.makeLeader(turn.leader)
		for line := range strings.Lines(strings.ReplaceAll(everydayCommands, "NAME", u.newCustomerName())) {
			u.runCLI(turn.client, turn.leader, strings.Fields(line)...)
		}
		u.checkClientsWork(turn.client, turn.leader)
		u.createSetupLink(turn.leader)
		u.compareNodes()
	}
}

// compareNodes checks that the nodes have the same checksums under each leader, and give the same
// DNS answers, including the serials.
func (u *rollingUpgrade) compareNodes() {
	u.Helper()
	u.checkConsistencyUnderEachLeader()
	u.waitFor("equal DNS answers", func() error {
		questions := u.listQuestions()
		want, err := testbed.Dig(u.DNSAddr(1), questions...)
		if !slices.ContainsFunc(want, func(record string) bool { return strings.Contains(record, " SOA ") }) {
			return fmt.Errorf("dig = %q, %v; want an SOA record", want, err)
		}
		for i := 2; i <= testbed.NumNodes; i++ {
			got, digErr := testbed.Dig(u.DNSAddr(i), questions...)
			err = errors.Join(err, digErr, compareRecords(got, want))
		}
		return err
	})
}

// listQuestions returns the name and type of each RRset that node 1 serves, as arguments for dig.
func (u *rollingUpgrade) listQuestions() (questions []string) {
	u.Helper()
	st := u.State()
	for z := range st.PlatformConfig().AllZones() {
		for _, set := range z.ServedRRsets() {
			questions = append(questions, set.Owner.String(), set.Type.String())
		}
	}
	for d := range st.Domains(state.ID{}) {
		for _, set := range st.ServedRRsets(d) {
			questions = append(questions, set.Owner.String(), set.Type.String())
		}
	}
	return questions
}

// compareRecords returns an error that lists the records which are in only one of the lists.
func compareRecords(got, want []string) (err error) {
	for _, record := range slices.Concat(got, want) {
		if !slices.Contains(got, record) || !slices.Contains(want, record) {
			err = errors.Join(err, fmt.Errorf("not every node serves %s", record))
		}
	}
	return err
}

// checkConfirmedWrites checks that the output of "authd tenant list" has each tenant that the writer
// has added. The writer must not be running.
func (u *rollingUpgrade) checkConfirmedWrites(list string) {
	u.Helper()
	if got := len(regexp.MustCompile(`(?m)^t\d+ `).FindAllString(list, -1)); got != u.numWrites || got == 0 {
		u.Errorf("%d of the writer's tenants exist, want all %d", got, u.numWrites)
	}
}

// checkBackupRestores checks that binary restores a backup of node i, with all confirmed writes and
// the keys of recent mail.
func (u *rollingUpgrade) checkBackupRestores(i int, binary string) {
	u.Helper()
	u.writeMu.Lock()
	defer u.writeMu.Unlock()
	u.checkConsistency(i) // node i then has every confirmed write
	var status api.StorageVersion
	if err := json.Unmarshal([]byte(u.storageVersionRequest("")), &status); err != nil {
		u.Fatal(err)
	}
	restored := u.checkRestore(binary, u.saveBackup(i), int(status.StorageVersion)) // which is pinned
	defer restored.stop()
	u.checkConfirmedWrites(restored.mustRunCLI("tenant", "list"))
	for _, message := range u.mail.awaitMessages("") {
		if err := verifyWithDig(u.T, message, loopbackAddr(restored.dnsPort)); err != nil {
			u.Errorf("mail from before the restore: %v", err)
		}
	}
}

// checkNodeJoins has a node that runs binary join through node 1, and removes it again.
func (u *rollingUpgrade) checkNodeJoins(id, binary string) {
	u.Helper()
	j := u.inviteNode(id)
	if err := u.joinNode(j, binary); err != nil {
		u.Fatal(err)
	}
	u.removeNode(j)
}
