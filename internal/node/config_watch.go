package node

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/internal/tomlfile"
)

// A configuration error should not stay hidden until the next start. The node therefore checks its
// file whenever it changes, and periodically in any case, because the files that it names can
// change too. The check runs the installed program, which is the one that a restart would use.

const (
	configPollInterval             = 5 * time.Second  // between reads of the file
	unchangedConfigRecheckInterval = 10 * time.Minute // between checks of an unchanged file
	badConfigRecheckInterval       = 10 * time.Second // replaces unchangedConfigRecheckInterval after a failed check
	configCheckTimeout             = time.Minute
	maxConfigCheckOutputBytes      = 1000 // in bytes
)

// configProblems tracks the components of a running node that are not working as configured. None
// of them is needed to answer DNS. The "config_not_applied" health check reports them.
type configProblems struct {
	mu          sync.Mutex // guards the fields below
	byComponent map[string]string
	publish     func(string) // updates the health check; nil until the node is open
}

// set records err as the problem of component, or clears the problem if err is nil.
func (cp *configProblems) set(component string, err error) {
	cp.mu.Lock()
	defer cp.mu.Unlock()
	if cp.byComponent == nil {
		cp.byComponent = map[string]string{}
	}
	delete(cp.byComponent, component)
	if err != nil {
		cp.byComponent[component] = err.Error()
	}
	cp.publishLocked()
}

func (cp *configProblems) has(component string) bool {
	cp.mu.Lock()
	defer cp.mu.Unlock()
	return cp.byComponent[component] != ""
}

// setPublisher makes cp call publish with a summary of all problems, now and after every change.
func (cp *configProblems) setPublisher(publish func(string)) {
	cp.mu.Lock()
	defer cp.mu.Unlock()
	cp.publish = publish
	cp.publishLocked()
}

func (cp *configProblems) publishLocked() {
	if cp.publish == nil {
		return
	}
	var messages []string
	for _, component := range slices.Sorted(maps.Keys(cp.byComponent)) {
		messages = append(messages, cp.byComponent[component])
	}
	cp.publish(strings.Join(messages, "; "))
}

// reportConfigProblem logs err and records it as the problem of component. A nil err clears the
// problem.
func (p *process) reportConfigProblem(component string, err error) {
	if err != nil {
		p.logger.Error("node is degraded but still serves DNS", "error", err)
	}
	p.problems.set(component, err)
}

// watchConfig checks the configuration file for errors and changes until ctx is done.
func (p *process) watchConfig(ctx context.Context) {
	tick := time.NewTicker(configPollInterval)
	defer tick.Stop()
	lastText, checkedAt := p.config.text, time.Now()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		p.problems.set("resolvers", p.checkResolvers())
		interval := unchangedConfigRecheckInterval
		if p.problems.has("file") {
			interval = badConfigRecheckInterval
		}
		text, _ := tomlfile.Read(p.handover.configPath) // runConfigCheck reports read errors
		if bytes.Equal(text, lastText) && time.Since(checkedAt) < interval {
			continue
		}
		lastText, checkedAt = text, time.Now()
		if err := p.runConfigCheck(ctx); err == nil && p.configChangedOnDisk() {
			p.problems.set("file", fmt.Errorf("%s has changed, but this node still uses its previous configuration", p.handover.configPath))
		}
	}
}

// configChangedOnDisk reports whether a reload would change the configuration in effect.
func (p *process) configChangedOnDisk() bool {
	if p.needsHandoverToRetry {
		return true
	}
	current, err := LoadConfig(p.handover.configPath)
	if err != nil {
		return true // the installed program accepted the file, so it needs a newer release
	}
	if p.skippedBootstrap {
		current.Bootstrap = bootstrapConfig{}
	}
	return !reflect.DeepEqual(current, p.config.nodeConfig)
}

