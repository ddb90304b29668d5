package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestSuperviseMilterBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		want := []int{0, 1, 2, 4, 8, 16, 30, 30, 1, 2}
		var got []int // seconds before each run
		ended := time.Now()
		superviseMilter(ctx, io.Discard, func() error {
			defer func() { ended = time.Now() }()
			got = append(got, int(time.Since(ended).Seconds()))
			switch len(got) {
			case 2:
				return nil // a clean exit needs a restart too
			case 8:
				time.Sleep(time.Hour)
			case len(want):
				cancel()
			}
			return errors.New("crash")
		})
		if !slices.Equal(got, want) {
			t.Errorf("superviseMilter waited %v seconds, want %v", got, want)
		}
	})
}

func TestWithMilterNodes(t *testing.T) {
	local := netip.MustParseAddrPort("192.0.2.11:8301")
	config := withMilterNodes(fmt.Appendf(nil, milterConfigTemplate, local), local, []string{"192.0.2.99"})
	got := string(withMilterNodes(config, local, []string{"192.0.2.12:7301", "2001:db8::13", "192.0.2.12"}))
	const want = `nodes = ["https://192.0.2.11:8301", "https://192.0.2.12:8301", "https://[2001:db8::13]:8301"]`
	if !strings.Contains(got, want) {
		t.Errorf("withMilterNodes() = %s, want the line %s", got, want)
	}
	edited := strings.Replace(got, milterNodesComment, "", 1)
	if got := string(withMilterNodes([]byte(edited), local, nil)); got != edited {
		t.Errorf("withMilterNodes(an operator's list) = %s, want it unchanged", got)
	}
}
