package apiserver_test

import (
	"crypto/tls"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
)

func TestReadyNamesWhatIsNotReady(t *testing.T) {
	for code, x := range map[string]struct {
		dns, requests int
		status        string
	}{
		"":      {http.StatusOK, http.StatusOK, "ok"},
		"disk":  {http.StatusOK, http.StatusOK, "degraded"},
		"kek":   {http.StatusOK, http.StatusServiceUnavailable, "degraded"},
		"fence": {http.StatusServiceUnavailable, http.StatusServiceUnavailable, "not ready"},
	} {
		h := newHouse(t)
		if code != "" {
			h.NodeIssues = []cluster.Issue{{Code: code, Message: "something"}}
		}
		a := h.As("read", "GET", "/ready", "")
		if out := servertest.Decode[api.Health](h, a); a.Code != x.dns || out.Status != x.status || len(out.Issues) != len(h.NodeIssues) {
			t.Errorf("%q: %d %s", code, a.Code, a.Body)
		}
		if a := h.As("read", "GET", "/ready?for=api", ""); a.Code != x.requests {
			t.Errorf("%q, for the API: %d %s", code, a.Code, a.Body)
		}
	}
}

func TestMetricsOfTheMechanisms(t *testing.T) {
	h := newHouse(t)
	h.NodeStats = cluster.Stats{Disk: cluster.DiskSpace{Free: 5}, KeysReady: 3}
	m := h.As("metrics", "GET", "/metrics", "").Body.String()
	for _, line := range []string{"authd_disk_free_bytes 5", "authd_keys_ready 3"} {
		if !strings.Contains(m, "\n"+line+"\n") {
			t.Errorf("no %s in\n%s", line, m)
		}
	}
}

func TestReadyRefusesAPurposeItDoesNotKnow(t *testing.T) {
	h := newHouse(t)
	if a := h.As("read", "GET", "/ready?for=mail", ""); a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "for" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

func TestReadyTellsWhenTheAPIsCertificateEnds(t *testing.T) {
	h := newHouse(t)
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	servertest.WriteCertificate(t, certFile, keyFile, "node-1")
	l := listen.DefaultLimits()
	l.CertReloadInterval = 0
	servertest.StartServer(t, listen.Config{CertFile: certFile, KeyFile: keyFile, Handler: h.Handler, Limits: l})
	own, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	end := own.Leaf.NotAfter
	check := func(code int) (message string) {
		t.Helper()
		a := h.As("read", "GET", "/ready?for=api", "")
		if a.Code != code {
			t.Errorf("%d %s", a.Code, a.Body)
		}
		if a := h.As("read", "GET", "/ready", ""); a.Code != http.StatusOK {
			t.Errorf("DNS: %d", a.Code)
		}
		for _, w := range servertest.Decode[api.Health](h, a).Issues {
			message += w.Code + ": " + w.Message + " " + w.Remedy
		}
		return message
	}
	h.SetTime(end.Add(-apiserver.APICertificateWarning - time.Hour))
	if k := check(http.StatusOK); k != "" {
		t.Error(k)
	}
	h.SetTime(end.Add(-apiserver.APICertificateWarning + time.Hour))
	if k := check(http.StatusOK); !strings.HasPrefix(k, "api_certificate: ") || !strings.Contains(k, "was not replaced") {
		t.Error(k)
	}
	if err := os.WriteFile(keyFile, []byte("half a key"), 0o600); err != nil {
		t.Fatal(err)
	}
	if k := check(http.StatusOK); !strings.Contains(k, "cannot be used") {
		t.Error(k)
	}
	h.SetTime(end)
	if k := check(http.StatusServiceUnavailable); !strings.HasPrefix(k, "api_certificate_ended: ") {
		t.Error(k)
	}
}

// A secondary may lack changes in two zones. Prometheus refuses all metrics of a node if two have the same labels.
func TestMetricsCountWhatIsWrongTwice(t *testing.T) {
	h := newHouse(t)
	h.NodeIssues = []cluster.Issue{{Code: "secondary_behind", Subject: "ns3", Message: "it lacks changes in p-dns.test"}, {Code: "secondary_behind", Subject: "ns3", Message: "it lacks changes in p-dns.example"}}
	got := h.MustDo(http.StatusOK, "GET", "/metrics", "").Body.String()
	if !regexp.MustCompile(`(?m)^authd_wrong\{code="secondary_behind",.*of="ns3",.*\} 2$`).MatchString(got) {
		t.Errorf("it has not two: %s", got)
	}
}
