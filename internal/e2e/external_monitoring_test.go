package e2e_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"
)

// probed is what the lab reads of authd check --outside -o json.
type probed struct {
	Result  string `json:"result"`
	Problem struct {
		Code    string `json:"code"`
		Zone    string `json:"zone"`
		Message string `json:"message"`
	} `json:"problem"`
	Notes []string `json:"notes"`
}

// probe runs authd check --outside as on a machine outside: without a token and an address of the API.
func (w *world) probe(name string) (status int, said probed) {
	w.Helper()
	c := exec.Command(w.binary, "check", "--outside", name, "-o", "json", "--root", "192.0.2.10,2001:db8::10")
	c.Env = []string{}
	out, err := c.Output()
	if err := json.Unmarshal(out, &said); err != nil {
		w.Fatalf("authd check --outside %s: %v: %s", name, err, out)
	}
	if exit, ok := err.(*exec.ExitError); ok {
		status = exit.ExitCode()
	}
	return status, said
}

// TestProbeSeesAClusterFromOutside checks real nodes from a real root, while all is well, and after some servers
// were exchanged.
func TestProbeSeesAClusterFromOutside(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	w := startWorld(l.startDev(l.build("")))
	delegated, aliased := w.add(delegatedDomain, "delegated"), w.add(cnameDomain, "cname")
	w.customers(delegated.customerRecords(), aliased.customerRecords())
	key := strings.TrimSuffix(w.keyName(delegatedDomain), ".")
	w.caughtUp(1, 2, 3)
	alias := ""
	for _, r := range aliased.Records {
		if strings.Contains(r.Name, "._domainkey.") && alias == "" {
			alias = r.Name
		}
	}
	for _, name := range []string{"p-dns.test", "p-dns.example", delegatedDomain, key, cnameDomain, alias} {
		if status, said := w.probe(name); status != 0 || said.Result != "good" {
			t.Errorf("%s: exit status %d, %+v", name, status, said)
		}
	}
	w.start("exporter", exec.Command(w.binary, "check", "--outside", "--listen", "127.0.0.1:9853", "--root", "192.0.2.10"))
	l.eventually(labSettle, "metrics of a domain", func() error {
		reply, err := http.Get("http://127.0.0.1:9853/probe?target=" + delegatedDomain)
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		if text, err := io.ReadAll(reply.Body); err != nil || !strings.Contains(string(text), "\nprobe_success 1\n") {
			return fmt.Errorf("%s, %v: %s", reply.Status, err, text)
		}
		return nil
	})
	front := w.fronts[1].get()
	w.knot("other", "127.0.0.41:5353", map[string]string{"other.test.": soa + "@ NS ns.invalid.\n"})
	for _, c := range []struct{ name, at, code, zone string }{
		{delegatedDomain, "127.0.0.41:5353", "server_lame", delegatedDomain},
		{alias, "127.0.0.41:5353", "server_lame", "p-dns.test"},
		{"p-dns.test", "127.0.0.42:5353", "server_silent", "p-dns.test"},
	} {
		w.fronts[1].set(c.at)
		if status, said := w.probe(c.name); status != 1 || said.Problem.Code != c.code || !strings.HasPrefix(said.Problem.Zone, strings.TrimSuffix(c.zone, "test")) {
			t.Errorf("%s with another server at ns2: exit status %d, %+v, want %s", c.name, status, said, c.code)
		}
	}
	w.fronts[1].set(front)
	if status, said := w.probe("none.customer.test"); status != 1 || said.Problem.Code != "not_delegated" {
		t.Errorf("a name that nobody delegated: exit status %d, %+v", status, said)
	}
}
