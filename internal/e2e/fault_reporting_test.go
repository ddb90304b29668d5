package e2e_test

import (
	"errors"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
)

// troubleSpeed is how many times faster than ours the cluster's clock runs. At a much higher speed, what the leader found out about a
// parent zone would be too old before it asks again.
const troubleSpeed = 20

// TestTwentyTroubles brings troubles about one after the other, and measures the time until the list has each. Then "authd status", the
// console and the metric must show what the list has. bench/RESULTS.md has the table that it prints.
func TestTwentyTroubles(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	w := startTroubled(l)
	var table strings.Builder
	for _, c := range slices.Concat(w.troublesOfSigning(), w.troublesOfNodes(), w.troublesOfZones(), w.lossOfNodes()) {
		began := time.Now()
		c.bring()
		w.eventually(labStart, c.what, func() error { _, err := w.listed(c.code); return err })
		fmt.Fprintf(&table, "| %s | `%s` | %.1f s |\n", c.what, c.code, time.Since(began).Seconds())
		w.eventually(labSettle, "all views show "+c.code, func() error { return w.shownAlike(c.code) })
	}
	w.Logf("\n%s", &table)
}

// troubled is a cluster whose platform zone is delegated as it should be, with a secondary.
type troubled struct {
	*world
	parent    *backend
	secondary *follower
	began     time.Time // then, the cluster's clock was like ours
	connector func()    // reports as a vendor's connector does; nil: none runs
	browser   *http.Client
}

type labTrouble struct {
	what, code string
	bring      func()
}

const (
	troubledCustomers = 24 // more than the leader believes to lose their records at once
	troubledParent    = soa + "@ NS a.nic\na.nic A 192.0.2.11\na.nic AAAA 2001:db8::11\n"
	troubledConsole   = "https://127.0.0.1:8311"
)

func startTroubled(l *lab) *troubled {
	binary := l.build("lab")
	now := time.Now()
	l.Setenv("AUTHD_LAB_TIME", fmt.Sprintf("%d,%d,%d", now.Unix(), now.UnixNano(), troubleSpeed))
	w := &troubled{world: &world{cluster: l.startDev(binary)}, parent: newBackend("127.0.0.11:5400"), began: now}
	jar, err := cookiejar.New(nil)
	if err != nil {
		l.Fatal(err)
	}
	w.browser = &http.Client{Jar: jar, Timeout: labSettle, Transport: w.client.Transport}
	w.knot("root", "127.0.0.10:5353", map[string]string{".": soa + rootZone})
	w.relay(&w.g, "root", newBackend("127.0.0.10:5353"), "192.0.2.10", "2001:db8::10")
	delegation := nsRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns", "copy.p-dns"}) + "ns1.p-dns A 192.0.2.31\nns2.p-dns A 192.0.2.32\ncopy.p-dns A 192.0.2.33\n"
	w.knot("test", w.parent.get(), map[string]string{"test.": troubledParent + delegation})
	w.knot("test-lost", "127.0.0.11:5402", map[string]string{"test.": troubledParent + strings.Replace(delegation, "192.0.2.32", "192.0.2.99", 1)})
	w.knot("test-without", "127.0.0.11:5401", map[string]string{"test.": troubledParent})
	w.relay(&w.g, "test.", w.parent, "192.0.2.11", "2001:db8::11")
	w.relay(&w.g, "platform", newBackend(w.dns(1)), "192.0.2.31", "192.0.2.32")
	w.resolve()
	// The API of the third node gets a certificate file of its own.
	w.run("sh", "-ec", `cd "$0"; cp -p node-3/cert.pem node-3/api.pem; sed -i '/^\[api\]/,/^cert_file/ s#node-3/cert.pem#node-3/api.pem#' node-3.toml`, w.dir)
	w.serveWithResolver()
	w.types("server set ns1 192.0.2.31 --force")
	w.types("server set ns2 192.0.2.32 --force")
	w.secondary = (&followed{cluster: w.cluster}).add("copy", "knot", "192.0.2.33")
	w.types("backup save " + filepath.Join(l.dir, "first.snapshot"))
	return w
}

