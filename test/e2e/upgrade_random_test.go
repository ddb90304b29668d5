package e2e

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/testenv"
	"authd/state"
	"authd/test/integration/testbed"
	"authd/test/nextrelease"
	"authd/test/testnet"
)

// TestRandomCommandsBesidePreviousRelease sends random requests to nodes of both releases, with
// either as the leader. It goes on while the upgraded cluster raises any new storage version. The nodes
// must always agree, so it finds changed rules that lack a version check.
func TestRandomCommandsBesidePreviousRelease(t *testing.T) {
	markLongParallel(t)
	testnet.RequirePrograms(t, "dig")
	u := &rollingUpgrade{upgradeCluster: startUpgradeCluster(t, nextrelease.BuildPrevious, nextrelease.BuildCurrent)}
	c := newRandomClient(u.upgradeCluster)
	play := func(leader int) {
		u.makeLeader(leader)
		for range testenv.Size(4, 40) {
			c.playRound()
			u.checkConsistency(leader)
		}
	}

	u.restartWithBinary(u.newBinary, 1)
	play(2) // old
	play(1) // new
	u.compareNodes()
	u.restartWithBinary(u.newBinary, 2, 3)

	// The leader raises the version a second later, between two requests.
	u.storageVersionRequest(`{"storage_version_pinned":false}`)
	u.waitFor("the newest storage version", func() error {
		c.playRound()
		return u.checkStorageVersion(state.MaxStorageVersion)
	})
	play(2)
	u.restartNode(3) // it must load what the new rules have stored
	play(3)
	u.compareNodes()
	u.checkNeverFenced()
	for _, r := range randomRequests {
		if c.numAccepted[r] == 0 {
			t.Errorf("the cluster has rejected every %+v, want some accepted", r)
		}
	}
	u.logStep("%d requests", c.numSent)
}

// TestSkipFromPreviousRelease goes from the previous release straight to the simulated next one, by
// stopping all nodes as the guide says.
func TestSkipFromPreviousRelease(t *testing.T) {
	markLongParallel(t)
	u := startUpgradeCluster(t, nextrelease.BuildPrevious, nextrelease.BuildNext)
	newRandomClient(u).playRound()
	u.checkConsistency(1)
	listRecords := func(node int) (text string) {
		for _, d := range u.listDomainsByName(node) {
			// The leader may change the others by itself.
			if d.State == api.DomainVerified && d.Tenant != "initech" {
				text += d.ID + "\n" + testbed.CustomerRecords(d)
			}
		}
		return text
	}
	want := listRecords(1)

	for i := 1; i <= testbed.NumNodes; i++ {
		u.stopNode(i)
	}
	u.replaceBinary(u.newBinary)
	for i := 1; i <= testbed.NumNodes; i++ {
		u.startUnsupervisedNode(filepath.Join(u.DataDir, nodeName(i)+".toml"), u.nodePath(i, "log"))
	}
	u.waitFor("all nodes back", func() error { return errors.Join(u.checkReady(1), u.checkReady(2), u.checkReady(3)) })
	u.storageVersionRequest(`{"storage_version_pinned":false}`)
	u.waitFor("the next storage version", func() error { return u.checkStorageVersion(nextrelease.StorageVersion) })
	u.checkConsistencyUnderEachLeader()
	for i := 1; i <= testbed.NumNodes; i++ {
		if got := listRecords(i); got != want || got == "" {
			t.Errorf("customers' records at %s:\n%swant:\n%s", nodeName(i), got, want)
		}
	}
	u.checkNeverFenced()
}

// checkStorageVersion returns an error unless the cluster has the given storage version.
func (u *upgradeCluster) checkStorageVersion(want int) error {
	if text := u.storageVersionRequest(""); !strings.Contains(text, fmt.Sprintf(`"storage_version":%d`, want)) {
		return fmt.Errorf("storage version = %s, want %d", text, want)
	}
	return nil
}

// listDomainsByName returns all domains, in an order that depends little on their random IDs.
func (u *upgradeCluster) listDomainsByName(node int) []api.Domain {
	u.Helper()
	domains := u.ListDomains(node)
	slices.SortFunc(domains, func(a, b api.Domain) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.ID, b.ID))
	})
	return domains
}

// A randomRequest is a kind of request. In its path and body, <a|b> stands for one of the choices,
// and NEW for an unused word. ID and NAME are those of a random domain.
type randomRequest struct {
	method, path, body string
	state              api.DomainState // of that domain, or "" for any
}

// These methods are a customer's changes to its own DNS. The nodes check that only for initech.
const (
	publishRecords   = "publish"
	publishKeyRecord = "publish-one"
	deleteRecords    = "unpublish"
	replacePolicy    = "policy" // deletes the DMARC record, or puts it back
)

