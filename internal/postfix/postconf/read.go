package postconf

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"authd/internal/postfix"
)

// programDir is the directory of Postfix's commands. The PATH of cron and su often lacks it.
const programDir = "/usr/sbin"

const readTimeout = 30 * time.Second

// ErrNotInstalled is returned by [Read] on a machine without Postfix.
var ErrNotInstalled = errors.New("this machine has no Postfix")

// Read returns Postfix's settings. Any user may call it.
func Read(ctx context.Context) (postfix.Settings, error) {
	program, err := exec.LookPath("postconf")
	if err != nil {
		program, err = exec.LookPath(filepath.Join(programDir, "postconf"))
	}
	if err != nil {
		return postfix.Settings{}, ErrNotInstalled
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	settings := postfix.Settings{Written: map[string]string{}, Expanded: map[string]string{}}
	for _, listing := range []struct {
		flags  string
		values map[string]string
	}{
		{"-n", settings.Written},   // the parameters in main.cf
		{"-P", settings.Written},   // the options of the services
		{"-x", settings.Expanded},  // all parameters
		{"-Px", settings.Expanded}, // the options of the services
		{"-F", settings.Expanded},  // the fields of the services
	} {
		cmd := exec.CommandContext(ctx, program, listing.flags)
		var complaints strings.Builder
		cmd.Stderr = &complaints
		out, err := cmd.Output()
		if err != nil {
			return postfix.Settings{}, fmt.Errorf("run postconf %s: %w: %s",
				listing.flags, err, strings.TrimSpace(complaints.String()))
		}
		for line := range strings.Lines(string(out)) {
			name, value, _ := strings.Cut(line, " =")
			listing.values[name] = strings.TrimSpace(value)
		}
	}
	return settings, nil
}
