package cluster

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"syscall"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestBlackboxProbeAlerts monitors real nodes with Debian's blackbox_exporter and Prometheus. It
// uses deploy/blackbox.yml, the scrape job in the guide, and deploy/alerts.yml without its delays.
func TestBlackboxProbeAlerts(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	programs := testnet.RequirePrograms(t, "prometheus", "prometheus-blackbox-exporter")
	c := testbed.StartCluster(l, testbed.Build(l, ""))
	var backends []*testbed.Relay
	for node := 1; node <= testbed.NumNodes; node++ {
		backends = append(backends, testbed.StartRelay(l, c.DNSAddr(node), fmt.Sprint("192.0.2.1", node)))
	}
	const refusing, referring = "127.0.0.41:5353", "127.0.0.42:5353"
	testbed.StartNameServer(l, "refusing", refusing,
		map[string]string{"other.test.": testbed.SOA + "@ NS ns.invalid.\n"})
	testbed.StartNameServer(l, "referring", referring,
		map[string]string{"test.": testbed.SOA + "@ NS ns.invalid.\np-dns NS ns.invalid.\n"})

	guide, err := os.ReadFile("../../../docs/how-to/production.md")
	if err != nil {
		t.Fatal(err)
	}
	rules, err := os.ReadFile("../../../deploy/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	l.WriteFile("prometheus/alerts.yml", regexp.MustCompile(` +for: .*\n`).ReplaceAllString(string(rules), ""))
	config := l.WriteFile("prometheus/prometheus.yml", `
global: {scrape_interval: 2s, evaluation_interval: 1s}
rule_files: [alerts.yml]
scrape_configs:
`+regexp.MustCompile(`  - job_name: authd-probe\n(    .*\n)+`).FindString(string(guide)))
	l.Start("prometheus", exec.Command(programs[0], "--config.file="+config,
		"--storage.tsdb.path="+config+".data", "--web.listen-address=127.0.0.1:9090"))
	prometheus := prometheusAPI("http://127.0.0.1:9090/api/v1/")
	startExporter := func() *testnet.Process {
		return l.Start("blackbox", exec.Command(programs[1], "--config.file=../../../deploy/blackbox.yml"))
	}

	// Each of the three addresses has two probes, over UDP and TCP.
	type counts struct{ succeeded, failed, warnings, pages int }
	waitFor := func(description string, want counts) {
		t.Helper()
		l.Eventually(testbed.Timeout, description, func() error {
			for query, n := range map[string]int{
				`probe_success == 1`: want.succeeded,
				`probe_success == 0`: want.failed,
				`ALERTS{alertname="AuthdProbeFailing",alertstate="firing"}`: want.warnings,
				`ALERTS{alertname="AuthdDNSDown",alertstate="firing"}`:      want.pages,
			} {
				var found struct{ Result []any }
				err := prometheus.getData("query?query="+url.QueryEscape(query), &found)
				if err != nil || len(found.Result) != n {
					return fmt.Errorf("%s = %v, %v, want %d series", query, found.Result, err, n)
				}
			}
			return nil
		})
	}
	exporter := startExporter()
	waitFor("a healthy cluster", counts{succeeded: 6})

	exporter.SignalAndWait(syscall.SIGTERM)
	waitFor("a stopped exporter", counts{warnings: 6, pages: 1})

	backends[0].Forward(refusing)
	backends[1].Forward(referring)
	startExporter()
	waitFor("two servers without the zone", counts{succeeded: 2, failed: 4, warnings: 4})

	for i, backend := range backends {
		c.KillNode(i + 1)
		backend.Forward(c.DNSAddr(i + 1))
	}
	waitFor("a dead cluster", counts{failed: 6, warnings: 6, pages: 1})
}