// purgeAsApp is the method of an application's purge. No domain is old enough for one, so it counts
// as accepted if the cluster refuses it.
const purgeAsApp = "app-purge"

// liftAsApp is the method of an application's attempt to lift a suspension that an admin has just
// begun. It counts as accepted if the cluster refuses it.
const liftAsApp = "app-lift"

// randomRequests has a request for each kind of change. Add one that reaches each new rule.
var randomRequests = []randomRequest{
	{"POST", "/v1/tenants", `{"id":"NEW","pool":"<default|other>"}`, ""},
	{"PATCH", "/v1/tenants/<acme|initech>", `{"name":"NEW"}`, ""},
	{"PATCH", "/v1/tenants/rival", `{"suspended":<true|false>}`, ""},
	{liftAsApp, "", "", ""},
	{"PATCH", "/v1/pools/other", `{"spf":["ip4:192.0.2.<1|2>"],"tracking":["192.0.2.<80|81>"],"rotation_days":<30|90>}`, ""},
	{"PATCH", "/v1/settings", `{"dmarc_report_host":"<reports|rua>.p-dns.test"}`, ""},
	{"PATCH", "/v1/records/p-dns.test", `{"items":[{"name":"NEW.p-dns.test","type":"TXT","values":["x"]}]}`, ""},
	{"POST", "/v1/tokens", `{"role":"<app|staff|signer>"}`, ""},
	{"POST", "/v1/domains", `{"tenant":"acme","from":"NEW.example","mode":"<cname|delegated>","pool":"other"}`, ""},
	{"POST", "/v1/domains", `{"tenant":"initech","from":"NEW.example","mode":"<cname|delegated>","pool":"other"}`, ""},
	{"POST", "/v1/domains", `{"tenant":"<rival|initech>","from":"NAME","mode":"cname","pool":"other"}`, ""},
	{"POST", "/v1/import", `{"items":[{"tenant":"initech","domain":"NEW.example","mode":"cname","pool":"other"` +
		`<|,"tracking_domain":"go.NEW.example">}]}`, ""},
	{publishRecords, "", "", api.DomainPending},
	{publishRecords, "", "", api.DomainVerified},
	{publishKeyRecord, "", "", api.DomainPending},
	{deleteRecords, "", "", api.DomainVerified},
	{replacePolicy, "", "", api.DomainVerified},
	{"POST", "/v1/domains/ID/verify", "", ""},
	{"PATCH", "/v1/domains/ID/hosts", `{"<tracking|return_path>_domain":"NEW.NAME"}`, api.DomainPending},
	{"PATCH", "/v1/domains/ID", `{"dmarc_policy":"v=DMARC1; p=<none|reject>"}`, api.DomainVerified},
	{"PATCH", "/v1/domains/ID", `{"pool":"<default|other>"}`, api.DomainVerified},
	{"PUT", "/v1/domains/ID/from-domains", `{"from_domains":["NAME"<|,"news.NAME"|,"news.NAME","*.NAME">]}`, api.DomainVerified},
	{"POST", "/v1/domains/ID/setup-links", "{}", ""},
	{"POST", "/v1/domains/ID/rotate", "", api.DomainVerified},
	{"POST", "/v1/rotations", `{"domains":["ID"]}`, api.DomainVerified},
	{"POST", "/v1/rotations/emergency",
		`{"domains":["ID"],"all_keys":<true|false>,"stop_signing":<true|false>,"reason":"stolen"}`, api.DomainVerified},
	{"DELETE", "/v1/domains/ID", "", api.DomainVerified},
	{"DELETE", "/v1/domains/ID", "", ""},
	{"POST", "/v1/domains/ID/restore", "", api.DomainDeleting},
	{"POST", "/v1/domains/ID/purge?reason=mistake", "", ""},
	{purgeAsApp, "", "", ""},
}

// A randomClient sends randomRequests to random nodes.
type randomClient struct {
	*upgradeCluster
	rand        *rand.Rand
	appToken    string
	numSent     int
	numAccepted map[randomRequest]int
}

