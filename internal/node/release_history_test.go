package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/leader"
	"authd/internal/leader/checks"
	"authd/internal/leader/nameservers"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A history is a new cluster that comes to hold every kind of object, and domains and keys in every
// state. Each release records its data from it, so add what a release begins to store.
type history struct {
	*simulatedNode
	dir          string // has the node's files
	recoveryFile string
	customers    *customerDNS
	pastedZone   []byte            // the keys that customers have pasted, as a zone file
	secrets      map[string]string // of tokens, by note
	questions    []string          // those that need a secret, or concern what no list shows
}

const day = 24 * time.Hour

// playHistory plays a history that ends soon after the given time.
func playHistory(t *testing.T, end time.Time) *history {
	const numDays = 30
	time.Sleep(time.Until(end.Add(-numDays * day)))
	s := &history{
		dir:          t.TempDir(),
		recoveryFile: filepath.Join(t.TempDir(), "recovery.key"),
		customers:    &customerDNS{records: map[string][]api.Record{}},
		secrets:      map[string]string{},
	}
	in := installSimulatedNode(t, s.dir, InitFlags{Address: "127.0.0.1", RecoveryFile: s.recoveryFile})
	must(t, in.Finish())
	// With relative paths, the files work in any directory.
	must(t, os.WriteFile(in.Config, bytes.ReplaceAll(readFile(t, in.Config), []byte(s.dir+"/"), nil), 0o600))
	s.simulatedNode = openSimulatedNode(t, s.dir, keystest.NewSource(), leader.Config{
		Checks: checks.Config{Prober: s.customers},
		NameServers: nameservers.Config{
			SendNotify: func(context.Context, *platform.Secondary, dnsdata.Name) error { return nil },
			QuerySerial: func(_ context.Context, _ netip.Addr, secondary *platform.Secondary, apex dnsdata.Name) (uint32, error) {
				if secondary.Name == "silent" {
					return 0, errors.New("timeout")
				}
				return s.querySerial(apex.String()), nil
			},
		},
		Webhooks: webhook.Config{Deliver: func(_ context.Context, d webhook.Delivery) webhook.Result {
			return webhook.Result{Status: map[string]int{"works": 200, "fails": 500, "gone": 410}[d.Webhook.Note]}
		}},
	})
	time.Sleep(time.Minute)

	s.addPlatform()
	s.addAccounts()
	s.addEarlyDomains()
	s.rotateKEK()
	for _, days := range []time.Duration{1, 4, 12, 12} {
		s.verify("lost.example", "send.lost-zone.example")
		s.pass(days * day)
	}
	s.addLateDomains()
	s.addImports()
	s.pass(end.Sub(s.node.Now()))
	s.makeLastChanges()
	return s
}

// do sends a request, such as "GET /v1/pools", as root. It must succeed.
func (s *history) do(request, format string, args ...any) (reply any) {
	s.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	status, reply := s.request("root", method, path, fmt.Sprintf(format, args...))
	if status >= http.StatusBadRequest {
		s.t.Fatalf("%s = %d %v, want success", request, status, reply)
	}
	return reply
}

// pass lets d go by, and has the leader do what is due before and after.
func (s *history) pass(d time.Duration) {
	s.runLeaderJobs()
	s.skip(d)
	s.runLeaderJobs()
}

// verify has the leader check the records of domains now.
func (s *history) verify(names ...string) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { s.leader.Lead(ctx) })
	time.Sleep(time.Second)
	for _, name := range names {
		s.do("POST /v1/domains/"+name+"/verify", "")
	}
}

