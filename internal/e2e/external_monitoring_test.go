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

// An outsideCheckResult holds the fields of "authd check --external -o json" that the test uses.
type outsideCheckResult struct {
	Result  string `json:"result"`
	Problem struct {
		Code    string `json:"code"`
		Zone    string `json:"responsible_zone"`
		Message string `json:"message"`
	} `json:"problem"`
	Notes []string `json:"notes"`
}

// runOutsideCheck runs "authd check --external" as an external monitor would, without a token or an
// API address. It returns the exit status and the decoded output.
func (env *internetEnv) runOutsideCheck(name string) (status int, result outsideCheckResult) {
	env.Helper()
	cmd := exec.Command(env.binary, "check", "--external", name, "-o", "json", "--root-server", "192.0.2.10,2001:db8::10")
	cmd.Env = []string{}
	out, err := cmd.Output()
	if err := json.Unmarshal(out, &result); err != nil {
		env.Fatalf("authd check --external %s: %v: %s", name, err, out)
	}
	if exit, ok := err.(*exec.ExitError); ok {
		status = exit.ExitCode()
	}
	return status, result
}

// TestOutsideCheckDiagnosesDelegation checks real nodes starting from a real root server: first
// while the delegation is healthy, and then with a lame or unresponsive server at the address of
// ns2.
func TestOutsideCheckDiagnosesDelegation(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	env := startInternetEnv(l.startAuthdDev(l.buildAuthd("")))
	delegated := env.addDomain(delegatedDomain, "delegated")
	cname := env.addDomain(cnameDomain, "cname")
	env.startDefaultCustomerZones(delegated.customerRecords(), cname.customerRecords())
	key := strings.TrimSuffix(env.waitActiveKeyRecordName(delegatedDomain), ".")
	env.waitForReplication(1, 2, 3)
	alias := ""
	for _, r := range cname.Records {
		if strings.Contains(r.Name, "._domainkey.") && alias == "" {
			alias = r.Name
		}
	}
	for _, name := range []string{"p-dns.test", "p-dns.example", delegatedDomain, key, cnameDomain, alias} {
		if status, result := env.runOutsideCheck(name); status != 0 || result.Result != "good" {
			t.Errorf("check of %s: exit status %d, %+v; want 0 and result good", name, status, result)
		}
	}
	env.startProcess("exporter", exec.Command(env.binary, "check", "--external", "--listen", "127.0.0.1:9853", "--root-server", "192.0.2.10"))
	l.eventually(labSettleTimeout, "metrics of a domain", func() error {
		resp, err := http.Get("http://127.0.0.1:9853/probe?target=" + delegatedDomain)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if text, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(text), "\nprobe_success 1\n") {
			return fmt.Errorf("status %s, error %v; want probe_success 1: %s", resp.Status, err, text)
		}
		return nil
	})
	originalBackend := env.platformNSBackends[1].get()
	env.startKnot("other", "127.0.0.41:5353", map[string]string{"other.test.": soaRecord + "@ NS ns.invalid.\n"})
	for _, tc := range []struct{ name, backendAddr, code, zone string }{
		{delegatedDomain, "127.0.0.41:5353", "lame_delegation", delegatedDomain},
		{alias, "127.0.0.41:5353", "lame_delegation", "p-dns.test"},
		{"p-dns.test", "127.0.0.42:5353", "nameserver_unreachable", "p-dns.test"},
	} {
		env.platformNSBackends[1].set(tc.backendAddr)
		if status, result := env.runOutsideCheck(tc.name); status != 1 || result.Problem.Code != tc.code || !strings.HasPrefix(result.Problem.Zone, strings.TrimSuffix(tc.zone, "test")) {
			t.Errorf("check of %s with ns2 replaced: exit status %d, %+v; want 1 and code %s", tc.name, status, result, tc.code)
		}
	}
	env.platformNSBackends[1].set(originalBackend)
	if status, result := env.runOutsideCheck("none.customer.test"); status != 1 || result.Problem.Code != "not_delegated" {
		t.Errorf("check of an undelegated name: exit status %d, %+v; want 1 and code not_delegated", status, result)
	}
}
