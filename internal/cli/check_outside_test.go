package cli

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"authd/internal/dnsdiag"
	"authd/zone"
)

// scrapeProbe requests /probe for target, as Prometheus does, and returns the response.
func scrapeProbe(e *probeExporter, target string) (status int, text string) {
	w := httptest.NewRecorder()
	e.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/probe?target="+url.QueryEscape(target), nil))
	return w.Code, w.Body.String()
}

func TestExporterReportsDiagnosisAsMetrics(t *testing.T) {
	staleGlue := dnsdiag.Diagnosis{Code: "glue_stale", Responsible: dnsdiag.ResponsibleZoneOwner, ResponsibleZone: "p-dns.test", Message: "Old.", Remedy: "Change it."}
	e := newProbeExporter(t.Context(), func(_ context.Context, name zone.Name) (dnsdiag.Report, error) {
		switch name.Host() {
		case "good.test":
			return dnsdiag.Report{Result: dnsdiag.ResultOK}, nil
		case "wrong.test":
			return dnsdiag.Report{Result: dnsdiag.ResultFailed, Problem: &staleGlue}, nil
		}
		return dnsdiag.Report{Result: dnsdiag.ResultUnknown, Problem: &dnsdiag.Diagnosis{Message: "No network.", Remedy: "Mend it."}}, nil
	})
	for target, want := range map[string]struct {
		status int
		text   string
	}{
		"good.test":    {http.StatusOK, "\nprobe_success 1\n"},
		"wrong.test":   {http.StatusOK, "\nprobe_success 0\n"},
		"WRONG.test.":  {http.StatusOK, "\nauthd_probe_problem{code=\"glue_stale\",receivers=\"some\",responsible=\"owner\",zone=\"p-dns.test\"} 1\n"},
		"unknown.test": {http.StatusServiceUnavailable, "No network. Mend it."},
		"":             {http.StatusBadRequest, "empty"},
		"192.0.2.1":    {http.StatusBadRequest, "expected a host name, not an IP address"},
	} {
		if status, text := scrapeProbe(e, target); status != want.status || !strings.Contains(text, want.text) {
			t.Errorf("probe %q = %d %q, want %d with %q", target, status, text, want.status, want.text)
		}
	}
}

// The exporter has no authentication, so it must bound the work that clients can cause.
func TestExporterLimitsAndCachesProbes(t *testing.T) {
	var checks, running, maxRunning atomic.Int64
	overloaded := make(chan struct{})
	release := make(chan struct{})
	e := newProbeExporter(t.Context(), func(context.Context, zone.Name) (dnsdiag.Report, error) {
		checks.Add(1)
		if n := running.Add(1); n > maxRunning.Load() {
			maxRunning.Store(n)
		}
		defer running.Add(-1)
		<-release
		return dnsdiag.Report{Result: dnsdiag.ResultOK}, nil
	})
	var rejected atomic.Int64
	var wg sync.WaitGroup
	for i := range 4 * maxQueuedProbes {
		wg.Go(func() {
			status, _ := scrapeProbe(e, fmt.Sprintf("customer%d.test", i/2))
			if status == http.StatusServiceUnavailable && rejected.Add(1) == maxQueuedProbes/2 {
				close(overloaded)
			}
		})
	}
	<-overloaded
	close(release)
	wg.Wait()
	if maxRunning.Load() > maxConcurrentProbes {
		t.Errorf("concurrent checks = %d, want at most %d", maxRunning.Load(), maxConcurrentProbes)
	}
	before := checks.Load()
	if status, _ := scrapeProbe(e, "customerz.test"); status != http.StatusOK {
		t.Errorf("probe after the overload: status = %d, want 200", status)
	}
	scrapeProbe(e, "customerz.test")
	if checks.Load() != before+1 {
		t.Errorf("two probes of one domain ran %d checks, want 1", checks.Load()-before)
	}
}
