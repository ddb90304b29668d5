package fairqueue

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func flow(name string) Flow {
	share, account, _ := strings.Cut(strings.TrimSuffix(name, "!"), "/")
	return Flow{share, account}
}

// queue has many wait for one place, one after the other, and gives the order in which
// they had it. A name is that of an account, behind the share's and a slash if others have the same share. With "!", it is an emergency.
func queue(t *testing.T, turns *Queue, all ...string) func() string {
	t.Helper()
	order := make(chan string, len(all))
	for _, who := range all {
		go func() {
			if turns.Acquire(t.Context(), flow(who), strings.HasSuffix(who, "!")) == nil {
				order <- who
				turns.Release()
			}
		}()
		synctest.Wait() // it waits now
	}
	return func() string {
		turns.Release()
		synctest.Wait()
		close(order)
		var had []string
		for who := range order {
			had = append(had, who)
		}
		return strings.Join(had, " ")
	}
}

func TestFlowsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := New(1)
		if err := turns.Acquire(t.Context(), flow("first"), false); err != nil {
			t.Fatal(err)
		}
		run := queue(t, turns, "a", "a", "a", "a", "b", "a", "b", "c")
		if got := run(); got != "a b c a b a a a" {
			t.Error(got)
		}
		if turns.free != 1 || len(turns.waiting) != 0 || turns.HasOtherWaiters(Flow{}) {
			t.Errorf("left behind: %+v", turns)
		}
	})
}

// Somebody has many accounts. Together they have the turns of one, and take turns among themselves.
func TestAccountsWithOneShareTakeItsTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := New(1)
		if err := turns.Acquire(t.Context(), flow("first"), false); err != nil {
			t.Fatal(err)
		}
		if got := queue(t, turns, "a/1", "a/1", "a/2", "a/3", "b", "b", "c")(); got != "a/1 b c a/2 b a/3 a/1" {
			t.Error(got)
		}
	})
}

// An import makes many domains at once. They do not keep each other from a second key: a
// standby that comes later must wait for caches before it signs.
func TestOwnRequestsAreNotOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := New(1)
		if err := turns.Acquire(t.Context(), flow("acme"), false); err != nil {
			t.Fatal(err)
		}
		run := queue(t, turns, "acme", "acme")
		if turns.HasOtherWaiters(flow("acme")) || !turns.HasOtherWaiters(flow("globex")) {
			t.Error("only acme waits")
		}
		run()
	})
}

func TestEmergenciesGoFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := New(1)
		if err := turns.Acquire(t.Context(), flow("first"), false); err != nil {
			t.Fatal(err)
		}
		if got := queue(t, turns, "a", "a", "b", "a!", "c!")(); got != "a! c! b a a" {
			t.Error(got)
		}
	})
}

func TestWhoWaitsNoMoreKeepsNoPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := New(2)
		for range 2 {
			if err := turns.Acquire(t.Context(), flow("first"), false); err != nil {
				t.Fatal(err)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		gone := make(chan error, 4)
		for i, who := range []string{"a", "a", "b", "c"} {
			go func() { gone <- turns.Acquire(ctx, flow(who), i == 3) }()
		}
		synctest.Wait()
		run := queue(t, turns, "a")
		cancel()
		for range 4 {
			if err := <-gone; !errors.Is(err, context.Canceled) {
				t.Error(err)
			}
		}
		if got := run(); got != "a" {
			t.Errorf("served: %q", got)
		}
		turns.Release()
		if turns.free != 2 || turns.HasOtherWaiters(Flow{}) {
			t.Errorf("left behind: %+v", turns)
		}
	})
}

// A place that comes while its owner gives up is passed on.
func TestNoPlaceIsLostWhereManyGiveUp(t *testing.T) {
	const places, waiters = 3, 200
	turns := New(places)
	all := make(chan struct{}, waiters)
	for i := range waiters {
		go func() {
			defer func() { all <- struct{}{} }()
			ctx, cancel := context.WithCancel(t.Context())
			if i%2 == 0 {
				go cancel()
			}
			defer cancel()
			if turns.Acquire(ctx, flow(fmt.Sprint("share", i%5)), i%7 == 0) == nil {
				turns.Release()
			}
		}()
	}
	for range waiters {
		<-all
	}
	if turns.free != places || turns.HasOtherWaiters(Flow{}) {
		t.Errorf("%d of %d places are free: %+v", turns.free, places, turns)
	}
}

// Anybody may say that all of their keys were stolen, again and again. Somebody else's emergency does not wait for that.
func TestEmergenciesOfOneShareDoNotGoFirstForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := New(1)
		for range recentTurns + 1 {
			if err := turns.Acquire(t.Context(), flow("greedy/1"), true); err != nil {
				t.Fatal(err)
			}
			turns.Release()
		}
		if err := turns.Acquire(t.Context(), flow("first"), false); err != nil {
			t.Fatal(err)
		}
		if got := queue(t, turns, "greedy/2!", "greedy/3!", "a", "b!")(); got != "b! greedy/2! a greedy/3!" {
			t.Error(got)
		}
		time.Sleep(time.Hour)
		if err := turns.Acquire(t.Context(), flow("first"), false); err != nil {
			t.Fatal(err)
		}
		if got := queue(t, turns, "a", "greedy/2!")(); got != "greedy/2! a" {
			t.Errorf("an hour later: %s", got)
		}
	})
}