func (w *troubled) troublesOfSigning() []labTrouble {
	inUse := func(by *cluster, name, domain string, item, body map[string]any) {
		var d domainReply
		w.call(1, "GET", "/v1/domains/"+domain+"?keys=true", nil, &d)
		var selectors []string
		for _, k := range d.Keys {
			selectors = append(selectors, k.Selector)
		}
		item["domain"], item["selectors"], body["items"] = domain, selectors[:1], []any{item}
		w.eventually(labSettle, name+" reports", func() error {
			r, err := by.try(1, "POST", "/v1/signers/"+name+"/in-use", body)
			if err == nil && r.status/100 != 2 {
				err = errors.New(string(r.body))
			}
			return err
		})
	}
	return []labTrouble{
		{"Customers come, and no mail server asks for keys", "no_mail_server", func() {
			for i := range troubledCustomers {
				w.call(1, "POST", "/v1/domains", map[string]any{"domain": fmt.Sprintf("c%d.test", i), "tenant": "default", "mode": "cname"}, nil)
			}
		}},
		{"A mail server keeps a key that was revoked", "revoked_keys", func() {
			inUse(w.holder("--scope signer --checks-from"), "mx-1", "c0.test", map[string]any{}, map[string]any{})
			w.types("rotate c0.test --emergency --old revoke --reason stolen")
		}},
		{"Customers send through a vendor that has no connector", "no_connector", func() {
			w.types("pool set ses --vendor ses --region eu-central-1")
			w.types("add vendor.test --mode cname --pool ses")
		}},
		{"The vendor suspends the account", "vendor_account", func() {
			connector := w.holder("--scope signer --checks-from --pools ses")
			w.connector = func() {
				inUse(connector, "ses", "vendor.test", map[string]any{"vendor": map[string]any{"state": "ready"}}, map[string]any{"account": map[string]any{"kind": "ses", "problem": "suspended"}})
			}
		}},
		{"The vendor's connector stops", "connector_silent", func() { w.connector = nil }},
		{"A webhook's receiver is gone", "webhook", func() {
			w.types("webhook add https://hooks.nowhere.test/authd")
			w.types("add late.test --mode cname")
		}},
		{"Somebody pauses a rotation", "rotation_paused", func() {
			var r struct{ ID string }
			w.call(1, "POST", "/v1/rotations", map[string]any{"scope": map[string]any{"all": true}, "canary": []int{10, 100}}, &r)
			w.types("rotation pause " + r.ID)
		}},
		{"A mail server's token has less than two weeks left", "token", w.tokenThatEnds},
		{"The tenant of all customers is suspended", "tenant_suspended", func() { w.types("tenant set default --suspended") }},
	}
}

func (w *troubled) troublesOfNodes() []labTrouble {
	kek := filepath.Join(w.dir, "kek")
	return []labTrouble{
		{"The key-encryption key is replaced after the last backup", "backup_key", func() {
			w.types("tenant set default --no-suspended")
			w.types("kek add " + kek)
			w.eventually(labSettle, "all nodes have version 2", func() error {
				_, err := w.cli(1, "kek", "rotate", "--version", "2")
				return err
			})
		}},
		{"The last backup is 30 hours old (the test changes the node's note)", "backup", func() {
			w.spoil(filepath.Join("node-1", "backup-saved"), fmt.Sprintln(time.Now().Add(-30*time.Hour).Unix(), 1))
		}},
		{"The file of the key-encryption key is damaged", "kek_file", func() { w.spoil("kek", "no key\n") }},
		{"The file of the API's certificate is damaged", "api_certificate", func() { w.spoil(filepath.Join("node-3", "api.pem"), "no certificate\n") }},
	}
}

func (w *troubled) troublesOfZones() []labTrouble {
	return []labTrouble{
		{"The records of all customers are gone", "customer_dns", func() {
			w.call(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)
			var all sync.WaitGroup // each check takes seconds
			for i := range troubledCustomers {
				all.Go(func() {
					if r, err := w.try(1, "POST", fmt.Sprintf("/v1/domains/c%d.test/verify", i), nil); err != nil || r.status != http.StatusOK {
						w.Logf("c%d.test is left to the leader: %v", i, err)
					}
				})
			}
			all.Wait()
		}},
		{"The parent zone lacks an address of a name server", "parents", func() { w.types("server set ns1 192.0.2.31 127.0.0.1 --force") }},
		{"A name server has the address of a lost machine", "server_address", func() {
			w.types("server set ns2 192.0.2.99 --force")
			w.parent.set("127.0.0.11:5402")
		}},
		{"The parent zone no longer delegates the platform zone", "zone_not_found", func() { w.parent.set("127.0.0.11:5401") }},
		{"A secondary stops", "secondary_behind", func() {
			w.secondary.Stop()
			w.types("record set www.p-dns.test A 192.0.2.80")
		}},
	}
}

