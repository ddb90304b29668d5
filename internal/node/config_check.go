package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/internal/textfile"
)

// describeConfigProblems returns all current problems in one line, or "" if there are none.
func (p *process) describeConfigProblems() string {
	var messages []string
	for _, err := range p.problems.Range {
		if err != nil {
			messages = append(messages, fmt.Sprint(err))
		}
	}
	slices.Sort(messages)
	if err := p.checkResolvers(); err != nil {
		messages = append(messages, err.Error())
	}
	for _, a := range p.config.DNS.Listen {
		if !a.isAssigned() {
			messages = append(messages, fmt.Sprintf("dns.listen: "+
				"%s receives no queries until this machine has that address", a))
		}
	}
	return strings.Join(messages, "; ")
}

// reportConfigProblem logs err and records it as the problem of component. A nil err clears the
// problem.
func (p *process) reportConfigProblem(component string, err error) {
	if err != nil {
		p.logger.Error("node is degraded but still serves DNS", "error", err)
	}
	p.problems.Store(component, err)
}

// applyOrRetry calls apply. If that fails, it reports the error as the problem of component, and
// retries in the background until apply succeeds or ctx is done.
func (p *process) applyOrRetry(ctx context.Context, component string, apply func() error) {
	err := apply()
	p.reportConfigProblem(component, err)
	p.tasks.Go(func() {
		for err != nil && sleep(ctx, configRetryInterval) {
			err = apply()
			p.problems.Store(component, err)
		}
	})
}

// checkResolvers returns an error if the node has no resolvers with which to find customers' name
// servers.
func (p *process) checkResolvers() error {
	if _, err := p.prober.Resolvers(); err != nil {
		return fmt.Errorf("dns_checks.resolvers: %w: without resolvers, this node cannot check customers' DNS", err)
	}
	return nil
}

// runCheck implements "authd serve --check".
func (c *ServeCmd) runCheck(env *cmdenv.Env) error {
	config, err := LoadConfig(c.Config)
	if err != nil {
		return err
	}
	now, err := newClock()
	if err != nil {
		return err
	}
	p := &process{config: startConfig{nodeConfig: config}, now: now}
	_, err = p.readConfiguredFiles()
	errs := append(p.nonFatalFileErrs, p.kekFileErr, err)
	if err == nil {
		errs = append(errs, p.checkResolvers())
	}
	if command := config.Keys.KEKCommand; len(command) > 0 {
		// The command does not run here: the caller may be root, and lacks the service's
		// environment.
		if _, err := exec.LookPath(command[0]); err != nil {
			errs = append(errs, fmt.Errorf("keys.kek_command: %w", err))
		}
	}
	_, catalogErr := p.loadTranslations()
	if err := errors.Join(append(errs, catalogErr, config.checkChanges(c.Config))...); err != nil {
		return fmt.Errorf("%s: %w", c.Config, err)
	}
	if err := cluster.CheckDataDir(config.DataDir); err != nil {
		return err
	}
	if !holdsNode(config.DataDir) {
		return fmt.Errorf("%s: data_dir: %s has no data, so the node would not start. "+
			"To change the directory, stop the node, and move its contents", c.Config, config.DataDir)
	}
	_, err = fmt.Fprintf(env.Stdout, "%s: OK\n", c.Config)
	return err
}

// checkChanges returns an error if the node's ID has changed since its last start, or a new
// address cannot be opened. The node may be running.
func (c *nodeConfig) checkChanges(path string) error {
	last := filepath.Join(c.DataDir, lastGoodConfigFile)
	text, err := textfile.Read(last)
	if err != nil {
		return nil //nolint:nilerr // the node has never started
	}
	running, err := decodeConfig(last, text, path)
	if err != nil {
		return nil //nolint:nilerr // another release wrote it
	}
	if running.ID != c.ID {
		return fmt.Errorf("id: the data in %s belongs to node %q", c.DataDir, running.ID)
	}
	var errs []error
	bound := running.listenSettings()
	for _, l := range c.listenSettings() {
		if !slices.Contains(bound, l) {
			errs = append(errs, l.checkAvailable(bound))
		}
	}
	return errors.Join(errs...)
}

// A listenSetting is a listen address together with the configuration key that sets it.
type listenSetting struct{ configKey, address string }

func (c *nodeConfig) listenSettings() []listenSetting {
	list := []listenSetting{{"peer.listen", c.Peer.Listen}}
	add := func(key string, addrs configAddrs) {
		for _, a := range addrs {
			list = append(list, listenSetting{key, a.String()})
		}
	}
	add("dns.listen", c.DNS.Listen)
	add("api.listen", c.API.Listen)
	add("web.listen", c.Web.Listen)
	add("dmarc_reports.listen", c.DMARCReports.Listen)
	return list
}

// checkAvailable returns an error if l's address cannot be bound. It ignores a port that is in use
// by the running node, whose addresses are in bound.
func (l listenSetting) checkAvailable(bound []listenSetting) error {
	socket, err := net.Listen("tcp", l.address)
	if err == nil {
		return socket.Close()
	}
	if errors.Is(err, syscall.EACCES) {
		return nil // the service has a capability that the caller lacks
	}
	_, port, _ := net.SplitHostPort(l.address)
	isOwnPort := slices.ContainsFunc(bound,
		func(b listenSetting) bool { return strings.HasSuffix(b.address, ":"+port) })
	if isOwnPort && errors.Is(err, syscall.EADDRINUSE) {
		return nil
	}
	return fmt.Errorf("%s: %w", l.configKey, err)
}