// runConfigCheck runs "authd serve --check" with the installed program, and records the result.
func (p *process) runConfigCheck(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, configCheckTimeout)
	defer cancel()
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, "serve", "--check", "--config", p.handover.configPath)
	cmd.Env = append(os.Environ(), envMainPID+"="+strconv.Itoa(os.Getpid()))
	output, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		text := strings.TrimPrefix(strings.TrimSpace(string(output)), "authd: ")
		text = cmp.Or(strings.ToValidUTF8(text[:min(len(text), maxConfigCheckOutputBytes)], ""), err.Error())
		err = invalidConfigError(errors.New(text))
	}
	p.problems.set("file", err)
	return err
}

func invalidConfigError(err error) error {
	return fmt.Errorf("the configuration file cannot be applied, so this node uses its previous configuration: %w. Fix the file, and reload the node", err)
}

// checkResolvers returns an error if the node has no resolvers with which to find customers' name
// servers.
func (p *process) checkResolvers() error {
	if _, err := p.prober.Resolvers(); err != nil {
		return fmt.Errorf("dns_checks.resolvers: %w: without resolvers, this node cannot check customers' DNS", err)
	}
	return nil
}

// envMainPID is the environment variable that holds the PID of the running node. systemd sets it
// for ExecReload= commands.
const envMainPID = "MAINPID"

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
	errs := append(p.nonFatalFileErrs, err)
	if err == nil && os.Getenv(envMainPID) == "" {
		errs = append(errs, p.checkResolvers()) // a running node reports this itself
	}
	if command := config.Keys.KEKCommand; len(command) > 0 {
		// The command does not run here: the caller may be root, and lacks the service's
		// environment.
		if _, err := exec.LookPath(command[0]); err != nil {
			errs = append(errs, fmt.Errorf("keys.kek_command: %w", err))
		}
	}
	_, catalogErr := p.loadTranslations()
	if err := errors.Join(append(errs, catalogErr, config.checkApplicableByHandover(c.Config))...); err != nil {
		return fmt.Errorf("%s: %w", c.Config, err)
	}
	if err := cluster.CheckDataDir(config.DataDir); err != nil {
		return err
	}
	_, err = fmt.Fprintf(env.Stdout, "%s: OK\n", c.Config)
	return err
}

// checkApplicableByHandover returns an error if c is valid but the running node cannot switch to it
// by a reload.
func (c *nodeConfig) checkApplicableByHandover(path string) error {
	mainPID, err := strconv.Atoi(os.Getenv(envMainPID))
	if err != nil {
		return nil //nolint:nilerr // this is no reload
	}
	if holder, err := ReadPIDFile(filepath.Join(c.DataDir, lockFile)); err != nil || holder != mainPID {
		return fmt.Errorf("data_dir: a reload cannot change the data directory to %s: stop the node, move the directory, and start the node", c.DataDir)
	}
	last := filepath.Join(c.DataDir, lastGoodConfigFile)
	text, err := os.ReadFile(last)
	if err != nil {
		return nil //nolint:nilerr // the disk was full when the node started
	}
	running, err := decodeConfig(last, text, path)
	if err != nil {
		return nil //nolint:nilerr // another release wrote it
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
	for _, l := range []struct {
		key       string
		addresses configAddrs
	}{{"dns.listen", c.DNS.Listen}, {"api.listen", c.API.Listen}, {"web.listen", c.Web.Listen}, {"dmarc_reports.listen", c.DMARCReports.Listen}} {
		for _, a := range l.addresses {
			list = append(list, listenSetting{l.key, a.String()})
		}
	}
	return list
}

// checkAvailable returns an error if l's address cannot be bound. It ignores a port that is in use
// by the running node, whose addresses are in bound.
func (l listenSetting) checkAvailable(bound []listenSetting) error {
	socket, err := net.Listen("tcp", l.address)
	if err == nil {
		return socket.Close()
	}
	_, port, _ := net.SplitHostPort(l.address)
	isOwnPort := slices.ContainsFunc(bound, func(b listenSetting) bool { return strings.HasSuffix(b.address, ":"+port) })
	if isOwnPort && errors.Is(err, syscall.EADDRINUSE) {
		return nil
	}
	return fmt.Errorf("%s: %w", l.configKey, err)
}
