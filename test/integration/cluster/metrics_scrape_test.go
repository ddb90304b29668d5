package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestScrapeAndHTTP2AfterEveryRestart repeatedly restarts nodes that listen on both their local
// socket and TLS. After each start, the API must serve HTTP/1.1, HTTP/2 and Debian's Prometheus. At
// the end, no alert may be firing.
func TestScrapeAndHTTP2AfterEveryRestart(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	if _, err := testnet.FindProgram("prometheus"); err != nil {
		testnet.SkipOrFail(t, "%v: apt-get install prometheus", err)
	}
	c := testbed.StartCluster(l, testbed.Build(l, "lab"))
	p := startPrometheus(c)
	const starts = 20
	for start := range starts {
		node := 1 + start%testbed.NumNodes
		if start >= testbed.NumNodes { // authd dev did the first start of each node
			c.KillNode(node)
			c.StartNode(node)
		}
		since := time.Now()
		for _, major := range []int{1, 2} {
			if err := checkHTTPVersion(c, node, major); err != nil {
				t.Fatalf("start %d of %d, node %d, HTTP/%d: %v", start+1, starts, node, major, err)
			}
		}
		l.Eventually(testbed.Timeout, fmt.Sprintf("start %d of %d, node %d scraped",
			start+1, starts, node), func() error {
			return p.checkScrapedSince(c.APIURL(node), since)
		})
	}
	c.WaitForLeader(1, 2, 3) // a backup does not count without a leader
	if out, err := c.TryCLI(1, "backup", "save", filepath.Join(l.TempDir(), "backup")); err != nil {
		t.Fatalf("saving a backup, to clear the missing-backup alert: %v\n%s", err, out)
	}
	since := time.Now()
	l.Eventually(testbed.Timeout, "no alert with all nodes up", func() error { return p.checkNoAlertsSince(since) })
	l.Eventually(testbed.Timeout, "data for each panel of the Grafana dashboard", p.checkDashboardHasData)

	c.Request(1, "POST", "/v1/tenants", map[string]string{"id": "committed"}, nil)
	waitForData := func(query string) {
		l.Eventually(testbed.Timeout, query, func() error {
			var found struct{ Result []json.RawMessage }
			if err := p.getData("query?query="+url.QueryEscape(query), &found); err != nil || len(found.Result) > 0 {
				return err
			}
			return errors.New("no data")
		})
	}
	waitForData("authd_raft_commit_duration_seconds_sum > 0 and authd_raft_commit_duration_seconds_count > 0")
	c.KillNode(c.WaitForLeader(1, 2, 3))
	waitForData("count(authd_raft_leader_changes_total > 0) == 2")
}

// checkDashboardHasData returns an error unless every query in deploy/grafana.json yields data.
func (p prometheusAPI) checkDashboardHasData() error {
	text, err := os.ReadFile("../../../deploy/grafana.json")
	if err != nil {
		return err
	}
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil {
		return err
	}
	var errs []error
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			var found struct{ Result []json.RawMessage }
			err := p.getData("query?query="+url.QueryEscape(target.Expr), &found)
			if err != nil || len(found.Result) == 0 {
				errs = append(errs, fmt.Errorf("panel %s: query %s returned no data, want some (error: %v)",
					panel.Title, target.Expr, err))
			}
		}
	}
	if len(dashboard.Panels) < 15 {
		errs = append(errs, fmt.Errorf("dashboard has %d panels, want at least 15", len(dashboard.Panels)))
	}
	return errors.Join(errs...)
}

// checkHTTPVersion requests /health from a node over a new TLS connection with the given major HTTP
// version. It returns an error unless the node replies 200 OK in that version.
func checkHTTPVersion(c *testbed.Cluster, node, major int) error {
	transport := &http.Transport{
		TLSClientConfig:   c.TLSConfig(),
		DisableKeepAlives: true,
		Protocols:         new(http.Protocols),
	}
	transport.Protocols.SetHTTP1(major == 1)
	transport.Protocols.SetHTTP2(major == 2)
	reply, err := (&http.Client{Transport: transport, Timeout: testbed.Timeout}).Get(c.APIURL(node) + "/health")
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	if reply.ProtoMajor != major || reply.StatusCode != http.StatusOK {
		return fmt.Errorf("GET /health = %s %s, want HTTP/%d 200 OK", reply.Proto, reply.Status, major)
	}
	return nil
}