func (s *history) addPlatform() {
	s.do("PATCH /v1/zones/p-dns.test", `{"contact": "host.master@p-dns.test"}`)
	s.do("PATCH /v1/zones/old-esp.test", `{"used_for_new_domains": false}`)
	s.do("PATCH /v1/nameservers/ns1?force=true", `{"addresses": ["192.0.2.53", "2001:db8::53"]}`)
	s.do("PATCH /v1/nameservers/ns2?force=true", `{"addresses": ["198.51.100.53", "198.51.100.54"]}`)
	s.do("PATCH /v1/nameservers/backup1?force=true",
		`{"addresses": ["203.0.113.53"], "notify_addresses": ["203.0.113.99"], "serves_delegated_zones": false}`)
	s.do("PATCH /v1/nameservers/backup2?force=true", `{"addresses": ["203.0.113.54"], "serves_delegated_zones": false}`)
	s.do("PATCH /v1/records/p-dns.test", `{"items": [
		{"name": "mx1.p-dns.test", "type": "A", "values": ["192.0.2.25"]},
		{"name": "links.p-dns.test", "type": "AAAA", "ttl": 60, "values": ["2001:db8::80"]},
		{"name": "www.p-dns.test", "type": "CNAME", "values": ["platform.example."]},
		{"name": "_imap._tcp.p-dns.test", "type": "SRV", "values": ["0 1 143 mx1.p-dns.test."]},
		{"name": "p-dns.test", "type": "CAA", "values": ["0 issue \"ca.example\""]}]}`)
	s.do("PATCH /v1/settings", `{"brand_label": "mailer", "name": "Mailer", "color": "#336699",
		"dmarc_report_host": "reports.p-dns.test",
		"help_contact": "help@platform.example", "home_url": "https://platform.example",
		"setup_base_url": "https://setup.p-dns.test"}`)
	// Most domains have Ed25519 keys, which keep the recording small.
	const hosts = `"spf": ["ip4:192.0.2.0/24"], "mx": ["mx1.p-dns.test"], "tracking": ["192.0.2.80"]`
	s.do("PATCH /v1/pools/default", `{%s, "algorithms": ["ed25519"]}`, hosts)
	s.do("PATCH /v1/pools/both", `{%s, "algorithms": ["rsa", "ed25519"], "rotation_days": 28, "spf_all": "-all",
		"caa": ["ca.example"], "dmarc_policy": "v=DMARC1; p=quarantine", "open": true}`, hosts)
	s.do("PATCH /v1/pools/rsa", `{%s, "algorithms": ["rsa"], "open": false}`, hosts)
}

func (s *history) addAccounts() {
	for id := range strings.FieldsSeq("platform acme globex initech hooli squatter paused unpaid importer departed") {
		s.do("POST /v1/tenants", `{"id": %q, "name": "%[1]s & Söhne"}`, id)
	}
	s.do("PATCH /v1/tenants/globex", `{"pool": "both"}`)
	s.do("DELETE /v1/tenants/departed", "")
	s.questions = append(s.questions, `api root POST /v1/tenants . id {"id":"departed"}`)
	for role := range strings.FieldsSeq("admin app staff backup tls_proxy metrics") {
		s.addToken(role, `"role": "`+role+`", "ttl": "1000h"`)
	}
	s.addToken("signer", `"role": "signer", "enforces_from": true`)
	s.addToken("remote", `"role": "signer", "tenant": "acme", "key_location": "nodes", "max_signatures_per_minute": 60`)
	s.addToken("elsewhere", `"role": "app", "allowed_subnets": ["198.51.100.0/24"]`)
	s.addToken("expired", `"role": "staff", "ttl": "1h"`)
	s.do("DELETE /v1/tokens/"+s.addToken("revoked", `"role": "app"`), "")
	s.do("POST /v1/webhooks", `{"url": "https://platform.example/works", "note": "works", "event_types": ["domain.verified"]}`)
	s.do("POST /v1/webhooks", `{"url": "https://platform.example/gone", "note": "gone"}`)
}

func (s *history) addToken(note, fields string) (id string) {
	token := s.do("POST /v1/tokens", `{"note": %q, %s}`, note, fields)
	s.secrets[note] = jsonAt(token, "secret").(string)
	s.questions = append(s.questions, "api "+s.secrets[note]+" GET /v1/tokens/self . id,role")
	return jsonAt(token, "details.id").(string)
}

// claim adds a domain, and returns its path in the API.
func (s *history) claim(tenant, from string, mode api.DomainMode) (path string) {
	s.t.Helper()
	d := s.do("POST /v1/domains", `{"tenant": %q, "from": %q, "mode": %q}`, tenant, from, mode)
	return "/v1/domains/" + jsonAt(d, "id").(string)
}

// publish has the customer publish the records of a domain, except those with the given purposes.
// It replaces the records that the customer had for a domain of that name.
func (s *history) publish(path string, except ...api.RecordPurpose) string {
	s.t.Helper()
	d, err := s.client.GetDomain(s.t.Context(), filepath.Base(path))
	must(s.t, err)
	s.customers.set(d.Name, slices.DeleteFunc(d.Records, func(r api.Record) bool { return slices.Contains(except, r.Purpose) }))
	return path
}

