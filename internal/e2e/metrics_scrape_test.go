package e2e_test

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

	"authd/zone/zonetest"
)

// TestEveryStartAnswersPrometheusAndHTTP2 starts nodes again and again, each with its
// local socket and its API over TLS. Every start must answer the clients that people have:
// HTTP/1.1, HTTP/2, and Debian's Prometheus as it comes. In the end no alert is left.
func TestScrapeAndHTTP2AfterEveryRestart(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	if _, err := zonetest.FindProgram("prometheus"); err != nil {
		zonetest.FailUnlessShort(t, "%v: apt-get install prometheus", err)
		return
	}
	c := l.startDev(l.buildAuthd("lab"))
	p := c.startPrometheus()
	const starts = 20
	for start := range starts {
		node := 1 + start%numLabNodes
		if start >= numLabNodes { // authd dev has started each once
			c.killNode(node)
			c.serveNode(node)
		}
		since := time.Now()
		for _, major := range []int{1, 2} {
			if err := c.checkHTTPVersion(node, major); err != nil {
				t.Fatalf("start %d of %d, node %d, HTTP/%d: %v", start+1, starts, node, major, err)
			}
		}
		l.eventually(labSettleTimeout, fmt.Sprintf("start %d of %d, node %d scraped", start+1, starts, node), func() error {
			return p.checkScrapedSince(c.apiURL(node), since)
		})
	}
	if out, err := c.runCLI(1, "backup", "save", filepath.Join(l.TempDir(), "backup")); err != nil {
		t.Fatalf("saving a backup, whose absence is an alert: %v\n%s", err, out)
	}
	since := time.Now()
	l.eventually(labSettleTimeout, "no alert with all nodes up", func() error { return p.checkNoAlertsSince(since) })
	l.eventually(labSettleTimeout, "data for each panel of the Grafana dashboard", p.checkDashboardHasData)
}

// fillsDashboard wants data for each expression of the dashboard that we ship.
func (p prometheusAPI) checkDashboardHasData() error {
	text, err := os.ReadFile("../../deploy/grafana.json")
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
			if err := p.getData("query?query="+url.QueryEscape(target.Expr), &found); err != nil || len(found.Result) == 0 {
				errs = append(errs, fmt.Errorf("%s: %s finds nothing: %v", panel.Title, target.Expr, err))
			}
		}
	}
	if len(dashboard.Panels) < 15 {
		errs = append(errs, fmt.Errorf("only %d panels", len(dashboard.Panels)))
	}
	return errors.Join(errs...)
}

// speaks asks a node over TLS with a client of one version of HTTP, on a new connection.
func (c *cluster) checkHTTPVersion(node, major int) error {
	transport := &http.Transport{TLSClientConfig: c.clientTLSConfig(), DisableKeepAlives: true, Protocols: new(http.Protocols)}
	transport.Protocols.SetHTTP1(major == 1)
	transport.Protocols.SetHTTP2(major == 2)
	reply, err := (&http.Client{Transport: transport, Timeout: labSettleTimeout}).Get(c.apiURL(node) + "/health")
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	if reply.ProtoMajor != major || reply.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s", reply.Proto, reply.Status)
	}
	return nil
}

// prometheus is a running Prometheus, by the address of its API.
type prometheusAPI string

// prometheus starts Debian's Prometheus. It scrapes every node as it does by default, but
// for the CA and a pace that a test can wait for, and has the alerts that we ship.
func (c *cluster) startPrometheus() prometheusAPI {
	c.Helper()
	alerts, err := filepath.Abs("../../deploy/alerts.yml")
	if err != nil {
		c.Fatal(err)
	}
	var targets []string
	for i := range numLabNodes {
		targets = append(targets, strings.TrimPrefix(c.apiURL(i+1), "https://"))
	}
	config := c.writeFile("prometheus/prometheus.yml", fmt.Sprintf(`
global: {scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}
rule_files: [%q]
scrape_configs:
  - job_name: authd
    scheme: https
    tls_config: {ca_file: %q}
    authorization: {credentials: %q}
    static_configs: [{targets: [%s]}]
`, alerts, c.caFile(), c.token, strings.Join(targets, ", ")))
	const addr = "127.0.0.1:9090"
	c.startProcess("prometheus", exec.Command(c.programPath("prometheus"), "--config.file="+config,
		"--storage.tsdb.path="+filepath.Join(filepath.Dir(config), "data"), "--web.listen-address="+addr))
	return prometheusAPI("http://" + addr + "/api/v1/")
}

// get reads the data of a reply of Prometheus.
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

// scraped wants the last scrape of a node to be newer than since, and good.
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
				return fmt.Errorf("%s at %s: %s", target.Health, target.LastScrape, target.LastError)
			}
			return nil
		}
	}
	return fmt.Errorf("%s is no target", url)
}

// quiet wants every alert to have been looked at since, and none to fire.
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
			// The lab's zones have no parent, and its disk is shared with everything else
			// that the machine does: a day is not told from its first minute.
			idle := rule.State == "inactive" || rule.Name == "AuthdSoon" && rule.State == "pending" || rule.Name == "AuthdDiskFills"
			if !idle || rule.Health != "ok" || !rule.LastEvaluation.After(since) {
				errs = append(errs, fmt.Errorf("%s is %s (%s %s)", rule.Name, rule.State, rule.Health, rule.LastError))
			}
		}
	}
	if rules < 15 {
		errs = append(errs, fmt.Errorf("only %d rules are loaded", rules))
	}
	return errors.Join(errs...)
}
