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
	maxProbes   = 4
	maxQueued   = 100
	probeWaits  = 20 * time.Second
	probeLasts  = 30 * time.Second
	maxReports  = 1000 // that are remembered
	probeHeader = 5 * time.Second
)

// exporter checks domains for Prometheus.
type exporter struct {
	check   func(context.Context, zone.Name) (dnsdiag.Report, error)
	ctx     context.Context // ends with the command
	flights singleflight.Group
	places  chan struct{} // holds one value for each check that runs
	queue   chan struct{} // the same, and for each that waits

	mu      sync.Mutex // guards reports
	reports map[zone.Name]probed
}

// probed is a check that ended.
type probed struct {
	dnsdiag.Report
	at   time.Time
	took time.Duration
}

func newExporter(ctx context.Context, check func(context.Context, zone.Name) (dnsdiag.Report, error)) *exporter {
	return &exporter{check: check, ctx: ctx, places: make(chan struct{}, maxProbes), queue: make(chan struct{}, maxQueued), reports: map[zone.Name]probed{}}
}

func listenForProbes(a *cmdenv.Env, address string, config dnsdiag.Config) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("listening for Prometheus: %w", err)
	}
	config = config.WithSharedRateLimiter() // whoever reaches this address must not have many checks flood one server
	e := newExporter(a.Ctx, func(ctx context.Context, name zone.Name) (dnsdiag.Report, error) {
		return dnsdiag.Check(ctx, config, name)
	})
	server := &http.Server{Handler: e, ReadHeaderTimeout: probeHeader, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 1 << 14}
	stop := context.AfterFunc(a.Ctx, func() { _ = server.Close() }) // an error: it was closed
	defer stop()
	fmt.Fprintf(a.Stdout, "Prometheus can ask http://%s/probe?target=DOMAIN\n", l.Addr())
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("answering Prometheus: %w", err)
	}
	return nil
}

func (e *exporter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/probe" {
		http.Error(w, "ask for /probe?target=DOMAIN", http.StatusNotFound)
		return
	}
	name, err := zone.ParseHostInput(r.URL.Query().Get("target"))
	if err != nil {
		http.Error(w, "target: "+err.Error(), http.StatusBadRequest)
		return
	}
	found, err := e.probe(r.Context(), name)
	if err == nil && found.Result == dnsdiag.ResultUnknown {
		err = errors.New(found.Problem.Message + " " + found.Problem.Remedy)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	_, _ = w.Write([]byte(found.metrics())) // whoever asked may be gone
}

var errProbesBusy = errors.New("too many other domains are checked at the moment: ask again later")

// probe gives the last check of a name, or makes one. All who ask for a name meanwhile get the same.
func (e *exporter) probe(ctx context.Context, name zone.Name) (probed, error) {
	e.mu.Lock()
	last, ok := e.reports[name]
	e.mu.Unlock()
	if ok && time.Since(last.at) < probeLasts {
		return last, nil
	}
	result := e.flights.DoChan(string(name), func() (any, error) {
		select {
		case e.queue <- struct{}{}:
			defer func() { <-e.queue }()
		default:
			return probed{}, errProbesBusy
		}
		select {
		case e.places <- struct{}{}:
			defer func() { <-e.places }()
		case <-time.After(probeWaits):
			return probed{}, errProbesBusy
		}
		began := time.Now()
		found, err := e.check(e.ctx, name)
		p := probed{found, time.Now(), time.Since(began)}
		if err == nil {
			e.remember(name, p)
		}
		return p, err
	})
	select {
	case s := <-result:
		return s.Val.(probed), s.Err
	case <-ctx.Done():
		return probed{}, ctx.Err()
	}
}

func (e *exporter) remember(name zone.Name, p probed) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.reports) >= maxReports {
		clear(e.reports)
	}
	e.reports[name] = p
}

// metrics has the names that blackbox_exporter gave them, and the cause as labels.
func (p probed) metrics() string {
	var b strings.Builder
	one := func(name, help, labels string, value any) {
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
		one("authd_probe_problem", "What is wrong with the domain, and for which receivers: 1. The runbook lists the codes.",
			fmt.Sprintf("{code=%q,receivers=%q,who=%q,zone=%q}", p.Problem.Code, receivers, p.Problem.Responsible, p.Problem.Zone), 1)
	}
	one("probe_success", "1 if nothing is wrong with the domain.", "", success)
	one("probe_duration_seconds", "How long the check took.", "", p.took.Seconds())
	return b.String()
}