// add adds a domain whose customer publishes its records, and returns its path in the API.
func (s *history) add(tenant, from string, mode api.DomainMode) (path string) {
	s.t.Helper()
	return s.publish(s.claim(tenant, from, mode))
}

// addEarlyDomains adds the domains whose state takes weeks to reach.
func (s *history) addEarlyDomains() {
	s.add("platform", "platform.example", api.ModeDelegated)
	s.add("globex", "globex.example", api.ModeCNAME) // will rotate on schedule
	acme := s.add("acme", "acme.example", api.ModeCNAME)
	shop := s.add("acme", "acme-shop.example", api.ModeDelegated)
	s.add("initech", "lost.example", api.ModeCNAME)
	s.add("initech", "lost-zone.example", api.ModeDelegated)
	s.add("initech", "moved.example", api.ModeDelegated)
	s.add("hooli", "recovered.example", api.ModeCNAME)
	purged := s.add("initech", "purged.example", api.ModeCNAME)
	s.pass(2 * time.Hour)

	s.do("PATCH /v1/pools/default", `{"fallback_address": "via-{tenant}@send.platform.example"}`)
	s.do("PATCH /v1/pools/both", `{"cosigning_domain": "send.platform.example"}`)
	s.do("PATCH /v1/nameservers/backup2", `{"down": true}`)
	s.do("POST "+acme+"/rotate", "") // the old key will be revoked
	s.do("PATCH "+shop, `{"dmarc_policy": "v=DMARC1; p=reject"}`)
	s.do("PUT "+shop+"/from-domains", `{"from_domains": ["acme-shop.example", "news.send.acme-shop.example"]}`)
	s.do("PATCH /v1/records/"+filepath.Base(shop),
		`{"items": [{"name": "www.send.acme-shop.example", "type": "TXT", "values": ["hello"]}]}`)
	s.do("POST /v1/rotations/emergency", `{"domains": ["recovered.example"], "reason": "has finished"}`)
	s.do("POST "+purged+"/purge?reason=mistake", "")
	s.questions = append(s.questions, "tombstone "+filepath.Base(purged))
	s.customers.set("lost.example", nil)
	s.customers.set("send.lost-zone.example", nil)
	s.add("hooli", "moved.example", api.ModeDelegated) // displaces the domain of initech
}

// rotateKEK adds a key-encryption key, and makes the cluster use it.
func (s *history) rotateKEK() {
	secrets, err := readRecoveryFile(s.recoveryFile)
	must(s.t, err)
	secrets.kek = append(secrets.kek, newKEKLine(2)...)
	must(s.t, os.WriteFile(s.recoveryFile, secrets.encode(), 0o600))
	must(s.t, os.WriteFile(filepath.Join(s.dir, defaultKEKFile), secrets.kek, 0o600))
	s.do("POST /v1/cluster/kek", `{"target_version": 2}`)
}

// addLateDomains adds the domains that [history.makeLastChanges] changes, and the claims.
func (s *history) addLateDomains() {
	for name := range strings.FieldsSeq("bücher deleted restored repooled planned switching") {
		s.add("acme", name+".example", api.ModeCNAME)
	}
	s.add("acme", "deleted-zone.example", api.ModeDelegated)
	s.add("paused", "paused.example", api.ModeCNAME)
	s.add("unpaid", "unpaid.example", api.ModeCNAME)
	wildcard := s.add("platform", "accounts.example", api.ModeCNAME)
	s.do("PUT "+wildcard+"/from-domains", `{"from_domains": ["accounts.example", "*.accounts.example"]}`)
	s.questions = append(s.questions, "api root GET /v1/tenants/platform/senders/shop.accounts.example . action")
	s.add("initech", "broken.example", api.ModeCNAME)
	s.publish(s.claim("initech", "no-links.example", api.ModeCNAME), api.PurposeTracking)
	s.add("initech", "lost-policy.example", api.ModeCNAME)
	s.customers.set("policy", []api.Record{{Type: "TXT", Name: "_dmarc.lost-policy.example", Value: "v=DMARC1; p=none"}})
	// A check offers a DMARC record to this customer, who adds it among the last changes.
	s.add("initech", "offered.example", api.ModeCNAME)
	s.claim("initech", "halfway.example", api.ModeCNAME)
	halfway, err := s.client.GetDomain(s.t.Context(), "halfway.example")
	must(s.t, err)
	s.customers.set(halfway.Name, halfway.Records[:1]) // one DKIM record
	s.add("hooli", "leaked.example", api.ModeCNAME)
	s.add("hooli", "stopped.example", api.ModeDelegated)
	s.add("hooli", "unmarked.example", api.ModeCNAME)
	hosts := s.claim("initech", "hosts.example", api.ModeCNAME)
	s.do("PATCH "+hosts+"/hosts", `{"return_path_domain": "rp.hosts.example", "tracking_domain": "go.hosts.example"}`)
	s.publish(hosts)

	s.claim("hooli", "skipped.example", api.ModeCNAME) // has no key to replace
	s.claim("squatter", "acme.example", api.ModeCNAME)
	s.do("DELETE "+s.claim("squatter", "abandoned.example", api.ModeCNAME), "")
	s.claim("squatter", "contested.example", api.ModeDelegated)
	link := jsonAt(s.do("POST "+s.claim("initech", "contested.example", api.ModeDelegated)+"/setup-links", "{}"), "secret")
	if status, reply := s.request(link.(string), "PUT", "/v1/setup/mode", `{"mode": "cname"}`); status != http.StatusOK {
		s.t.Fatalf("changing the mode on the setup page = %d %v, want 200", status, reply)
	}
	s.questions = append(s.questions, fmt.Sprintf("api %s GET /v1/setup domain id,name,mode", link))
}

