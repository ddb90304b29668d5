package e2e_test

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"syscall"
	"testing"

	"authd/test/testnet"
)

// TestBlackboxProbeAlerts monitors real nodes with Debian's blackbox_exporter and Prometheus. It
// uses deploy/blackbox.yml, the scrape job in the guide, and deploy/alerts.yml without its delays.
func TestBlackboxProbeAlerts(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	programs := testnet.RequirePrograms(t, "prometheus", "prometheus-blackbox-exporter")
	c := l.startAuthdDev(l.buildAuthd(""))
	var queries queryLog
	var backends []*dnsRelayBackend
	for node := 1; node <= numLabNodes; node++ {
		backend := newDNSRelayBackend(c.dnsAddr(node))
		l.startDNSRelay(&queries, "platform", backend, fmt.Sprint("192.0.2.1", node))
		backends = append(backends, backend)
	}
	const refusing, referring = "127.0.0.41:5353", "127.0.0.42:5353"
	l.startKnot("refusing", refusing, map[string]string{"other.test.": soaRecord + "@ NS ns.invalid.\n"})
	l.startKnot("referring", referring,
		map[string]string{"test.": soaRecord + "@ NS ns.invalid.\np-dns NS ns.invalid.\n"})

	guide, err := os.ReadFile("../../docs/how-to/install-cluster.md")
	if err != nil {
		t.Fatal(err)
	}
	rules, err := os.ReadFile("../../deploy/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	l.writeFile("prometheus/alerts.yml", regexp.MustCompile(` +for: .*\n`).ReplaceAllString(string(rules), ""))
	config := l.writeFile("prometheus/prometheus.yml", `
global: {scrape_interval: 2s, evaluation_interval: 1s}
rule_files: [alerts.yml]
scrape_configs:
`+regexp.MustCompile(`  - job_name: authd-probe\n(    .*\n)+`).FindString(string(guide)))
	l.startProcess("prometheus", exec.Command(programs[0], "--config.file="+config,
		"--storage.tsdb.path="+config+".data", "--web.listen-address=127.0.0.1:9090"))
	prometheus := prometheusAPI("http://127.0.0.1:9090/api/v1/")
	startExporter := func() *testnet.Process {
		return l.startProcess("blackbox", exec.Command(programs[1], "--config.file=../../deploy/blackbox.yml"))
	}

	// Each of the three addresses has two probes, over UDP and TCP.
	type counts struct{ succeeded, failed, warnings, pages int }
	waitFor := func(description string, want counts) {
		t.Helper()
		l.eventually(labStartTimeout, description, func() error {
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

	backends[0].set(refusing)
	backends[1].set(referring)
	startExporter()
	waitFor("two servers without the zone", counts{succeeded: 2, failed: 4, warnings: 4})

	for i, backend := range backends {
		c.killNode(i + 1)
		backend.set(c.dnsAddr(i + 1))
	}
	waitFor("a dead cluster", counts{failed: 6, warnings: 6, pages: 1})
}
