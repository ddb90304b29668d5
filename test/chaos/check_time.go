//go:build linux

package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
)

// Once all clocks are correct, cluster time may be behind by maxClusterTimeLag. It may be ahead by
// maxClusterTimeLead, because a restarted cluster follows its clocks that far.
const (
	maxClusterTimeLag  = 5 * time.Minute
	maxClusterTimeLead = 24 * time.Hour
)

// retiredKeyDomain has a retired key, which must stay in DNS for far longer than any campaign.
const retiredKeyDomain = "retired.chaos.test"

// retireKey adds retiredKeyDomain and deletes it, which retires its first key. A rotation would
// wait an hour for the standby.
func (w *workload) retireKey(ctx context.Context) error {
	tc, n := w.cluster, w.cluster.nodes[0]
	var d api.Domain
	err := tc.retryRequest(ctx, n, http.MethodPost, "/v1/domains?wait=propagated",
		map[string]any{"tenant": "acme", "from": retiredKeyDomain, "mode": api.ModeDelegated}, &d)
	if err != nil {
		return err
	}
	err = waitFor(ctx, time.Minute, "the first key of "+retiredKeyDomain, func() error {
		if err := tc.retryRequest(ctx, n, http.MethodGet, "/v1/domains/"+d.ID, nil, &d); err != nil {
			return err
		}
		i := slices.IndexFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyActive })
		if i < 0 {
			return errors.New("no key is active")
		}
		w.retiredKeyName = d.Keys[i].Selector + "._domainkey." + retiredKeyDomain
		return nil
	})
	if err != nil {
		return err
	}
	return tc.retryRequest(ctx, n, http.MethodDelete, "/v1/domains/"+d.ID+"?wait=propagated", nil, nil)
}

// verifyTime checks that every node still publishes the retired key, and that its cluster time is
// close to the true time.
func (w *workload) verifyTime(ctx context.Context, f *trialFindings) error {
	for _, n := range w.cluster.nodes {
		text, err := queryWithRetry(n.num, packTXTQuery(w.retiredKeyName))
		if _, key, _ := strings.Cut(text, "p="); key == "" {
			f.wrongAnswers++
			f.reportProblem("%s: the retired key was revoked early: got %q, %v", n, text, err)
		}
		lag, err := retryRead(ctx, "the metrics", func() (time.Duration, error) { return n.fetchClusterTimeLag(ctx) })
		if err != nil {
			return err
		}
		if lag > maxClusterTimeLag || -lag > maxClusterTimeLead {
			f.wrongAnswers++
			f.reportProblem("%s: cluster time is off by %s", n, -lag)
		}
	}
	return nil
}

// fetchClusterTimeLag returns how far n's clock is ahead of cluster time, according to
// its metrics.
func (n *node) fetchClusterTimeLag(ctx context.Context) (time.Duration, error) {
	const metric = "authd_clock_offset_seconds "
	r, err := n.cluster.request(ctx, n, http.MethodGet, "/metrics", nil, nil)
	if err != nil {
		return 0, err
	}
	for lines := bufio.NewScanner(bytes.NewReader(r.body)); lines.Scan(); {
		if text, ok := strings.CutPrefix(lines.Text(), metric); ok {
			seconds, err := strconv.ParseFloat(text, 64)
			return time.Duration(seconds * float64(time.Second)), err
		}
	}
	return 0, fmt.Errorf("%s: /metrics has no %s", n.id(), metric)
}
