package dev

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// up starts the nodes, waits until all are ready, seeds a new cluster, and
// prints what to try.
func (d *devCluster) up() error {
	fmt.Fprintf(d.Stdout, "Starting %s in %s\n", i18n.FormatCount(d.nodes, "node"), d.shown())
	for i := 1; i <= d.nodes; i++ {
		if err := d.fleet.start(nodeID(i)); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(d.Ctx, devStart)
	defer cancel()
	for i := 1; i <= d.nodes; i++ {
		if err := d.awaitNode(ctx, i); err != nil {
			return err
		}
	}
	c, err := d.client(0, devSeed)
	if err != nil {
		return err
	}
	ctx, cancel = context.WithTimeout(d.Ctx, devSeed)
	defer cancel()
	if err := d.seed(ctx, c); err != nil {
		return fmt.Errorf("seeding the cluster: %w", err)
	}
	if err := d.noteLeader(ctx, c); err != nil {
		return err
	}
	if err := d.guide(ctx, c); err != nil || !d.demo {
		return err
	}
	if err := d.playMailServer(ctx, c); err != nil {
		return fmt.Errorf("playing a mail server: %w", err)
	}
	return nil
}

// awaitNode waits until a node says that it is ready, knows the token, and knows
// a leader to send writes to.
func (d *devCluster) awaitNode(ctx context.Context, i int) error {
	c, err := d.client(i, -1)
	if err != nil {
		return err
	}
	defer c.Close()
	for {
		if ended, why := d.fleet.ended(nodeID(i)); ended {
			return fmt.Errorf("%s ended while starting: %s\n%s", nodeID(i), why, d.fleet.tail(nodeID(i)))
		}
		_, err := c.Ready(ctx)
		switch reply, asked := c.Cluster(ctx); {
		case asked != nil:
			err = asked
		case reply.Leader == "":
			err = errors.New("it knows no leader yet")
		case isUnready(err) && answersSetOff(&reply, nodeID(i)):
			err = nil
		}
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			if d.Ctx.Err() != nil {
				return d.Ctx.Err()
			}
			return fmt.Errorf("%s is not ready after %s: %w\n%s", nodeID(i), devStart, err, d.fleet.tail(nodeID(i)))
		case <-time.After(devPoll):
		}
	}
}

// isUnready says whether a node answered that it is not ready.
func isUnready(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Status == http.StatusServiceUnavailable
}

// answersSetOff says whether a node answers DNS and is not ready only because
// somebody declared it off.
func answersSetOff(c *api.Cluster, id string) bool {
	return slices.ContainsFunc(c.Nodes, func(m api.Member) bool { return m.ID == id && m.MarkedDown != nil && m.Serving })
}

// watch tells about nodes that end, and about the one that leads, until the command is stopped.
func (d *devCluster) watch() {
	c, err := d.client(0, devStart)
	if err != nil {
		return // up has made one
	}
	defer c.Close()
	tick := time.NewTicker(devAskLeader)
	defer tick.Stop()
	for {
		select {
		case <-d.Ctx.Done():
			return
		case <-tick.C:
			_ = d.noteLeader(d.Ctx, c) // an error: no node answers, and the visitor reads why
		case name := <-d.fleet.asks:
			d.screen.print("%s is handed over to a new process", name)
			if err := d.fleet.succeed(name); err != nil {
				d.screen.print("%s: %v", name, err)
			}
		case e := <-d.fleet.exits:
			if !e.other { // otherwise one of two ended, and the node runs on
				d.tellEnded(e)
			}
		}
	}
}

// tellEnded says what a node's end means, and how to start the node again.
func (d *devCluster) tellEnded(e exit) {
	running, means := 0, ""
	for i := range d.nodes {
		if _, ok := d.fleet.stray(nodeID(i + 1)); ok {
			running++
		}
	}
	if running <= d.nodes/2 {
		means = "Changes wait until a majority of the nodes runs. "
	}
	d.screen.print("%s ended (%s). %sStart it again:  authd serve --config %s 2>>%s &", e.name, e.why, means, d.shown(e.name+".toml"), d.shown(e.name, "log"))
}

// noteLeader has DIR/leader point to the data of the node that leads.
func (d *devCluster) noteLeader(ctx context.Context, c *api.Client) error {
	view, err := c.Cluster(ctx)
	if err != nil || view.Leader == "" || view.Leader == d.leader {
		return err
	}
	if d.leader != "" {
		d.screen.print("%s leads now", view.Leader)
	}
	d.leader = view.Leader
	link := d.path("leader")
	if err := os.Remove(link); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return os.Symlink(d.leader, link)
}
