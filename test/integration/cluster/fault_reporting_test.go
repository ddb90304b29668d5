package cluster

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
	"testing"
	"time"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// faultEnvClockSpeedup is how many times faster than real time the cluster's clock runs. At a much
// higher speed, the leader's observations of a parent zone would expire before its next check.
const faultEnvClockSpeedup = 20

// TestInjectedFaultsAreReportedAsIssues injects faults, one after another, and measures how
// long each takes to appear in the API's list of issues. "authd status", the console and the
// metrics must then show the same issue.
func TestInjectedFaultsAreReportedAsIssues(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	env := startFaultEnv(l)
	var table strings.Builder
	for _, fault := range slices.Concat(env.signingFaults(), env.nodeFaults(), env.zoneFaults(), env.nodeLossFaults()) {
		start := time.Now()
		fault.inject()
		env.Eventually(testbed.Timeout, fault.description, func() error {
			_, err := env.findIssue(fault.want)
			return err
		})
		fmt.Fprintf(&table, "| %s | `%s` | %.1f s |\n", fault.description, fault.want, time.Since(start).Seconds())
		env.Eventually(testbed.Timeout, "all views to show "+fault.want, func() error {
			return env.checkIssueShownEverywhere(fault.want)
		})
	}
	env.Logf("\n%s", &table)
}

// A faultEnv is an initially healthy cluster, with a correctly delegated platform zone and a
// secondary, into which a test injects faults.
type faultEnv struct {
	*testbed.Cluster
	parentZoneBackend *testbed.Relay
	secondary         *testnet.Secondary
	clockStart        time.Time // when the cluster's clock matched real time
	browser           *http.Client
}

type injectedFault struct {
	description, want string
	inject            func()
}

const (
	numFaultEnvCustomers = 24 // enough for the leader to distrust a simultaneous loss of their records
	faultEnvParentZone   = testbed.SOA + "@ NS a.nic\na.nic A 192.0.2.11\na.nic AAAA 2001:db8::11\n"
	faultEnvConsoleURL   = "https://127.0.0.1:8311"
)

func startFaultEnv(l *testnet.Lab) *faultEnv {
	binary := testbed.Build(l, "lab")
	now := time.Now()
	l.Setenv("AUTHD_LAB_TIME", fmt.Sprintf("%d,%d,%d", now.Unix(), now.UnixNano(), faultEnvClockSpeedup))
	env := &faultEnv{
		Cluster:    testbed.StartCluster(l, binary),
		clockStart: now,
	}
	jar, err := cookiejar.New(nil)
	if err != nil {
		l.Fatal(err)
	}
	env.browser = &http.Client{Jar: jar, Timeout: testbed.Timeout, Transport: env.Client.Transport}
	testbed.StartNameServer(l, "root", "127.0.0.10:5353", map[string]string{".": testbed.SOA + testbed.RootZone})
	testbed.StartRelay(l, "127.0.0.10:5353", "192.0.2.10", "2001:db8::10")
	delegation := testbed.NSRecords("p-dns", []string{"ns1.p-dns", "ns2.p-dns", "copy.p-dns"}) +
		"ns1.p-dns A 192.0.2.31\nns2.p-dns A 192.0.2.32\ncopy.p-dns A 192.0.2.33\n"
	testbed.StartNameServer(l, "test", "127.0.0.11:5400", map[string]string{"test.": faultEnvParentZone + delegation})
	testbed.StartNameServer(l, "test-lost", "127.0.0.11:5402",
		map[string]string{"test.": faultEnvParentZone + strings.Replace(delegation, "192.0.2.32", "192.0.2.99", 1)})
	testbed.StartNameServer(l, "test-without", "127.0.0.11:5401", map[string]string{"test.": faultEnvParentZone})
	env.parentZoneBackend = testbed.StartRelay(l, "127.0.0.11:5400", "192.0.2.11", "2001:db8::11")
	testbed.StartRelay(l, env.DNSAddr(1), "192.0.2.31", "192.0.2.32")
	testbed.StartResolver(env.Lab)
	// Give the API of node 3 its own certificate file.
	env.Run("sh", "-ec", `cd "$0"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1 -keyout node-3/api.key -out node-3/api.pem
cat node-3/api.pem >>ca.pem
sed -i '/^\[api\]/a cert_file = "node-3/api.pem"\nkey_file = "node-3/api.key"' node-3.toml`, env.DataDir)
	env.Client.Transport = &http.Transport{TLSClientConfig: env.TLSConfig(), ForceAttemptHTTP2: true}
	env.RestartWithResolver()
	env.runCommandLine("nameserver set ns1 192.0.2.31 --force")
	env.runCommandLine("nameserver set ns2 192.0.2.32 --force")
	env.CLI("nameserver", "add", "copy", "192.0.2.33")
	env.secondary = l.StartSecondary("knot", "192.0.2.33", env.CLI("nameserver", "show", "copy", "--software", "knot"))
	env.runCommandLine("backup save " + filepath.Join(l.Dir, "first.snapshot"))
	return env
}

