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

// Any client that can reach the exporter can trigger checks. It therefore limits running and queued
// checks, and caches each result for a short time.
const (
	maxConcurrentProbes    = 4
	maxQueuedProbes        = 100
	probeQueueTimeout      = 20 * time.Second
	probeCacheTTL          = 30 * time.Second
	maxCachedProbes        = 1000
	probeReadHeaderTimeout = 5 * time.Second
)

// A probeExporter is an HTTP handler that checks domains on request and returns the results as
// Prometheus metrics.
type probeExporter struct {
	check              func(context.Context, zone.Name) (dnsdiag.Report, error)
	ctx                context.Context // canceled when the command exits
	inFlight           singleflight.Group
	runningSem         chan struct{} // semaphore for running checks
	runningOrQueuedSem chan struct{} // semaphore for running and waiting checks

	mu    sync.Mutex // guards cache
	cache map[zone.Name]probeResult
}

// A probeResult is the report of a completed check, with its timing.
type probeResult struct {
	dnsdiag.Report
	finishedAt time.Time
	duration   time.Duration
}

func newProbeExporter(ctx context.Context, check func(context.Context, zone.Name) (dnsdiag.Report, error)) *probeExporter {
	return &probeExporter{check: check, ctx: ctx, runningSem: make(chan struct{}, maxConcurrentProbes), runningOrQueuedSem: make(chan struct{}, maxQueuedProbes), cache: map[zone.Name]probeResult{}}
}

func serveProbeExporter(env *cmdenv.Env, address string, config dnsdiag.Config) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("listening for Prometheus: %w", err)
	}
	// Concurrent checks share one rate limiter, so that a client cannot use the exporter to flood a
	// name server.
	config = config.WithSharedRateLimiter()
	e := newProbeExporter(env.Ctx, func(ctx context.Context, name zone.Name) (dnsdiag.Report, error) {
		return dnsdiag.Check(ctx, config, name)
	})
	server := &http.Server{Handler: e, ReadHeaderTimeout: probeReadHeaderTimeout, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 1 << 14}
	stop := context.AfterFunc(env.Ctx, func() { _ = server.Close() }) // an error means that it is already closed
	defer stop()
	fmt.Fprintf(env.Stdout, "Serving Prometheus probes at http://%s/probe?target=DOMAIN\n", l.Addr())
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serving Prometheus probes: %w", err)
	}
	return nil
}

func (e *probeExporter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/probe" {
		http.Error(w, "not found: use /probe?target=DOMAIN", http.StatusNotFound)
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
	_, _ = w.Write([]byte(result.formatMetrics())) // the client may have disconnected
}

var errTooManyProbes = errors.New("too many concurrent checks: try again later")

// probe returns the cached result for name, or runs a new check. Concurrent calls for the same name
// share one check.
func (e *probeExporter) probe(ctx context.Context, name zone.Name) (probeResult, error) {
	e.mu.Lock()
	cached, ok := e.cache[name]
	e.mu.Unlock()
	if ok && time.Since(cached.finishedAt) < probeCacheTTL {
		return cached, nil
	}
	resultCh := e.inFlight.DoChan(string(name), func() (any, error) {
		select {
		case e.runningOrQueuedSem <- struct{}{}:
			defer func() { <-e.runningOrQueuedSem }()
		default:
			return probeResult{}, errTooManyProbes
		}
		select {
		case e.runningSem <- struct{}{}:
			defer func() { <-e.runningSem }()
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

// formatMetrics returns the result in the Prometheus text format. It uses the metric names of
// blackbox_exporter, and adds one metric whose labels describe the problem.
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
		if p.Problem.AffectsAllReceivers {
			receivers = "all"
		}
		writeGauge("authd_probe_problem", "1 for the problem that the check found. The runbook lists the codes.",
			fmt.Sprintf("{code=%q,receivers=%q,responsible=%q,zone=%q}", p.Problem.Code, receivers, p.Problem.Responsible, p.Problem.ResponsibleZone), 1)
	}
	writeGauge("probe_success", "Whether the check found no problem (1) or a problem (0).", "", success)
	writeGauge("probe_duration_seconds", "Duration of the check.", "", p.duration.Seconds())
	return b.String()
}