// addImports imports a domain with its own names, one with a pasted key, and one without keys.
func (s *history) addImports() {
	// The node generates the keys of the lowest numbers.
	own, pasted := keystest.Pair(keystest.NumPairs-1), keystest.Pair(keystest.NumPairs-2)
	reply := s.do("POST /v1/import", `{"items": [
		{"tenant": "importer", "domain": "own-names.example", "mode": "cname", "pool": "rsa", "dkim_selectors": ["s1", "s2"],
			"cname_targets": {"dkim": ["s1.u1.old-esp.test", "s2.u1.old-esp.test"], "bounce": "u1.old-esp.test"},
			"return_path_domain": "em1.own-names.example", "existing_keys": [{"selector": "s1", "private_key": %q}]},
		{"tenant": "importer", "domain": "pasted.example", "mode": "cname", "pool": "rsa",
			"existing_keys": [{"selector": "old", "private_key": %q}]},
		{"tenant": "importer", "domain": "keyless.example", "mode": "cname"}]}`, own.PKCS8(), pasted.PKCS8())
	if jsonAt(reply, "added_count") != 3.0 {
		s.t.Fatalf("import = %v, want 3 domains added", reply)
	}
	s.publish("/v1/domains/own-names.example")
	const name = "old._domainkey.pasted.example"
	text := pasted.Payload()
	s.customers.set("pasted.example", []api.Record{{Type: "TXT", Name: name, Value: text}})
	s.pastedZone = fmt.Appendf(nil, "%s. 300 TXT %q %q\n", name, text[:255], text[255:])
}