// newRandomClient adds the objects that randomRequests name. Their pool has Ed25519 keys, which are
// quick to generate.
func newRandomClient(u *upgradeCluster) *randomClient {
	u.Helper()
	u.runCLI(u.oldBinary, 1, strings.Fields("pool add other --spf 192.0.2.1 --algorithms ed25519 "+
		"--mx mx1.p-dns.test --tracking 192.0.2.80 --open")...)
	u.runCLI(u.oldBinary, 1, "tenant", "add", "rival")
	u.runCLI(u.oldBinary, 1, "tenant", "add", "spammer")
	var token api.CreatedToken
	text, err := u.adminRequest(1, "POST", "/v1/tokens", `{"role":"app"}`)
	if err = cmp.Or(err, json.Unmarshal([]byte(text), &token)); err != nil {
		u.Fatal(err)
	}
	return &randomClient{
		upgradeCluster: u,
		appToken:       string(token.Secret),
		rand:           rand.New(rand.NewPCG(testenv.Get(u.T, 1), 0)),
		numAccepted:    map[randomRequest]int{},
	}
}

// playRound sends each kind of request once, in random order.
func (c *randomClient) playRound() {
	c.Helper()
	for _, i := range c.rand.Perm(len(randomRequests)) {
		c.numSent++
		if r := randomRequests[i]; c.send(r, 1+c.rand.IntN(testbed.NumNodes)) {
			c.numAccepted[r]++
		}
	}
}

// send sends a request of the kind r to a node, and reports whether the cluster has accepted it.
func (c *randomClient) send(r randomRequest, node int) bool {
	c.Helper()
	editsDNS := slices.Contains([]string{publishRecords, publishKeyRecord, deleteRecords, replacePolicy}, r.method)
	domains := slices.DeleteFunc(c.listDomainsByName(node), func(d api.Domain) bool {
		hasEditableDNS := d.Tenant == "initech" && len(d.Records) > 0
		return r.state != "" && d.State != r.state || editsDNS && !hasEditableDNS
	})
	if len(domains) == 0 {
		return false
	}
	d := domains[c.rand.IntN(len(domains))]
	switch r.method {
	case publishRecords:
		return c.editCustomerDNS("/all", url.Values{"domain": {d.Records[0].Zone}})
	case publishKeyRecord:
		return c.editCustomerDNS("/add", recordForm(d.Records[0]))
	case deleteRecords:
		return c.editCustomerDNS("/delete", recordForm(d.Records[c.rand.IntN(len(d.Records))]))
	case replacePolicy:
		zone := d.Records[0].Zone
		policy := api.Record{Zone: zone, RelativeName: "_dmarc", Type: "TXT", Value: "v=DMARC1; p=none; rua=mailto:dmarc@" + zone}
		return c.editCustomerDNS([]string{"/delete", "/add"}[c.rand.IntN(2)], recordForm(policy))
	case liftAsApp:
		_, suspendErr := c.adminRequest(node, "PATCH", "/v1/tenants/spammer", `{"suspended":true}`)
		_, err := c.requestWithToken(node, c.appToken, "", "PATCH", "/v1/tenants/spammer", `{"suspended":false}`)
		return suspendErr == nil && err != nil && strings.HasPrefix(err.Error(), "403 ")
	case purgeAsApp:
		_, err := c.requestWithToken(node, c.appToken, "", "POST", "/v1/domains/"+d.ID+"/purge?reason=erasure", "")
		if err == nil {
			c.Errorf("%s let the application purge %s, want a refusal", nodeName(node), d.Name)
		}
		return err != nil
	}
	words := strings.NewReplacer("NEW", fmt.Sprint("random", c.numSent), "ID", d.ID, "NAME", d.Name)
	expand := func(text string) string {
		return words.Replace(choicePattern.ReplaceAllStringFunc(text, func(list string) string {
			choices := strings.Split(strings.Trim(list, "<>"), "|")
			return choices[c.rand.IntN(len(choices))]
		}))
	}
	path, body := expand(r.path), expand(r.body)
	_, err := c.adminRequest(node, r.method, path, body)
	if err != nil && !rejectionPattern.MatchString(err.Error()) {
		c.Errorf("%s %s %s at %s: %v", r.method, path, body, nodeName(node), err)
	}
	return err == nil
}

var (
	choicePattern = regexp.MustCompile(`<[^>]*>`)
	// On a busy machine, a request may also time out with status 503 or 504.
	rejectionPattern = regexp.MustCompile(`^(4\d\d|503|504) `)
)

func recordForm(r api.Record) url.Values {
	return url.Values{"domain": {r.Zone}, "name": {r.RelativeName}, "type": {r.Type}, "value": {r.Value}}
}

// editCustomerDNS submits a form to the demo's DNS provider, which then has the nodes check the
// domain. It reports whether the provider has accepted the change.
func (c *randomClient) editCustomerDNS(path string, form url.Values) bool {
	c.Helper()
	resp, err := http.PostForm("http://"+loopbackAddr(c.apiPort+dnsPanelPortOffset)+path, form)
	if err != nil {
		c.Fatal(err)
	}
	defer resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}