func (w *troubled) lossOfNodes() []labTrouble {
	return []labTrouble{
		{"A node is killed", "node_silent", func() { w.kill(3) }},
		{"A second node is killed", "leader", func() { w.kill(2) }},
	}
}

// types runs a command at the first node.
func (w *troubled) types(line string) {
	w.Helper()
	if out, err := w.cli(1, strings.Fields(line)...); err != nil {
		w.Errorf("authd %s: %v\n%s", line, err, out)
	}
}

// tokenThatEnds makes a token for a minute more than two weeks. Of shorter ones, the list says nothing.
func (w *troubled) tokenThatEnds() {
	const twoWeeks = 14 * 24 * time.Hour
	w.eventually(labSettle, "a token for more than two weeks", func() error {
		end := w.began.Add(time.Since(w.began)*troubleSpeed + twoWeeks + time.Minute).Truncate(time.Second)
		var made struct{ Access api.Token }
		if w.call(1, "POST", "/v1/tokens", api.NewToken{Scope: "signer", Note: "mx-2", ExpiresAt: &end}, &made); end.Sub(made.Access.CreatedAt) <= twoWeeks {
			return errors.New("the request took too long")
		}
		return nil
	})
}

// holder is the cluster for somebody with a new token.
func (w *troubled) holder(options string) *cluster {
	w.Helper()
	file := filepath.Join(w.TempDir(), "token")
	w.types("token create --wait --save " + file + " " + options)
	token, err := os.ReadFile(file)
	if err != nil {
		w.Fatal(err)
	}
	c := *w.cluster
	c.token = strings.TrimSpace(string(token))
	return &c
}

// spoil writes over a file of the cluster.
func (w *troubled) spoil(name, text string) {
	w.Helper()
	if err := os.WriteFile(filepath.Join(w.dir, name), []byte(text), 0o600); err != nil {
		w.Fatal(err)
	}
}

// listed is the first entry with a code.
func (w *troubled) listed(code string) (api.Issue, error) {
	if w.connector != nil {
		w.connector()
	}
	var list api.IssueList
	w.call(1, "GET", "/v1/wrong", nil, &list)
	var codes []string
	for _, one := range list.Items {
		if codes = append(codes, one.Code); one.Code == code {
			return one, nil
		}
	}
	return api.Issue{}, fmt.Errorf("the list has only %q", codes)
}

// shownAlike compares all views of an entry.
func (w *troubled) shownAlike(code string) error {
	one, err := w.listed(code)
	if err != nil {
		return err
	}
	text := one.Message + " " + one.Remedy
	if status, err := w.cli(1, "status"); err == nil || !strings.Contains(status, text) {
		return fmt.Errorf("authd status (%v) lacks %q:\n%s", err, text, status)
	}
	page, err := w.console()
	if err != nil {
		return err
	}
	for _, part := range regexp.MustCompile(`\S+T\S+Z`).Split(text, -1) { // the console writes times for its reader
		if !strings.Contains(page, part) {
			return fmt.Errorf("the console lacks %q:\n%s", part, page)
		}
	}
	line := fmt.Sprintf("\nauthd_wrong{code=%q,do=%q,of=%q,urgency=%q} ", one.Code, one.Remedy, one.Subject, one.Urgency)
	if code == "leader" { // a node that is cut off would say it too, so the alert counts the leaders
		line = "\nauthd_raft_leader 0\n"
	}
	for i := 1; i <= labNodes; i++ {
		if r, err := w.try(i, "GET", "/metrics", nil); err == nil && strings.Contains(string(r.body), line) {
			return nil
		}
	}
	return errors.New("no node has the metric " + line)
}

// console logs in, and gives the overview.
func (w *troubled) console() (string, error) {
	r, err := w.browser.PostForm(troubledConsole+"/login", url.Values{"token": {w.token}})
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	page, err := io.ReadAll(r.Body)
	return html.UnescapeString(string(page)), err
}
