package dev

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"authd/api"
)

func TestExampleDNSRefusesWhatItCannotAnswer(t *testing.T) {
	file := filepath.Join(t.TempDir(), "records")
	e := openForTest(t, file)
	p := panel{exampleDNS: e}
	if err := e.add(demoRecord{"Send.", "NS", "ns1.p-dns.test", demoZone}); err != nil {
		t.Fatal(err)
	}
	before := e.list()
	for name, c := range map[string]struct {
		r    demoRecord
		want string
	}{
		"twice":         {demoRecord{"send", "NS", "ns1.p-dns.test", demoZone}, "there already"},
		"beside a cut":  {demoRecord{"send", "TXT", "x", demoZone}, "hidden by the delegation"},
		"beside others": {demoRecord{"www", "CNAME", "x.example", demoZone}, "other records beside a CNAME"},
		"no such type":  {demoRecord{"a", "FOO", "x", demoZone}, `"FOO"`},
		"no address":    {demoRecord{"a", "A", "<script>", demoZone}, "not an address"},
		"no value":      {demoRecord{"a", "A", "", demoZone}, "reading A value"},
		"blank in name": {demoRecord{"a b", "A", "192.0.2.1", demoZone}, `"a b`},
		"endless name":  {demoRecord{strings.Repeat("a.", 200), "A", "192.0.2.1", demoZone}, "a.a.a."},
	} {
		t.Run(name, func(t *testing.T) {
			r := httptest.NewRequest("POST", "/add", strings.NewReader(url.Values{"name": {c.r.Name}, "type": {c.r.Type}, "value": {c.r.Value}}.Encode()))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			r.Header.Set("Accept", "text/html")
			w := httptest.NewRecorder()
			p.reply(w, r, "", e.add(recordIn(r)))
			text := w.Body.String()
			if w.Code != http.StatusUnprocessableEntity || !strings.Contains(strings.ReplaceAll(text, "&#34;", `"`), c.want) || strings.Contains(text, "<script>") {
				t.Errorf("%d, without %q:\n%s", w.Code, c.want, text)
			}
			if !slices.Equal(e.list(), before) {
				t.Errorf("the records are now %v", e.list())
			}
		})
	}
	if again := openForTest(t, file); !slices.Equal(again.list(), before) {
		t.Errorf("after a restart: %v", again.list())
	}
}

// authd must be able to see that the customer's records are gone.
func TestExampleDNSAnswersForADomainWithoutTheCustomersRecords(t *testing.T) {
	e := openForTest(t, filepath.Join(t.TempDir(), "records"))
	own := demoRecord{"send", "NS", "ns1.p-dns.test", "own.example"}
	if err := e.add(own); err != nil {
		t.Fatal(err)
	}
	if err := e.delete(own); err != nil {
		t.Fatal(err)
	}
	if left := recordsIn("own.example", e.list()); !slices.Equal(left, demoBefore("own.example")) {
		t.Errorf("left are %v", left)
	}
}

func TestExampleDNSNamesAFileThatIsBroken(t *testing.T) {
	for _, text := range []string{"{", `[{"name":"a","type":"A","value":"x"}]`} {
		file := filepath.Join(t.TempDir(), "records")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := openExampleDNS(file, netip.MustParseAddrPort("127.0.0.1:0")); err == nil || !strings.Contains(err.Error(), file) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

// A visitor adds the domain of the page that they read last. With the records of both accounts, neither domain would be verified.
func TestCustomerAddsTheRecordsOfTheNewerOfTwoAccounts(t *testing.T) {
	const domain = `{"domain":"send.own.example","state":"pending","created_at":"2026-12-0%dT00:00:00Z","records":[{"name":"send.own.example","type":"NS","value":"%s.p-dns.test."}]}`
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"items":[`+domain+","+domain+","+domain+`]}`, 1, "oldest", 3, "newest", 2, "other")
	}))
	defer s.Close()
	c, err := api.NewClient(api.Config{Nodes: []string{s.URL}, Token: "authd_x"})
	if err != nil {
		t.Fatal(err)
	}
	e := openForTest(t, filepath.Join(t.TempDir(), "records"))
	if n, err := e.addAll(t.Context(), c, "own.example"); n != 1 || err != nil {
		t.Errorf("%d records, %v", n, err)
	}
	if at := recordsAt(e, "send"); !slices.Equal(at, []string{"newest.p-dns.test"}) && !slices.Equal(at, []string{"newest.p-dns.test."}) {
		t.Errorf("the customer's DNS has %q", at)
	}
}

// recordsAt are the values at a name.
func recordsAt(e *exampleDNS, name string) (values []string) {
	for _, r := range e.list() {
		if r.Name == name {
			values = append(values, r.Value)
		}
	}
	return values
}

func openForTest(t *testing.T, file string) *exampleDNS {
	t.Helper()
	e, err := openExampleDNS(file, netip.MustParseAddrPort("127.0.0.1:0"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.close() })
	return e
}