func (env *faultEnv) signingFaults() []injectedFault {
	return []injectedFault{
		{"Customers come, and no mail server asks for keys", "install_incomplete No mail server", func() {
			env.Request(1, "POST", "/v1/tenants", map[string]any{"id": "default"}, nil)
			for i := range numFaultEnvCustomers {
				env.Request(1, "POST", "/v1/domains",
					map[string]any{"from": fmt.Sprintf("c%d.test", i), "tenant": "default", "mode": "cname"}, nil)
			}
			for i := range numFaultEnvCustomers {
				env.WaitForActiveKey(fmt.Sprintf("c%d.test", i))
			}
		}},
		{"A key is stolen", "compromised_keys", func() {
			env.runCommandLine("rotation start-emergency c0.test --stop-signing --reason stolen")
		}},
		{"A mail server falls silent", "signer_failing silent", func() {
			var created struct{ Secret string }
			env.Request(1, "POST", "/v1/tokens", api.AddTokenRequest{Role: "signer", EnforcesFrom: true}, &created)
			adminToken := env.Token
			env.Token = created.Secret
			env.Request(1, "GET", "/v1/dkim/changes?wait=1", nil, nil)
			env.Token = adminToken
		}},
		{"A webhook's receiver is gone", "webhook_failing", func() {
			env.runCommandLine("webhook add https://hooks.nowhere.test/authd")
			env.runCommandLine("domain add late.test --mode cname")
		}},
		{"A mail server's token has less than two weeks left", "credential_expiring", env.createExpiringToken},
		{"The tenant of all customers is suspended", "many_domains_failing", func() {
			env.runCommandLine("tenant set default --suspended")
		}},
	}
}

func (env *faultEnv) nodeFaults() []injectedFault {
	kek := filepath.Join(env.DataDir, "kek")
	return []injectedFault{
		{"The key-encryption key is replaced after the last backup", "backup_overdue", func() {
			env.runCommandLine("tenant set default --no-suspended")
			env.runCommandLine("kek add " + kek)
			env.Eventually(testbed.Timeout, "all nodes have version 2", func() error {
				_, err := env.TryCLI(1, "kek", "rotate", "--target-version", "2")
				return err
			})
		}},
		{"The last backup is 30 hours old (the test changes the node's note)", "backup_overdue saved on", func() {
			env.overwriteFile(filepath.Join("node-1", "backup-saved"),
				fmt.Sprintln(time.Now().Add(-30*time.Hour).Unix(), 1))
		}},
		{"The file of the key-encryption key is damaged", "kek_unavailable", func() {
			env.overwriteFile("kek", "no key\n")
		}},
		{"The file of the API's certificate is damaged", "credential_expiring TLS", func() {
			env.overwriteFile(filepath.Join("node-3", "api.pem"), "no certificate\n")
		}},
	}
}

func (env *faultEnv) zoneFaults() []injectedFault {
	return []injectedFault{
		{"The records of all customers are gone", "dns_checks_failing many customers", func() {
			env.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
			for i := range numFaultEnvCustomers { // opening the setup page saves the wait for the hourly check
				var link struct{ Secret string }
				env.Request(1, "POST", fmt.Sprintf("/v1/domains/c%d.test/setup-links", i), map[string]any{}, &link)
				customer := *env.Cluster
				customer.Token = link.Secret
				customer.Request(1, "GET", "/v1/setup", nil, nil)
			}
		}},
		{"The parent zone lacks an address of a name server", "delegation_wrong", func() {
			env.runCommandLine("nameserver set ns1 192.0.2.31 127.0.0.1 --force")
		}},
		{"A name server has the address of a lost machine", "delegation_wrong points to", func() {
			env.runCommandLine("nameserver set ns2 192.0.2.99 --force")
			env.parentZoneBackend.Forward("127.0.0.11:5402")
		}},
		{"The parent zone no longer delegates the platform zone", "delegation_wrong cannot resolve", func() {
			env.parentZoneBackend.Forward("127.0.0.11:5401")
		}},
		{"A secondary stops", "secondary_behind", func() {
			env.secondary.Stop()
			env.runCommandLine("record set www.p-dns.test A 192.0.2.80")
		}},
	}
}

