package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
)

// A busyFeed is a node that has one more page of changes after every cursor.
type busyFeed struct {
	onPoll func(after int)
}

func (f busyFeed) RoundTrip(r *http.Request) (*http.Response, error) {
	after, _ := strconv.Atoi(r.FormValue("after"))
	if r.FormValue("wait") != "0" {
		f.onPoll(after)
	}
	w := httptest.NewRecorder()
	fmt.Fprintf(w, `{"next": "%d"}`, after+1)
	return w.Result(), nil
}

// The nodes page after two minutes without a poll, and take a poll's cursor as applied.
func TestAgentPollsWhileItAppliesChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex // guards applied and polledAt
		applied, polledAt := 0, time.Now()
		feed := busyFeed{onPoll: func(after int) {
			mu.Lock()
			defer mu.Unlock()
			if gap := time.Since(polledAt); gap > time.Minute || after > applied {
				t.Errorf("poll after %s with cursor %d, want one each minute, with at most %d", gap, after, applied)
			}
			polledAt = time.Now()
		}}
		config := api.ClientConfig{NodeAddresses: []string{"https://node.test"}, Token: "t", Transport: feed}
		logger := slog.New(slog.DiscardHandler)
		nodes, err := newFailoverClient(config, logger)
		if err != nil {
			t.Fatal(err)
		}
		defer nodes.Close()

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		apply := func(page api.SigningChanges) {
			time.Sleep(5*time.Minute + time.Second)
			mu.Lock()
			defer mu.Unlock()
			applied++
			if page.NextCursor != strconv.Itoa(applied) {
				t.Errorf("got page %q, want %d", page.NextCursor, applied)
			}
			if applied == 4 {
				cancel()
			}
		}
		nodes.FollowChanges(ctx, testFeedHandler{t, apply})
	})
}

// A testFeedHandler passes each page to apply, and fails the test if the feed cannot be read.
type testFeedHandler struct {
	t     *testing.T
	apply func(api.SigningChanges)
}

func (h testFeedHandler) applyChanges(page api.SigningChanges) { h.apply(page) }

func (h testFeedHandler) handleFeedError(err error) { h.t.Fatal(err) }
