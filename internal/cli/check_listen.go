package cli

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"authd/internal/cmdenv"
	"authd/internal/dnsdiag"
	"authd/zone"
)

// Whoever reaches the address can have domains checked. So few checks run at once, few wait for a place, and one of a
// domain counts for a while.
const (
	maxConcurrentProbes    = 4
	maxQueuedProbes        = 100
	probeQueueTimeout      = 20 * time.Second
	probeCacheTTL          = 30 * time.Second
	maxCachedProbes        = 1000 // that are remembered
	probeReadHeaderTimeout = 5 * time.Second
)

// exporter checks domains for Prometheus.
type probeExporter struct {
	check      func(context.Context, zone.Name) (dnsdiag.Report, error)
	ctx        context.Context // ends with the command
	inFlight   singleflight.Group
	runSlots   chan struct{} // holds one value for each check that runs
	queueSlots chan struct{} // the same, and for each that waits

	mu    sync.Mutex // guards reports
	cache map[zone.Name]probeResult
}

// probed is a check that ended.
type probeResult struct {
	dnsdiag.Report
	finishedAt time.Time
	duration   time.Duration
}

func newProbeExporter(ctx context.Context, check func(context.Context, zone.Name) (dnsdiag.Report, error)) *probeExporter {
	return &probeExporter{check: check, ctx: ctx, runSlots: make(chan struct{}, maxConcurrentProbes), queueSlots: make(chan struct{}, maxQueuedProbes), cache: map[zone.Name]probeResult{}}
}

func serveProbeExporter(env *cmdenv.Env, address string, config dnsdiag.Config) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("listening for Prometheus: %w", err)
	}
	config = config.WithSharedRateLimiter() // whoever reaches this address must not have many checks flood one server
	e := newProbeExporter(env.Ctx, func(ctx context.Context, name zone.Name) (dnsdiag.Report, error) {
		return dnsdiag.Check(ctx, config, name)
	})
	server := &http.Server{Handler: e, ReadHeaderTimeout: probeReadHeaderTimeout, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 1 << 14}
	stop := context.AfterFunc(env.Ctx, func() { _ = server.Close() }) // an error: it was closed
	defer stop()
	fmt.Fprintf(env.Stdout, "Prometheus can ask http://%s/probe?target=DOMAIN\n", l.Addr())
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("answering Prometheus: %w", err)
	}
	return nil
}

func (e *probeExporter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/probe" {
		http.Error(w, "ask for /probe?target=DOMAIN", http.StatusNotFound)
		return
	}
	name, err := zone.ParseHostInput(r.URL.Query().Get("target"))
	if err != nil {
		http.Error(w, "target: "+err.Error(), http.StatusBadRequest)
		return
	}
	result, err := e.probe(r.Context(), name)
	if err == nil && result.Result == dnsdiag.ResultUnknown {
		err = errors.New(result.Problem.Message + " " + result.Problem.Remedy)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	_, _ = w.Write([]byte(result.formatMetrics())) // whoever asked may be gone
}

var errTooManyProbes = errors.New("too many other domains are checked at the moment: ask again later")

// probe gives the last check of a name, or makes one. All who ask for a name meanwhile get the same.
func (e *probeExporter) probe(ctx context.Context, name zone.Name) (probeResult, error) {
	e.mu.Lock()
	cached, ok := e.cache[name]
	e.mu.Unlock()
	if ok && time.Since(cached.finishedAt) < probeCacheTTL {
		return cached, nil
	}
	resultCh := e.inFlight.DoChan(string(name), func() (any, error) {
		select {
		case e.queueSlots <- struct{}{}:
			defer func() { <-e.queueSlots }()
		default:
			return probeResult{}, errTooManyProbes
		}
		select {
		case e.runSlots <- struct{}{}:
			defer func() { <-e.runSlots }()
		case <-time.After(probeQueueTimeout):
			return probeResult{}, errTooManyProbes
		}
		start := time.Now()
		report, err := e.check(e.ctx, name)
		p := probeResult{report, time.Now(), time.Since(start)}
		if err == nil {
			e.cacheResult(name, p)
		}
		return p, err
	})
	select {
	case res := <-resultCh:
		return res.Val.(probeResult), res.Err
	case <-ctx.Done():
		return probeResult{}, ctx.Err()
	}
}

func (e *probeExporter) cacheResult(name zone.Name, p probeResult) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.cache) >= maxCachedProbes {
		clear(e.cache)
	}
	e.cache[name] = p
}

// metrics has the names that blackbox_exporter gave them, and the cause as labels.
func (p probeResult) formatMetrics() string {
	var b strings.Builder
	writeGauge := func(name, help, labels string, value any) {
		fmt.Fprintf(&b, "# HELP %s %s\n# TYPE %s gauge\n%s%s %v\n", name, help, name, name, labels, value)
	}
	success := 0
	if p.Problem == nil {
		success = 1
	} else {
		receivers := "some"
		if p.Problem.AffectsAll {
			receivers = "all"
		}
		writeGauge("authd_probe_problem", "What is wrong with the domain, and for which receivers: 1. The runbook lists the codes.",
			fmt.Sprintf("{code=%q,receivers=%q,who=%q,zone=%q}", p.Problem.Code, receivers, p.Problem.Responsible, p.Problem.Zone), 1)
	}
	writeGauge("probe_success", "1 if nothing is wrong with the domain.", "", success)
	writeGauge("probe_duration_seconds", "How long the check took.", "", p.duration.Seconds())
	return b.String()
}
