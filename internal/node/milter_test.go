package node

import (
	"context"
	"errors"
	"io"
	"slices"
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
