package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"time"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

const (
	nodeStartTimeout    = 10 * time.Minute // includes copying all data
	clusterPollInterval = 100 * time.Millisecond
)

// finishInstallation starts the node whose files "authd init" or "authd join" has written, and
// calls finish once the node serves DNS.
func finishInstallation(env *cmdenv.Env, in *node.Installer, finish func(*session) error) error {
	if in.NoStart {
		// Standard output may carry the recovery file.
		_, err := fmt.Fprintf(env.Stderr, "%s is configured in %s.\n", in.ID(), in.Config)
		return err
	}
	s, err := startNode(env, in)
	if err == nil {
		err = finish(s)
	} else {
		err = hintError{err, "Fix the cause, and repeat the command."}
	}
	if err != nil && env.Ctx.Err() != nil {
		return errors.New("interrupted: nothing was undone. To resume, repeat the command")
	}
	return err
}

// startNode returns a session on the local socket, once the node serves DNS.
func startNode(env *cmdenv.Env, in *node.Installer) (*session, error) {
	if !in.UsesSystemd() {
		fmt.Fprintf(env.Stdout, "Without systemd, this command waits for: authd serve --config %s\n", in.Config)
	} else if err := in.StartService(env.Ctx); err != nil {
		return nil, fmt.Errorf("%s failed to start: %w", in.ID(), err)
	}
	s, err := newSession(env, &clientFlags{Addr: in.Socket(), Yes: true})
	if err != nil {
		return nil, err
	}
	_, err = waitForCluster(s, nodeStartTimeout, func(cluster *api.Status) bool {
		return slices.ContainsFunc(cluster.Nodes, func(m api.Member) bool {
			return m.ID == in.ID() && m.Healthy && m.ServesDNS && !m.Joining
		})
	})
	return s, err
}

// warnAboutHTTPSPort prints a warning if setup links would open another web server on this machine.
// It ignores errors, because "authd status" reports the same.
func warnAboutHTTPSPort(s *session, in *node.Installer) {
	zones, _ := s.api.ListZones(s.Ctx)
	settings, err := s.api.GetSettings(s.Ctx)
	if err != nil || settings.HiddenPrimaries {
		return
	}
	for _, z := range zones {
		if err := in.CheckHTTPSPort(s.Ctx, z.Zone, settings.SetupBaseURL); err != nil {
			fmt.Fprintf(s.Stderr, "authd: warning: %v\n", err)
			return
		}
	}
}

// waitForCluster polls the cluster's status until isReady accepts it or the timeout expires.
func waitForCluster(s *session, timeout time.Duration, isReady func(*api.Status) bool) (api.Status, error) {
	for deadline := time.Now().Add(timeout); ; {
		cluster, err := s.api.GetStatus(s.Ctx)
		if err == nil && isReady(&cluster) {
			return cluster, nil
		}
		if time.Now().After(deadline) {
			return cluster, errors.Join(fmt.Errorf("the node is not ready after %s. See: authd status", timeout), err)
		}
		if err := s.Sleep(clusterPollInterval); err != nil {
			return cluster, err
		}
	}
}

// addInstallHint adds advice to the common errors of "authd init" and "authd join".
func addInstallHint(err error) error {
	if opErr, ok := errors.AsType[*net.OpError](err); ok && opErr.Op == "dial" {
		return hintError{err, "Check that the node is running and that its firewall allows this machine on " +
			"TCP port 7301. Then run the same command again."}
	}
	if errors.Is(err, fs.ErrPermission) {
		return hintError{err, "Run the command again with sudo."}
	}
	return err
}
