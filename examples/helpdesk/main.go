// Helpdesk is a small platform that sends mail for its customers with the help of authd.
// README.md explains how to run it, and where to start reading.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	webhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"authd/api"
)

const platformName = "Helpdesk"

// A config holds the flags, which main describes, and the environment variables.
type config struct {
	devDir, dbFile                   string
	webAddr, mxAddr, relayAddr       string
	baseURL, bounceDomain            string
	ownTenant, ownAddress, pool      string
	nodes, authdToken, webhookSecret string
}

type helpdesk struct {
	config
	db      *store
	authd   *api.Client
	senders *senderClient
	webhook *webhooks.Webhook
	relay   func(from, to string, text []byte) error // passes a message to the mail server

	ctx         context.Context // ends the jobs
	jobs        sync.WaitGroup
	connections chan struct{} // a semaphore for calls of relay
}

func main() {
	c := config{
		nodes:         os.Getenv("AUTHD_ADDR"),
		authdToken:    os.Getenv("AUTHD_TOKEN"),
		webhookSecret: os.Getenv("WEBHOOK_SECRET"),
	}
	flag.StringVar(&c.devDir, "dev", "", "use the authd dev cluster in `dir`, and print mail instead of sending it")
	flag.StringVar(&c.dbFile, "db", "helpdesk.db", "database `file`")
	flag.StringVar(&c.webAddr, "web", "127.0.0.1:8080", "serve pages and webhooks at `host:port`")
	flag.StringVar(&c.mxAddr, "mx", "127.0.0.1:2525", "receive bounces and complaints at `host:port`")
	flag.StringVar(&c.relayAddr, "relay", "127.0.0.1:10587", "send through the signing mail server at `host:port`")
	flag.StringVar(&c.baseURL, "url", "", "public `URL` of the pages")
	flag.StringVar(&c.bounceDomain, "bounce-domain", "", "`domain` for bounces, if authd names none")
	flag.StringVar(&c.ownTenant, "tenant", "", "`ID` of the platform's own tenant")
	flag.StringVar(&c.ownAddress, "from", "", "`address` from which that tenant writes to customers")
	flag.StringVar(&c.pool, "pool", "", "`pool` of new customers")
	flag.Parse()
	if err := run(c); err != nil {
		log.Fatal(err)
	}
}

func run(c config) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	webListener, err := net.Listen("tcp", c.webAddr)
	if err != nil {
		return err
	}
	mxListener, err := net.Listen("tcp", c.mxAddr)
	if err != nil {
		return err
	}
	h := &helpdesk{config: c, ctx: ctx}
	h.relay = func(from, to string, text []byte) error { return submit(c.relayAddr, from, to, text) }
	if c.devDir != "" {
		if err := h.useDevCluster(webListener.Addr(), mxListener.Addr()); err != nil {
			return fmt.Errorf("connect to authd dev, which must be running: %w", err)
		}
	}
	if err := h.start(http.DefaultTransport); err != nil {
		return err
	}
	web := &http.Server{Handler: h.handler(), ReadTimeout: 10 * time.Second, WriteTimeout: 3 * time.Minute}
	mx := h.newMX()
	failed := make(chan error, 2)
	go func() { failed <- web.Serve(webListener) }()
	go func() { failed <- mx.Serve(mxListener) }()
	fmt.Printf("Sign up:  %s/\nOperator: %s\n", h.baseURL, h.link("operator", h.ownTenant))
	select {
	case err = <-failed:
	case <-ctx.Done():
	}
	stop()
	err = errors.Join(err, web.Close(), mx.Close())
	h.jobs.Wait()
	return errors.Join(err, h.db.Close())
}

// start opens the database, and resumes the work that the last run left. It needs no node.
func (h *helpdesk) start(transport http.RoundTripper) (err error) {
	if h.baseURL == "" || h.bounceDomain == "" || h.ownTenant == "" || !isAddress(h.ownAddress) {
		return errors.New("set either -dev, or -url, -bounce-domain, -tenant and -from")
	}
	if h.webhook, err = webhooks.NewWebhook(h.webhookSecret); err != nil {
		return fmt.Errorf("WEBHOOK_SECRET: %w", err)
	}
	client := api.ClientConfig{NodeAddresses: strings.Split(h.nodes, ","), Token: h.authdToken, Transport: transport}
	if h.authd, err = api.NewClient(client); err != nil {
		return fmt.Errorf("AUTHD_ADDR: %w", err)
	}
	if h.db, err = openStore(h.dbFile); err != nil {
		return fmt.Errorf("open %s: %w", h.dbFile, err)
	}
	h.senders = newSenderClient(client, h.db)
	h.connections = make(chan struct{}, maxConnections)
	h.jobs.Go(func() {
		for h.sleep(time.Hour) {
			logError("delete expired rows", h.db.update(deleteExpired))
		}
	})
	return h.db.update(func(tx *txn) error {
		own, _ := customers.get(tx, h.ownTenant)
		own.ID = h.ownTenant
		own.Name = platformName
		own.Address = h.ownAddress
		customers.put(tx, own.ID, own)
		for _, c := range customers.all(tx) {
			if c.Standing == suspending {
				h.startSuspension(tx, c.ID)
			}
		}
		for _, m := range queue.all(tx) {
			h.startDelivery(tx, m)
		}
		return nil
	})
}

// startJob calls try in the background once tx is committed, and repeats it until it succeeds.
func (h *helpdesk) startJob(tx *txn, name string, try func() error) {
	job := func() {
		for backoff := time.Second; ; backoff = min(2*backoff, time.Minute) {
			err := try()
			logError(name+" deferred", err)
			if err == nil || !h.sleep(backoff) {
				return
			}
		}
	}
	tx.OnCommit(func() { h.jobs.Go(job) })
}

// sleep waits for d, and reports whether the program is still meant to run.
func (h *helpdesk) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-h.ctx.Done():
		return false
	}
}

func logError(message string, err error) {
	if err != nil {
		slog.Warn(message, "err", err)
	}
}
