package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/netutil"
	"golang.org/x/sync/errgroup"

	"authd/internal/agent/failover"
	"authd/internal/agent/keystore"
	"authd/internal/agent/signer"
	"authd/internal/cmdenv"
	"authd/internal/node/buildinfo"
)

// Options holds the command-line options of the agent.
type Options struct {
	// ConfigPath is the path of the configuration file.
	ConfigPath string
	Logger     *slog.Logger
	// LogQueue, if not nil, is the output of Logger. The metrics count the lines that it drops.
	LogQueue *cmdenv.LogQueue
}

const (
	readHeaderTimeout  = 10 * time.Second
	httpIdleTimeout    = 10 * time.Minute // mail servers keep connections open
	maxHTTPHeaderBytes = 16 << 10
	maxMetricsConns    = 64              // so that other machines cannot use up the file descriptors
	shutdownTimeout    = 2 * time.Second // for requests in progress
)

// These constants control how far the heap may grow beyond the live data before a garbage
// collection.
//
// The milter and DKIM libraries copy each message three times. An agent with few keys has a small
// heap, so with Go's default it would collect several times for one large message. It therefore
// gets a fixed headroom. A large heap consists mostly of parsed keys, which live long. There, half
// of Go's default percentage saves much memory, and costs little CPU time.
const (
	heapHeadroom               = 16 << 20 // bytes
	minGCPercent, maxGCPercent = 50, 400
	gcTuneInterval             = time.Second
)

// tuneGC adjusts the GC percentage to the size of the live heap, until ctx is done.
func tuneGC(ctx context.Context) {
	defer debug.SetGCPercent(debug.SetGCPercent(maxGCPercent))
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	for ctx.Err() == nil {
		metrics.Read(live)
		percent := heapHeadroom * 100 / max(live[0].Value.Uint64(), 1)
		debug.SetGCPercent(int(min(maxGCPercent, max(minGCPercent, percent))))
		select {
		case <-time.After(gcTuneInterval):
		case <-ctx.Done():
		}
	}
}

// Run runs the agent until ctx is done or a listener fails.
func Run(ctx context.Context, opts Options) error {
	c, err := loadConfig(opts.ConfigPath)
	if err != nil {
		return err
	}
	a, err := newAgent(c, opts.Logger)
	if err != nil {
		return fmt.Errorf("%s: %w", opts.ConfigPath, err)
	}
	a.logQueue = opts.LogQueue
	defer a.nodes.Close()
	defer a.store.Close()
	ctx, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() { a.nodes.ProbeNodes(ctx) })
	wg.Go(func() { a.store.Run(ctx) })
	wg.Go(func() { tuneGC(ctx) })
	return a.serve(ctx, c)
}

// An agent holds the running components.
type agent struct {
	nodes    *failover.Client
	store    *keystore.Store
	handler  *vaultHandler
	milter   *signer.Server // nil if the milter is disabled
	logger   *slog.Logger
	logQueue *cmdenv.LogQueue

	settingsHash string // see [config.hash]
}

func newAgent(c *config, logger *slog.Logger) (*agent, error) {
	client, err := c.nodeClientConfig()
	if err != nil {
		return nil, err
	}
	a := &agent{logger: logger, settingsHash: c.hash(client)}
	if a.nodes, err = failover.New(client, failover.Options{ListsKeys: c.Prefetch, Logger: logger}); err != nil {
		return nil, err
	}
	if err := a.nodes.LoadLearnedNodes(c.CacheDir); err != nil {
		logger.Warn("ignoring the saved list of nodes", "error", err)
	}
	token, err := c.mailServerTokenHash()
	if err != nil {
		return nil, err
	}
	a.store, err = keystore.Open(a.nodes, keystore.Options{
		Dir:     c.CacheDir,
		KeyFile: c.CacheKeyFile,
		// A new release lists the feed again, which repairs any change that its predecessor has missed.
		Source: fmt.Sprintln(client.Token, c.Prefetch, buildinfo.String()),
		MaxAge: time.Duration(c.CacheTTL),
		Logger: logger,
	})
	if err != nil {
		return nil, err
	}
	a.handler = &vaultHandler{store: a.store, mailServerTokenHash: token}
	if c.lacksClientToken() {
		logger.Warn(errNoClientToken.Error())
	}
	if len(c.Milter.Listen) > 0 {
		if slices.ContainsFunc(c.Nodes, func(node string) bool { return !isTCP(node) }) {
			logger.Warn("the milter uses a node's admin socket, " +
				"so a flaw in the milter would expose the whole cluster. " +
				"Run it as its own user, with an https address in nodes and a signer token")
		}
		if a.milter, err = signer.New(c.Milter, a.store, a.nodes, logger); err != nil {
			return nil, err
		}
		a.nodes.ReportUnsigned(a.milter.ListUnsigned)
	}
	return a, nil
}

// serve runs the HTTP and milter servers until ctx is done or one of them fails.
func (a *agent) serve(ctx context.Context, c *config) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return listenAndServe(ctx, a.newHTTPServer(a.handler), c.Listen, func(l net.Listener) net.Listener {
			a.serveReports(ctx, keyService, l.Addr())
			a.logger.Info("serving keys", "address", l.Addr().String())
			return l
		})
	})
	g.Go(func() error {
		server := a.newHTTPServer(http.HandlerFunc(a.serveMetrics))
		return listenAndServe(ctx, server, c.MetricsListen, func(l net.Listener) net.Listener {
			a.logger.Info("serving metrics", "address", l.Addr().String())
			return netutil.LimitListener(l, maxMetricsConns)
		})
	})
	if len(c.Milter.Listen) > 0 {
		g.Go(func() error { return a.milter.CheckTokenNeedsNoTenant(ctx) })
		g.Go(func() error {
			err := listenAndServe(ctx, a.milter, c.Milter.Listen, func(l net.Listener) net.Listener {
				a.serveReports(ctx, milterService, l.Addr())
				a.logger.Info("signing mail", "address", l.Addr().String())
				return l
			})
			if err != nil {
				return fmt.Errorf("milter: %w", err)
			}
			return nil
		})
	}
	return g.Wait()
}

func (a *agent) newHTTPServer(handler http.Handler) *http.Server {
	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: readHeaderTimeout,
		IdleTimeout:       httpIdleTimeout,
		MaxHeaderBytes:    maxHTTPHeaderBytes,
		ErrorLog:          slog.NewLogLogger(a.logger.Handler(), slog.LevelWarn),
	}
}

// listenAndServe runs server on all addresses until ctx is done or one listener fails. It passes
// each listener through wrap first.
func listenAndServe(ctx context.Context, server interface {
	Serve(net.Listener) error
	Shutdown(context.Context) error
}, addresses []string, wrap func(net.Listener) net.Listener) (err error) {
	serveErr := make(chan error, len(addresses))
	for _, address := range addresses {
		l, err := listen(address)
		if err != nil {
			return fmt.Errorf("listen: %w", err)
		}
		defer l.Close()
		wrapped := wrap(l)
		go func() { serveErr <- server.Serve(wrapped) }()
	}
	select {
	case <-ctx.Done():
	case err = <-serveErr:
	}
	shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	if shutdownErr := server.Shutdown(shutdownCtx); !errors.Is(shutdownErr, context.DeadlineExceeded) {
		err = errors.Join(err, shutdownErr)
	}
	return err
}
