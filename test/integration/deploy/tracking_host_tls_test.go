package deploy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// pebblePath is where "make programs" installs Pebble, an ACME server (RFC 8555) for tests.
const pebblePath = "../../../.tools/pebble-v2.10.3"

// pebbleConfig makes Pebble validate challenges on ports 80 and 443. Its format arguments are a
// directory, the certificate lifetime in seconds, and its own address.
const pebbleConfig = `{"pebble": {"listenAddress": "%[3]s:14000", "managementListenAddress": "%[3]s:15000",
  "certificate": "%[1]s/pebble.pem", "privateKey": "%[1]s/pebble.key", "httpPort": 80, "tlsPort": 443,
  "profiles": {"default": {"description": "for tests", "validityPeriod": %[2]d}}}}`

// findTrackingHost returns the name of the tracking host among the records of a domain in CNAME
// mode.
func findTrackingHost(d *api.Domain) string {
	for _, r := range d.Records {
		if strings.HasPrefix(r.Name, "links") {
			return r.Name
		}
	}
	return "no link host"
}

// TestCaddyGetsTrackingHostCertificates runs Debian's Caddy with the configuration from
// docs/how-to/operations.md. The CA resolves the tracking host through the customer's own DNS.
func TestCaddyGetsTrackingHostCertificates(t *testing.T) {
	if _, err := testnet.FindProgram("caddy"); err != nil {
		testnet.SkipOrFail(t, "%v: apt-get install caddy", err)
	}
	if _, err := os.Stat(pebblePath); err != nil {
		testnet.SkipOrFail(t, "%v: make programs", err)
	}
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	w := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "")))
	d := w.AddDomain(testbed.CNAMEDomain, "cname")
	w.ServeCustomerZones(map[string]string{
		"customer.test.":  "",
		"customer2.test.": testbed.CustomerRecords(d),
	})
	testbed.StartResolver(w.Lab)
	w.Run("ip", "-6", "addr", "replace", "2001:db8::80/128", "dev", "lo",
		"nodad") // the pool's IPv6 address for tracking hosts
	roots := startPebble(w.Lab, "127.0.0.1", 90*24*3600)
	startCaddy(w)

	subject, trackingHost := "", findTrackingHost(&d)
	w.Eventually(testbed.Timeout, "a certificate for the first visitor", func() (err error) {
		subject, err = visitTrackingHost(roots, trackingHost)
		return err
	})
	if subject != trackingHost {
		t.Errorf("certificate is for %q, want %q", subject, trackingHost)
	}
	for _, host := range []string{"links.stranger.test", "www." + trackingHost, testbed.CNAMEDomain} {
		if subject, err := visitTrackingHost(roots, host); err == nil {
			t.Errorf("%s got a certificate for %q, want none", host, subject)
		}
	}
	checkOnDemandTLSDuringNodeKill(w, trackingHost)

	w.Request(1, "DELETE", "/v1/domains/"+d.ID+"?reason=lab", nil, nil)
	w.Request(1, "GET", "/v1/tls/certificate-allowed?domain="+trackingHost, nil, nil)
	w.Request(1, "POST", "/v1/domains/"+d.ID+"/purge?reason=lab", nil, nil)
	if r, err := w.TryRequest(1, "GET", "/v1/tls/certificate-allowed?domain="+trackingHost, nil); err != nil ||
		r.Status != http.StatusForbidden {
		t.Errorf("TLS ask for a purged domain's host = %v, %v, want status 403", r, err)
	}
}

// startPebble starts the CA at host, and returns the root certificates with which clients verify
// the certificates that it issues.
func startPebble(l *testnet.Lab, host string, validitySeconds int) *x509.CertPool {
	l.Helper()
	l.Run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt",
		"ec_paramgen_curve:P-256", "-nodes", "-days", "2", "-subj", "/CN=pebble",
		"-addext", "subjectAltName=IP:"+host, "-keyout",
		filepath.Join(l.Dir, "pebble.key"), "-out", filepath.Join(l.Dir, "pebble.pem"))
	c := exec.Command(pebblePath, "-dnsserver", testbed.ResolverAddress, "-config",
		l.WriteFile("pebble.json", fmt.Sprintf(pebbleConfig, l.Dir, validitySeconds, host)))
	c.Env = append(os.Environ(), "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0")
	l.Start("pebble", c)
	serverCert, err := os.ReadFile(filepath.Join(l.Dir, "pebble.pem"))
	if err != nil {
		l.Fatal(err)
	}
	trusted := x509.NewCertPool()
	roots := x509.NewCertPool()
	trusted.AppendCertsFromPEM(serverCert)
	client := &http.Client{
		Timeout:   testbed.Timeout,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}},
	}
	l.Eventually(testbed.Timeout, "the CA's root certificate", func() error {
		r, err := client.Get("https://" + host + ":15000/roots/0")
		if err != nil {
			return err
		}
		defer r.Body.Close()
		if text, err := io.ReadAll(r.Body); err != nil || !roots.AppendCertsFromPEM(text) {
			return fmt.Errorf("response = %s: %q, %w, want a PEM certificate", r.Status, text, err)
		}
		return nil
	})
	return roots
}

