//go:build !lab

package node

import (
	"log/slog"
	"testing"
	"time"
)

func TestReleaseBuildIgnoresLabEnvironment(t *testing.T) {
	t.Setenv("AUTHD_LAB_TIME", "1,1,8000")
	t.Setenv("AUTHD_LAB_CLOCK", "/nowhere")
	t.Setenv("AUTHD_LAB_SIGNING", "1")
	if now, err := newClock(); err != nil || time.Since(now()).Abs() > time.Minute {
		t.Errorf("newClock() is not the real clock (error %v), want lab settings ignored", err)
	}
	if source := newLabKeySource(slog.Default()); source != nil {
		t.Errorf("newLabKeySource() = %v, want nil", source)
	}
}
