package postconf

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"authd/internal/postfix"
)

// NewPlan is like [postfix.NewPlan], but also looks at this machine. It returns an error if the
// plan would not work here. It adds a warning for each milter that a service calls, although the
// milter is down and main.cf does not name it. It changes nothing.
func NewPlan(ctx context.Context, settings postfix.Settings, opts postfix.Options) (*postfix.Plan, error) {
	plan, err := postfix.NewPlan(settings, opts)
	if err != nil {
		return nil, err
	}
	if err := checkMachine(plan); err != nil {
		return nil, err
	}
	for _, m := range plan.ExtraMilters {
		if IsDown(ctx, settings, m.Address) {
			plan.Warnings = append(plan.Warnings, m.Warning)
		}
	}
	return plan, nil
}

// checkMachine returns an error if this machine lacks something that the plan relies on.
func checkMachine(plan *postfix.Plan) error {
	// If Postfix cannot bind one port on a reload, all of Postfix stops.
	for _, address := range plan.NewListeners {
		l, err := net.Listen("tcp", address)
		if err != nil {
			return fmt.Errorf("the signing port is not free: %w. To see which program has it, run: ss -lntp", err)
		}
		l.Close()
	}
	for _, name := range plan.KeptUsers {
		if _, err := user.Lookup(name); err != nil {
			return fmt.Errorf("--keep: %w. For a machine, give its IP address", err)
		}
	}
	if plan.BounceUser == "" {
		return nil
	}
	// The user and its mailbox may remain from a run that the operator has undone.
	if u, err := user.Lookup(plan.BounceUser); err == nil {
		if u.HomeDir != postfix.BounceDir {
			return fmt.Errorf("--bounces: %s is already a user of this machine. Choose another name", plan.BounceUser)
		}
	} else if _, err := os.Lstat(postfix.BounceDir); err == nil {
		return fmt.Errorf("--bounces: %s exists, and belongs to another user. Move it away", postfix.BounceDir)
	}
	return nil
}

const dialTimeout = 5 * time.Second

// IsDown reports whether it is certain that nothing listens at a milter's address. It is not certain
// if, for example, the caller may not open the socket.
func IsDown(ctx context.Context, settings postfix.Settings, m postfix.Milter) bool {
	network, address := m.Split()
	candidates := []string{address}
	if network == "unix" {
		// The path may be relative to the queue directory, which is also the root of a chroot.
		candidates = append(candidates, filepath.Join(settings.Expanded["queue_directory"], address))
	}
	mayListen := func(address string) bool {
		dialer := net.Dialer{Timeout: dialTimeout}
		conn, err := dialer.DialContext(ctx, network, address)
		if err == nil {
			conn.Close()
		}
		return !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, fs.ErrNotExist)
	}
	return !slices.ContainsFunc(candidates, mayListen)
}