// makeLastChanges starts what is still in progress when the history ends.
func (s *history) makeLastChanges() {
	path := func(tenant, name string) string { return strings.TrimSuffix(s.detailsPath(tenant, name), "/details") }
	s.do("PATCH /v1/nameservers/silent?force=true", `{"addresses": ["203.0.113.55"], "serves_delegated_zones": false}`)
	s.do("POST /v1/webhooks", `{"url": "https://platform.example/fails", "note": "fails"}`)
	s.do("PATCH /v1/tenants/paused", `{"suspended": true}`)
	s.do("PATCH /v1/tenants/unpaid", `{"suspended": true, "as_application": true}`)
	s.do("DELETE /v1/domains/deleted.example", "")
	s.do("DELETE /v1/domains/send.deleted-zone.example", "")
	s.do("DELETE /v1/domains/restored.example", "")
	s.do("POST /v1/domains/restored.example/restore", "")
	s.do("PATCH /v1/domains/repooled.example", `{"pool": "both"}`)
	s.do("PATCH "+path("acme", "acme.example"), `{"signing_scope": "acme.example"}`)
	s.claim("acme", "switching.example", api.ModeDelegated)
	s.publish("/v1/domains/broken.example", api.PurposeBounce, api.PurposeTracking)
	s.customers.set("policy", nil)
	s.customers.set("offer", []api.Record{{Type: "TXT", Name: "_dmarc.offered.example", Value: "v=DMARC1; p=none"}})
	s.addDMARCReport(filepath.Base(path("acme", "acme.example")))
	s.propose(accounts.EndSession{Session: accounts.EndedSession{CookieHash: [32]byte{1}, ExpiresAt: s.node.Now().Add(time.Hour).Unix()}})
	for range 2 {
		s.verify("broken.example", "lost-policy.example", "halfway.example", "offered.example")
		s.pass(5 * time.Minute)
	}

	link := jsonAt(s.do("POST /v1/domains/offered.example/setup-links", "{}"), "secret")
	s.questions = append(s.questions, fmt.Sprintf("api %s GET /v1/setup dmarc_record name,type,value,status", link))

	canceled := s.do("POST /v1/rotations", `{"tenant": "initech", "reason": "was canceled"}`)
	s.do("POST /v1/rotations/"+jsonAt(canceled, "id").(string)+"/cancel", "")
	s.do("POST /v1/rotations/emergency", `{"domains": ["leaked.example"], "reason": "in progress"}`)
	s.do("POST /v1/rotations/emergency",
		`{"domains": ["send.stopped.example"], "all_keys": true, "stop_signing": true, "reason": "has stopped signing"}`)
	s.do("POST /v1/rotations", `{"domains": ["skipped.example"], "reason": "has skipped a domain"}`)
	s.runLeaderJobs()
	s.do("POST /v1/rotations", `{"domains": ["planned.example"], "reason": "has not begun"}`)
	stolen := s.addToken("stolen", `"role": "signer", "tenant": "hooli"`)
	s.do("POST /v1/tokens/"+stolen+"/revoke-compromised?reason=stolen", "")
	s.withdrawNode()
}

// withdrawNode records three published nodes, of which the last has failed.
func (s *history) withdrawNode() {
	var c platform.RecordPublishedNodes
	for i, address := range []string{"192.0.2.53", "198.51.100.53", "198.51.100.54"} {
		c.Nodes = append(c.Nodes, platform.PublishedNode{
			ID:        fmt.Sprint("node-", i+1),
			Addresses: []netip.Addr{netip.MustParseAddr(address)},
			Withdrawn: i == 2,
		})
	}
	s.propose(c)
}

// addDMARCReport records a report in which some mail of a domain has failed.
func (s *history) addDMARCReport(domainID string) {
	id, err := state.ParseID(domainID)
	must(s.t, err)
	d, _ := s.node.State().Domain(id)
	reported := state.DMARCReportDomain{
		Domain:  id,
		Failed:  17,
		Sources: []state.DMARCFailureSource{{Address: netip.MustParseAddr("203.0.113.9"), Failed: 17}},
	}
	for slot := range d.Slots() {
		if slot.Stage == keys.Active {
			reported.Keys = []state.DMARCReportKey{{KeyID: state.DMARCKeyID(slot), Passed: 90, Verdict: state.VerdictPassing}}
		}
	}
	now := s.node.Now()
	s.propose(state.RecordDMARCReport{
		ReportHash:          1,
		Begin:               now.Add(-day).Unix(),
		End:                 now.Unix(),
		Domains:             []state.DMARCReportDomain{reported},
		Sender:              "reports@receiver.example",
		LargeReceiverNumber: 1,
	})
}

// A customerDNS is a prober that finds the records that customers have published.
type customerDNS struct {
	servertest.FakeCustomerDNS // answers all other questions

	mu      sync.Mutex
	records map[string][]api.Record // by the name of the domain; guarded by mu
}

func (c *customerDNS) set(domain string, records []api.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.records[domain] = records
}

func (c *customerDNS) Trace(ctx context.Context, r dnsprobe.TraceRequest) (traces []dnsprobe.Trace, _ error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, q := range r.Questions {
		server := servertest.FakeCustomerDNS{CNAMEs: map[string]string{}}
		for _, records := range c.records {
			for _, record := range records {
				switch {
				case record.Name != q.Name.Host():
				case record.Type == "CNAME":
					server.CNAMEs[record.Name] = record.Value
				case record.Type == "NS":
					server.NS = append(server.NS, servertest.MustName(record.Value))
				case record.Type == "TXT":
					server.TXT = func(string) []string { return []string{record.Value} }
				}
			}
		}
		answer, err := server.Trace(ctx, dnsprobe.TraceRequest{Questions: []zone.Question{q}})
		if err != nil {
			return nil, err
		}
		traces = append(traces, answer...)
	}
	return traces, nil
}