func (env *faultEnv) nodeLossFaults() []injectedFault {
	return []injectedFault{
		{"A node is killed", "node_down", func() { env.KillNode(3) }},
		{"A second node is killed", "no_leader", func() { env.KillNode(2) }},
	}
}

// runCommandLine runs authd against node 1 with the space-separated arguments in line.
func (env *faultEnv) runCommandLine(line string) {
	env.Helper()
	if out, err := env.TryCLI(1, strings.Fields(line)...); err != nil {
		env.Errorf("authd %s: %v\n%s", line, err, out)
	}
}

// createExpiringToken creates a token that expires in two weeks and one minute, by the cluster's
// clock. No issue is raised for tokens with a lifetime of two weeks or less.
func (env *faultEnv) createExpiringToken() {
	const twoWeeks = 14 * 24 * time.Hour
	env.Eventually(testbed.Timeout, "a token for more than two weeks", func() error {
		expiresAt := env.clockStart.Add(time.Since(env.clockStart)*faultEnvClockSpeedup +
			twoWeeks + time.Minute).Truncate(time.Second)
		var created struct{ Details api.Token }
		env.Request(1, "POST", "/v1/tokens",
			api.AddTokenRequest{Role: "signer", Note: "mx-2", ExpiresAt: &expiresAt}, &created)
		if expiresAt.Sub(created.Details.CreatedAt) <= twoWeeks {
			return errors.New("request took so long that the token's lifetime is under two weeks")
		}
		return nil
	})
}

// overwriteFile replaces the content of a file in the cluster's directory.
func (env *faultEnv) overwriteFile(name, text string) {
	env.Helper()
	if err := os.WriteFile(filepath.Join(env.DataDir, name), []byte(text), 0o600); err != nil {
		env.Fatal(err)
	}
}

// findIssue returns the first issue on node 1 that matches want: a kind, optionally followed by a
// part of the message.
func (env *faultEnv) findIssue(want string) (api.Issue, error) {
	var status api.Status
	env.Request(1, "GET", "/v1/status", nil, &status)
	kind, text, _ := strings.Cut(want, " ")
	for _, issue := range status.Issues {
		if string(issue.Kind) == kind && strings.Contains(issue.Message, text) {
			return issue, nil
		}
	}
	return api.Issue{}, fmt.Errorf("issues = %v, want %s", status.Issues, want)
}

// checkIssueShownEverywhere returns an error unless "authd status", the console and the metrics all
// show the issue that matches want.
func (env *faultEnv) checkIssueShownEverywhere(want string) error {
	issue, err := env.findIssue(want)
	if err != nil {
		return err
	}
	text := issue.Message + " " + issue.Remedy
	if status, err := env.TryCLI(1, "status"); !strings.Contains(strings.ReplaceAll(status, "\n    ", " "), text) {
		return fmt.Errorf("authd status (error: %v) does not contain %q:\n%s", err, text, status)
	}
	if issue.Severity == api.IssueInfo {
		return nil // the console of a demo omits it
	}
	page, err := env.fetchConsoleOverview()
	if err != nil {
		return err
	}
	for _, part := range regexp.MustCompile(`\S+T\S+Z`).Split(text, -1) {
		// Skip timestamps, which the console formats differently.
		if !strings.Contains(page, part) {
			return fmt.Errorf("console does not contain %q:\n%s", part, page)
		}
	}
	const format = "\nauthd_issue{kind=%q,remedy=%q,severity=%q,subject=%q} "
	line := fmt.Sprintf(format, issue.Kind, issue.Remedy, issue.Severity, issue.Subject)
	for i := 1; i <= testbed.NumNodes; i++ {
		if r, err := env.TryRequest(i, "GET", "/metrics", nil); err == nil && strings.Contains(string(r.Body), line) {
			return nil
		}
	}
	return errors.New("no node has the metric " + line)
}

// fetchConsoleOverview logs in to the console and returns the overview page, with HTML entities
// decoded.
func (env *faultEnv) fetchConsoleOverview() (string, error) {
	r, err := env.browser.PostForm(faultEnvConsoleURL+"/login", url.Values{"token": {env.Token}})
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	page, err := io.ReadAll(r.Body)
	return html.UnescapeString(string(page)), err
}