// A prometheusAPI is the base URL of a running Prometheus server's HTTP API.
type prometheusAPI string

// startPrometheus starts Debian's Prometheus with deploy/prometheus.yml and deploy/alerts.yml. It
// changes only the addresses and the intervals.
func startPrometheus(c *testbed.Cluster) prometheusAPI {
	c.Helper()
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			c.Fatal(err)
		}
		return string(text)
	}
	var token struct{ Secret string }
	c.Request(1, "POST", "/v1/tokens", map[string]string{"role": "metrics"}, &token)
	c.WriteFile("prometheus/authd.token", token.Secret)
	c.WriteFile("prometheus/authd-ca.pem", read(c.CAFile()))
	c.WriteFile("prometheus/authd-alerts.yml", read("../../../deploy/alerts.yml"))
	text := read("../../../deploy/prometheus.yml") + "global: {scrape_interval: 2s, evaluation_interval: 1s}\n"
	for i := 1; i <= testbed.NumNodes; i++ {
		text = strings.Replace(text, fmt.Sprintf("192.0.2.1%d:8301", i), strings.TrimPrefix(c.APIURL(i), "https://"), 1)
	}
	config := c.WriteFile("prometheus/prometheus.yml", text)
	const addr = "127.0.0.1:9090"
	c.Start("prometheus", exec.Command(c.ProgramPath("prometheus"), "--config.file="+config,
		"--storage.tsdb.path="+filepath.Join(filepath.Dir(config), "data"), "--web.listen-address="+addr))
	return prometheusAPI("http://" + addr + "/api/v1/")
}

// getData requests path from Prometheus and decodes the data field of the response into v.
func (p prometheusAPI) getData(path string, v any) error {
	reply, err := http.Get(string(p) + path)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	if err != nil {
		return err
	}
	envelope := struct{ Data any }{v}
	return json.Unmarshal(text, &envelope)
}

// checkScrapedSince returns an error unless the last scrape of the target at url succeeded and
// happened after since.
func (p prometheusAPI) checkScrapedSince(url string, since time.Time) error {
	var reply struct {
		ActiveTargets []struct {
			ScrapeURL, Health, LastError string
			LastScrape                   time.Time
		}
	}
	if err := p.getData("targets", &reply); err != nil {
		return err
	}
	for _, target := range reply.ActiveTargets {
		if strings.HasPrefix(target.ScrapeURL, url) {
			if target.Health != "up" || !target.LastScrape.After(since) {
				return fmt.Errorf("target is %s, last scraped at %s (last error: %s); want a new successful scrape",
					target.Health, target.LastScrape, target.LastError)
			}
			return nil
		}
	}
	return fmt.Errorf("%s is not a scrape target", url)
}

// checkNoAlertsSince returns an error unless every alerting rule was evaluated after since and none
// is firing.
func (p prometheusAPI) checkNoAlertsSince(since time.Time) error {
	var reply struct {
		Groups []struct {
			Rules []struct {
				Name, State, Health, LastError string
				LastEvaluation                 time.Time
			}
		}
	}
	if err := p.getData("rules?type=alert", &reply); err != nil {
		return err
	}
	var errs []error
	rules := 0
	for _, group := range reply.Groups {
		for _, rule := range group.Rules {
			rules++
			// Two alerts are tolerated. The lab's zones have no parent.
			// The disk is shared with the rest of the machine, so its first minute of usage does
			// not predict a day.
			tolerated := rule.Name == "AuthdWarningIssue" && rule.State == "pending" ||
				rule.Name == "AuthdDiskFillingUp"
			idle := rule.State == "inactive" || tolerated
			if !idle || rule.Health != "ok" || !rule.LastEvaluation.After(since) {
				errs = append(errs, fmt.Errorf("alert %s is %s (health %s, last error: %s), want inactive and freshly evaluated", rule.Name, rule.State, rule.Health, rule.LastError))
			}
		}
	}
	if rules < 13 {
		errs = append(errs, fmt.Errorf("loaded %d rules, want at least 13", rules))
	}
	return errors.Join(errs...)
}