// startCaddy starts Caddy with deploy/Caddyfile, adapted to the lab's nodes and CA.
func startCaddy(w *testbed.Internet) {
	w.Helper()
	text, err := os.ReadFile("../../../deploy/Caddyfile")
	if err != nil {
		w.Fatal(err)
	}
	var created struct{ Secret string }
	w.Request(1, "POST", "/v1/tokens?wait=propagated",
		map[string]any{"role": "tls_proxy", "allowed_subnets": []string{"127.0.0.0/8"}}, &created)
	config := string(text)
	for from, to := range map[string]string{
		"https://192.0.2.11:8301":      w.APIURL(1),
		"https://192.0.2.12:8301":      w.APIURL(2),
		"https://192.0.2.13:8301":      w.APIURL(3),
		"/etc/caddy/authd-ca.pem":      w.CAFile(),
		"reverse_proxy 127.0.0.1:8080": `respond "counted"`,
		"	on_demand_tls {": "	admin off\n	acme_ca https://127.0.0.1:14000/dir\n	acme_ca_root " +
			filepath.Join(w.Dir, "pebble.pem") + "\n	on_demand_tls {",
	} {
		if strings.Count(config, from) != 1 {
			w.Fatalf("deploy/Caddyfile contains %q %d times, want exactly once", from, strings.Count(config, from))
		}
		config = strings.Replace(config, from, to, 1)
	}
	c := exec.Command(w.ProgramPath("caddy"), "run",
		"--adapter", "caddyfile", "--config", w.WriteFile("Caddyfile", config))
	c.Env = append(os.Environ(), "AUTHD_TOKEN="+created.Secret,
		"XDG_DATA_HOME="+w.Dir, "XDG_CONFIG_HOME="+w.Dir)
	w.Start("caddy", c)
}

// visitTrackingHost requests host from Caddy over HTTPS, and returns the DNS names in the
// certificate, separated by spaces.
func visitTrackingHost(roots *x509.CertPool, host string) (subject string, err error) {
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, "192.0.2.80:443")
		},
	}
	r, err := (&http.Client{Timeout: testbed.Timeout, Transport: transport}).Get("https://" + host + "/")
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	if text, err := io.ReadAll(r.Body); err != nil || string(text) != "counted" {
		return "", fmt.Errorf("GET %s = %q, %w, want \"counted\"", host, text, err)
	}
	return strings.Join(r.TLS.PeerCertificates[0].DNSNames, " "), nil
}

// checkOnDemandTLSDuringNodeKill sends on-demand TLS permission requests to one node while another
// node is killed. Every response must be correct. It logs the latencies.
func checkOnDemandTLSDuringNodeKill(w *testbed.Internet, trackingHost string) {
	w.Helper()
	const numRequests = 5000
	took := make([]time.Duration, numRequests)
	for i := range took {
		if i == numRequests/5 {
			w.KillNode(3)
		}
		host, want := trackingHost, http.StatusOK
		if i%2 == 1 {
			host = "www." + trackingHost
			want = http.StatusForbidden
		}
		start := time.Now()
		r, err := w.TryRequest(1, "GET", "/v1/tls/certificate-allowed?domain="+host, nil)
		took[i] = time.Since(start)
		if err != nil || r.Status != want {
			w.Fatalf("TLS ask %d for %s = %v, %v, want status %d", i, host, r, err, want)
		}
	}
	slices.Sort(took)
	w.Logf("%d requests to one node while another was killed: median %s, p99 %s, longest %s",
		numRequests, took[numRequests/2], took[numRequests*99/100], took[numRequests-1])
}
