package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/internal/keyclient"
)

// Options are the flags of the command.
type Options struct {
	// Config is the path of the configuration file.
	Config string
	// Once writes the files, and ends.
	Once   bool
	Logger *slog.Logger
}

const (
	headerTime = 10 * time.Second
	idleTime   = 10 * time.Minute // mail servers keep connections
	headerSize = 16 << 10
	stopTime   = 2 * time.Second // for running replies
)

// Run serves until ctx ends.
func Run(ctx context.Context, o Options) error {
	c, err := loadConfig(o.Config)
	if err != nil {
		return err
	}
	a, err := newAgent(c, o.Logger)
	if err != nil {
		return fmt.Errorf("%s: %w", o.Config, err)
	}
	defer a.nodes.Close()
	if o.Once {
		return a.once(ctx)
	}
	ctx, stop := context.WithCancel(ctx)
	var following sync.WaitGroup
	defer following.Wait()
	defer stop()
	if a.documents != nil && a.documents.ahead != nil {
		following.Go(func() { a.documents.ahead.run(ctx) })
	}
	if a.documents != nil {
		following.Go(func() {
			a.nodes.FollowChanges(ctx, "", a.logger, a.documents.update, func(context.Context) error { return nil })
		})
	}
	for _, f := range a.files {
		following.Go(func() {
			f.nodes.FollowChanges(ctx, f.state.Cursor, a.logger.With("directory", f.Dir), f.takeGathered, f.alone)
		})
	}
	return a.serve(ctx, c)
}

// agent is everything that runs.
type agent struct {
	nodes     *keyclient.FailoverClient
	documents *documents // nil: the mail server only reads files
	endpoint  *endpoint
	files     []*files
	logger    *slog.Logger
}

func newAgent(c *config, logger *slog.Logger) (*agent, error) {
	client, err := c.client()
	if err != nil {
		return nil, err
	}
	a := &agent{logger: logger}
	if a.nodes, err = keyclient.NewFailoverClient(client, logger); err != nil {
		return nil, err
	}
	for _, o := range c.Outputs {
		named := client
		named.SignerName = o.Name
		nodes, err := keyclient.NewFailoverClient(named, logger)
		if err != nil {
			return nil, err
		}
		f, err := newFiles(o, time.Duration(c.Hold), nodes, logger)
		if err != nil {
			return nil, fmt.Errorf("output: %w", err)
		}
		a.files = append(a.files, f)
		for _, err := range o.troubles() {
			logger.Warn("the mail server cannot use its files", "error", err)
		}
	}
	if len(c.Listen)+len(c.Milter.Listen) == 0 {
		return a, nil
	}
	token, err := c.clientToken()
	if err != nil {
		return nil, err
	}
	cache, err := openCache(c.Cache, c.CacheKeyFile, logger)
	if err != nil {
		return nil, err
	}
	if a.documents, err = newDocuments(a.nodes, cache, time.Duration(c.Hold), logger); err != nil {
		return nil, err
	}
	if c.Prefetch && len(a.files) == 0 { // files have all keys anyway
		if a.documents.ahead, err = c.openAhead(client, logger); err != nil {
			return nil, err
		}
	}
	a.endpoint = &endpoint{documents: a.documents, token: token, files: a.files}
	if len(c.Milter.Listen) > 0 {
		if slices.ContainsFunc(c.Nodes, func(node string) bool { return strings.HasPrefix(node, "unix:") }) {
			logger.Warn("the milter uses a node's admin socket, so a flaw in the milter would expose the whole cluster. Run it as its own user, with an https address in nodes and a signer token")
		}
		a.endpoint.mail = &mailFilter{documents: a.documents, logins: c.Milter.Logins, logger: logger}
		a.endpoint.mail.networks, err = c.Milter.networks()
	}
	return a, err
}

// openAhead prepares to fetch keys under a name of its own.
func (c *config) openAhead(client api.Config, logger *slog.Logger) (*ahead, error) {
	host, err := os.Hostname()
	if err != nil {
		return nil, fmt.Errorf("ahead: the machine has no name: %w", err)
	}
	if !keyclient.IsSafeFileName(host) {
		return nil, fmt.Errorf("ahead: authd cannot use the machine's name %q: want letters, digits, dots, hyphens and underscores, or write ahead = false", host)
	}
	client.SignerName = host + aheadName
	nodes, err := keyclient.NewFailoverClient(client, logger)
	if err != nil {
		return nil, err
	}
	dir := c.Cache
	if dir != "" {
		dir = filepath.Join(dir, strings.Trim(aheadName, "."))
	}
	cache, err := openCache(dir, c.CacheKeyFile, logger)
	if err != nil {
		return nil, err
	}
	return newAhead(nodes, cache, logger)
}

// once writes all files.
func (a *agent) once(ctx context.Context) error {
	if len(a.files) == 0 {
		return errors.New("--once writes files, and the configuration has no [[output]] with files")
	}
	var failed error
	for _, f := range a.files {
		failed = errors.Join(failed, f.once(ctx))
	}
	return failed
}

// serve answers the mail server until ctx ends, or something fails.
func (a *agent) serve(ctx context.Context, c *config) error {
	all, ctx := errgroup.WithContext(ctx)
	all.Go(func() error {
		server := &http.Server{
			Handler: a.endpoint, ReadHeaderTimeout: headerTime, IdleTimeout: idleTime, MaxHeaderBytes: headerSize,
			ErrorLog: slog.NewLogLogger(a.logger.Handler(), slog.LevelWarn),
		}
		return serveAt(ctx, server, c.Listen, func(l net.Listener) net.Listener {
			a.logger.Info("giving keys", "address", l.Addr().String())
			return l
		})
	})
	if len(c.Milter.Listen) > 0 {
		mail := a.endpoint.mail
		all.Go(func() error { return mail.checkToken(ctx) })
		all.Go(func() error {
			err := serveAt(ctx, mail.server(), c.Milter.Listen, func(l net.Listener) net.Listener {
				a.logger.Info("signing mail", "address", l.Addr().String())
				return mail.limit(l)
			})
			if err != nil {
				return fmt.Errorf("milter: %w", err)
			}
			return nil
		})
	}
	return all.Wait()
}

// serveAt answers on all addresses until ctx ends or one of them fails.
func serveAt(ctx context.Context, server interface {
	Serve(net.Listener) error
	Shutdown(context.Context) error
}, addresses []string, opened func(net.Listener) net.Listener) (err error) {
	var listeners []net.Listener
	for _, address := range addresses {
		l, err := listen(address)
		if err != nil {
			for _, open := range listeners {
				err = errors.Join(err, open.Close())
			}
			return fmt.Errorf("listen: %w", err)
		}
		listeners = append(listeners, l)
	}
	ended := make(chan error, len(listeners))
	for _, l := range listeners {
		l = opened(l)
		go func() { ended <- server.Serve(l) }()
	}
	select {
	case <-ctx.Done():
	case err = <-ended:
	}
	stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTime)
	defer cancel()
	if failed := server.Shutdown(stop); failed != nil && !errors.Is(failed, context.DeadlineExceeded) {
		err = errors.Join(err, failed)
	}
	return err
}
